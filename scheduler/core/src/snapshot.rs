//! The cluster as the scheduler sees it. Cloning costs constant time; every change costs its own size.

use imbl::{HashMap, OrdMap};
use k8s_openapi::api::core::v1::Node;
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_cached_pod::CachedPod;

use crate::budget::Budgets;
use crate::devices::DeviceInventory;
use crate::gates::Gates;
use crate::node::{NodeId, NodeInfo, Nodes};
use crate::pod::{PodInfo, Term};
use crate::pod_groups::PodGroups;
use crate::resources::Resources;
use crate::selector::Labels;
use crate::services::Services;
use crate::topology::Topology;
use crate::volumes::Storage;

static NO_LABELS: Labels = Labels::new();

/// How many pods of something are on which node.
pub(crate) type Placement = OrdMap<NodeId, u32>;

/// An affinity term of pods that are already placed, and where they are.
#[derive(Clone, Debug)]
pub(crate) struct PlacedTerm {
    pub(crate) term: Arc<Term>,
    pub(crate) placement: Placement,
}

pub(crate) type PlacedTerms = OrdMap<String, PlacedTerm>;

/// Nodes, and pods aggregated by what decisions ask of them.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) nodes: Nodes,
    /// Which node a pod (by uid) is on.
    placed: HashMap<Arc<str>, NodeId>,
    /// By namespace.
    pub(crate) pod_groups: OrdMap<Arc<str>, PodGroups>,
    pub(crate) required: PlacedTerms,
    pub(crate) forbidden: PlacedTerms,
    pub(crate) preferred: PlacedTerms,
    namespaces: OrdMap<String, Arc<Labels>>,
    /// By namespace.
    pub(crate) services: OrdMap<Arc<str>, Services>,
    pub(crate) budgets: Budgets,
    /// Behind one pointer, since each attempt clones it several times, also for a pod without volumes.
    pub(crate) storage: Arc<Storage>,
    pub(crate) devices: DeviceInventory,
    /// Pending pods, by uid, and the nodes on which room is reserved for them.
    pub(crate) nominated: OrdMap<String, (Arc<PodInfo>, Arc<str>)>,
    /// By name, an image's size in bytes on each node that has it.
    pub(crate) images: OrdMap<Arc<str>, OrdMap<NodeId, i64>>,
    pub(crate) topology: Topology,
    pub(crate) gates: Gates,
}

impl Snapshot {
    /// An empty cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the cluster's feature gates.
    #[doc(hidden)]
    pub fn set_gates(&mut self, gates: Gates) {
        self.gates = gates;
        self.devices.gates = gates;
    }

    /// Forgets all classes, devices and claims.
    #[doc(hidden)]
    pub fn clear_devices(&mut self) {
        self.devices = DeviceInventory::default();
        self.devices.gates = self.gates;
    }

    /// How many nodes there are.
    pub fn node_count(&self) -> usize {
        self.nodes.known().len()
    }

    /// How many pods are on nodes.
    pub fn pod_count(&self) -> usize {
        self.placed.len()
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&Arc<NodeInfo>> {
        self.nodes.id(name).map(|id| self.nodes.get(id)).filter(|node| node.known)
    }

    /// The nodes whose Node object is known, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeInfo>> {
        self.nodes.known().iter().map(|id| self.nodes.get(*id))
    }

    /// Adds or changes a node.
    pub fn set_node(&mut self, node: &Node) {
        let Some(name) = node.metadata.name.as_deref() else { return };
        let id = self.nodes.id_or_insert(name);
        self.nodes.set_known(id, true);

        let spec = node.spec.as_ref();
        let status = node.status.as_ref();
        let info = self.nodes.get_mut(id);
        info.taints = spec.and_then(|spec| spec.taints.as_deref()).unwrap_or_default().into();
        info.unschedulable = spec.and_then(|spec| spec.unschedulable).unwrap_or(false);
        info.allocatable =
            status.and_then(|status| status.allocatable.as_ref()).map(Resources::from_list).unwrap_or_default();

        let images = status.and_then(|status| status.images.as_ref()).into_iter().flatten();
        let sized = images.flat_map(|image| {
            let bytes = image.size_bytes.unwrap_or(0);
            image.names.iter().flatten().map(move |name| (name.as_str(), bytes))
        });
        self.set_images(id, sized.collect());
        self.set_labels(id, node.metadata.labels.as_ref().unwrap_or(&NO_LABELS));
        self.set_features(id, status.and_then(|status| status.declared_features.as_deref()).unwrap_or_default());
    }

    fn set_labels(&mut self, id: NodeId, labels: &Labels) {
        let node = self.nodes.get_mut(id);
        if *node.labels != *labels {
            self.topology.remove_node(&node.labels);
            node.domains = self.topology.add_node(labels);
            node.labels = Arc::new(labels.clone());
        }
    }

    fn set_images(&mut self, id: NodeId, images: BTreeMap<&str, i64>) {
        let node = self.nodes.get_mut(id);
        let present = node.images.iter().map(|(name, bytes)| (&**name, bytes));
        if present.eq(images.iter().map(|(name, bytes)| (*name, bytes))) {
            return;
        }

        for (name, _) in node.images.iter() {
            let sizes = &mut self.images[name];
            sizes.remove(&id);
            if sizes.is_empty() {
                self.images.remove(name);
            }
        }

        let mut of_node = Vec::with_capacity(images.len());
        for (name, bytes) in images {
            let name = self.images.get_key_value(name).map_or_else(|| name.into(), |(shared, _)| Arc::clone(shared));
            self.images.entry(Arc::clone(&name)).or_default().insert(id, bytes);
            of_node.push((name, bytes));
        }
        node.images = of_node.into();
    }

    fn set_features(&mut self, id: NodeId, features: &[String]) {
        let node = self.nodes.get_mut(id);
        if *node.features != *features {
            node.features = features.into();
        }
    }

    /// Removes a node. Pods on it stay counted against it until they are gone too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(id) = self.nodes.id(name) else { return };
        self.set_images(id, BTreeMap::new());
        self.set_labels(id, &NO_LABELS);
        self.set_features(id, &[]);

        self.nodes.set_known(id, false);
        self.nodes.remove_if_unused(id);
    }

    /// Puts a pod on the node it is bound to (or takes it off, if it is finished or bound to none).
    #[doc(hidden)]
    pub fn update_pod(&mut self, pod: &CachedPod) {
        // A finished pod holds nothing (upstream's informer selects by phase).
        if pod.is_bound() && !pod.is_terminated() {
            self.place(Arc::new(PodInfo { requested_node: None, ..self.pod_info(pod) }), &pod.node_name);
        } else if let Some(uid) = &pod.metadata.uid {
            self.remove_pod(uid);
        }
    }

    /// As [`PodInfo::of`], sharing labels and affinity terms with the placed pods that have the same.
    pub(crate) fn pod_info(&self, pod: &CachedPod) -> PodInfo {
        let groups = self.pod_groups.get(pod.metadata.namespace.as_deref().unwrap_or_default());
        let labels = groups.and_then(|groups| groups.shared_labels(pod.metadata.labels.as_ref().unwrap_or(&NO_LABELS)));
        let mut info = labels.map_or_else(|| PodInfo::of(pod), |labels| PodInfo::with_labels(pod, labels));

        share_terms(&self.required, &mut info.affinity);
        share_terms(&self.forbidden, &mut info.anti_affinity);
        share_terms(&self.preferred, &mut info.preferred);
        info
    }

    /// Puts a pod on a node, for example one that is about to be bound to it.
    pub fn place(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.clear_nomination(&pod.uid);
        self.remove_pod(&pod.uid);

        let id = self.nodes.id_or_insert(node);
        let uid: Arc<str> = pod.uid.as_str().into();
        self.count(&pod, id, true);
        self.placed.insert(uid.clone(), id);
        self.nodes.get_mut(id).add_pod(uid, pod);
    }

    /// The node on which a pod is counted.
    #[doc(hidden)]
    pub fn node_of_pod(&self, uid: &str) -> Option<Arc<str>> {
        self.placed.get(uid).map(|id| self.nodes.get(*id).name.clone())
    }

    /// Takes a pod off its node.
    pub fn remove_pod(&mut self, uid: &str) {
        let Some(id) = self.placed.remove(uid) else { return };
        if let Some(pod) = self.nodes.get_mut(id).remove_pod(uid) {
            self.count(&pod, id, false);
        }
        self.nodes.remove_if_unused(id);
    }

    /// Adds or changes a namespace's labels.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        self.namespaces.insert(name.to_owned(), Arc::new(labels));
    }

    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// The labels of a namespace; every namespace carries its name as a label.
    pub(crate) fn namespace_labels(&self, name: &str) -> Arc<Labels> {
        self.namespaces
            .get(name)
            .cloned()
            .unwrap_or_else(|| Arc::new([("kubernetes.io/metadata.name".to_owned(), name.to_owned())].into()))
    }

    fn count(&mut self, pod: &PodInfo, node: NodeId, add: bool) {
        let groups = self.pod_groups.entry(pod.namespace.as_str().into()).or_default();
        groups.tally(pod, node, add);
        if groups.is_empty() {
            self.pod_groups.remove(pod.namespace.as_str());
        }

        for port in &pod.ports {
            tally(&mut self.nodes.get_mut(node).ports, port, add);
        }
        for term in &pod.affinity {
            tally_term(&mut self.required, term, node, add);
        }
        for term in &pod.anti_affinity {
            tally_term(&mut self.forbidden, term, node, add);
        }
        for term in &pod.preferred {
            tally_term(&mut self.preferred, term, node, add);
        }
    }
}

pub(crate) fn tally<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: &K, add: bool) {
    let count = counts.get(key).copied().unwrap_or(0);
    let count = if add { count + 1 } else { count.saturating_sub(1) };
    if count == 0 {
        counts.remove(key);
    } else {
        counts.insert(key.clone(), count);
    }
}

fn tally_term(terms: &mut PlacedTerms, term: &Arc<Term>, node: NodeId, add: bool) {
    let unplaced = || PlacedTerm { term: term.clone(), placement: Placement::new() };
    let placed = terms.entry(term.identity.clone()).or_insert_with(unplaced);
    tally(&mut placed.placement, &node, add);

    if placed.placement.is_empty() {
        terms.remove(&term.identity);
    }
}

fn share_terms(placed: &PlacedTerms, terms: &mut [Arc<Term>]) {
    for term in terms {
        if let Some(same) = placed.get(&term.identity) {
            *term = Arc::clone(&same.term);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_with_the_largest_request_leaves_the_others_counted() {
        let mut snapshot = Snapshot::new();
        for (uid, memory) in [("small", "1000"), ("huge", "8Ei")] {
            let spec =
                serde_json::json!({"nodeName": "n", "containers": [{"resources": {"requests": {"memory": memory}}}]});
            snapshot.update_pod(
                &serde_json::from_value(serde_json::json!({"metadata": {"uid": uid}, "spec": spec})).unwrap(),
            );
        }
        snapshot.remove_pod("huge");

        let node = snapshot.nodes.all().next().unwrap();
        assert_eq!((node.used.memory, node.scored.1, node.used.pods), (1000, 1000, 1));
    }
}
