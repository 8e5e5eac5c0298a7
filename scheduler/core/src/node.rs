//! The nodes of a snapshot.

use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::Taint;

use crate::{PodInfo, Resources, pod::HostPort, selector::Labels, topology::NodeDomains, visits};

/// A node's key in a snapshot, for as long as it is known or has pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeId(u64);

/// A node and what is on it.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// Its name.
    pub name: Arc<str>,
    /// What pods may take of it.
    pub allocatable: Resources,
    /// What pods have taken of it.
    pub used: Resources,
    /// CPU (thousandths) and memory (bytes) taken, as scoring counts them.
    pub scored: (i64, i64),
    /// Whether the Node object is known; pods can be known before their node is.
    pub known: bool,
    pub(crate) id: NodeId,
    pub(crate) labels: Arc<Labels>,
    /// Empty while the Node object is not known.
    pub(crate) domains: NodeDomains,
    pub(crate) taints: Arc<[Taint]>,
    pub(crate) unschedulable: bool,
    /// `status.declaredFeatures`.
    pub(crate) features: Arc<[String]>,
    /// Bytes of each image present, ordered by name.
    pub(crate) images: Arc<[(Arc<str>, i64)]>,
    pub(crate) ports: OrdMap<HostPort, u32>,
    pods: OrdMap<Arc<str>, Arc<PodInfo>>,
}

impl NodeInfo {
    pub(crate) fn add_pod(&mut self, uid: Arc<str>, pod: Arc<PodInfo>) {
        self.add_usage(&pod);
        self.pods.insert(uid, pod);
    }

    pub(crate) fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let pod = self.pods.remove(uid)?;
        self.remove_usage(&pod);
        Some(pod)
    }

    fn add_usage(&mut self, pod: &PodInfo) {
        self.used.add(&pod.requests);
        self.used.pods += 1;
        self.scored = (self.scored.0.saturating_add(pod.scored.0), self.scored.1.saturating_add(pod.scored.1));
    }

    /// Takes away the usage of a pod that has left `pods`.
    fn remove_usage(&mut self, pod: &PodInfo) {
        let sums = [self.used.milli_cpu, self.used.memory, self.used.ephemeral_storage, self.scored.0, self.scored.1];
        if !sums.iter().chain(self.used.scalar.values()).any(|sum| *sum == i64::MAX) {
            self.used.subtract(&pod.requests);
            self.used.pods -= 1;
            self.scored = (self.scored.0 - pod.scored.0, self.scored.1 - pod.scored.1);
            return;
        }

        // A sum that saturated has lost what the other pods use.
        self.used = Resources::default();
        self.scored = (0, 0);
        for other in self.pods.clone().values() {
            self.add_usage(other);
        }
    }

    fn unknown(id: NodeId, name: Arc<str>) -> Self {
        Self {
            name,
            allocatable: Resources::default(),
            used: Resources::default(),
            scored: (0, 0),
            known: false,
            id,
            labels: Arc::default(),
            domains: NodeDomains::default(),
            taints: Arc::from([]),
            unschedulable: false,
            features: Arc::from([]),
            images: Arc::default(),
            ports: OrdMap::new(),
            pods: OrdMap::new(),
        }
    }

    /// Whether no device plugin provides an extended resource here. One that has gone leaves the amount 0.
    pub(crate) fn lacks(&self, resource: &str) -> bool {
        self.allocatable.scalar.get(resource).is_none_or(|amount| *amount <= 0)
    }

    /// The pods on it, by uid.
    pub fn pods(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.pods.values()
    }
}

/// Nodes by ID, by name, and by position in the order of names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Nodes {
    by_id: OrdMap<NodeId, Arc<NodeInfo>>,
    ids: OrdMap<Arc<str>, NodeId>,
    /// Ordered by name. It changes only when a node joins or leaves, so placing a pod never copies it.
    known: Arc<Vec<NodeId>>,
}

impl Nodes {
    pub(crate) fn get(&self, id: NodeId) -> &Arc<NodeInfo> {
        visits::record();
        &self.by_id[&id]
    }

    /// Copies the node only if another snapshot shares it.
    pub(crate) fn get_mut(&mut self, id: NodeId) -> &mut NodeInfo {
        Arc::make_mut(&mut self.by_id[&id])
    }

    pub(crate) fn id(&self, name: &str) -> Option<NodeId> {
        self.ids.get(name).copied()
    }

    pub(crate) fn known(&self) -> &[NodeId] {
        &self.known
    }

    /// Includes those whose Node object is not known.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<NodeInfo>> {
        self.by_id.values().inspect(|_| visits::record())
    }

    pub(crate) fn id_or_insert(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.id(name) {
            return id;
        }

        let id = NodeId(self.by_id.get_max().map_or(0, |(last, _)| last.0 + 1));
        let name: Arc<str> = name.into();
        self.ids.insert(name.clone(), id);
        self.by_id.insert(id, Arc::new(NodeInfo::unknown(id, name)));
        id
    }

    pub(crate) fn set_known(&mut self, id: NodeId, is_known: bool) {
        let node = self.get(id);
        if node.known == is_known {
            return;
        }

        let position = self.known.partition_point(|other| self.get(*other).name < node.name);
        let known = Arc::make_mut(&mut self.known);
        if is_known {
            known.insert(position, id);
        } else {
            known.remove(position);
        }
        self.get_mut(id).known = is_known;
    }

    /// Removes a node that has neither a Node object nor pods.
    pub(crate) fn remove_if_unused(&mut self, id: NodeId) {
        let node = &self.by_id[&id];
        if !node.known && node.pods.is_empty() {
            self.ids.remove(&node.name);
            self.by_id.remove(&id);
        }
    }
}
