//! The cluster as the scheduler sees it. Cloning costs constant time; every change costs its own size.

use imbl::{HashMap, OrdMap};
use k8s_openapi::api::core::v1::{Node, Pod, Service, Taint};
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::typed::enums::PodPhase;

use crate::budget::Budgets;
use crate::devices::DeviceInventory;
use crate::pod::{HostPort, PodInfo, Term};
use crate::resources::Resources;
use crate::selector::Labels;
use crate::volumes::Storage;

/// How many pods of something are on which node.
pub(crate) type Placement = OrdMap<Arc<str>, u32>;

/// Pods alike in everything selectors can see.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PodGroup {
    pub(crate) namespace: String,
    pub(crate) terminating: bool,
    pub(crate) labels: Arc<Labels>,
}

impl PodGroup {
    fn of(pod: &PodInfo) -> Self {
        Self { namespace: pod.namespace.clone(), terminating: pod.terminating, labels: pod.labels.clone() }
    }
}

/// An affinity term of pods that are already placed, and where they are.
#[derive(Clone, Debug)]
pub(crate) struct PlacedTerm {
    pub(crate) term: Arc<Term>,
    pub(crate) placement: Placement,
}

pub(crate) type PlacedTerms = OrdMap<String, PlacedTerm>;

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
    pub(crate) labels: Arc<Labels>,
    pub(crate) taints: Arc<[Taint]>,
    pub(crate) unschedulable: bool,
    /// `status.declaredFeatures`.
    pub(crate) features: Arc<[String]>,
    /// Bytes of each image present, by name.
    pub(crate) images: Arc<BTreeMap<String, i64>>,
    pub(crate) ports: OrdMap<HostPort, u32>,
    pub(crate) pods: OrdMap<String, Arc<PodInfo>>,
}

impl NodeInfo {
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

    fn unknown(name: Arc<str>) -> Self {
        Self {
            name,
            allocatable: Resources::default(),
            used: Resources::default(),
            scored: (0, 0),
            known: false,
            labels: Arc::default(),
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

/// Nodes, and pods aggregated by what decisions ask of them.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) nodes: OrdMap<Arc<str>, Arc<NodeInfo>>,
    /// Which node a pod (by uid) is on.
    placed: HashMap<String, Arc<str>>,
    pub(crate) pod_group: OrdMap<PodGroup, Placement>,
    pub(crate) required: PlacedTerms,
    pub(crate) forbidden: PlacedTerms,
    pub(crate) preferred: PlacedTerms,
    namespaces: OrdMap<String, Arc<Labels>>,
    services: OrdMap<(String, String), Arc<Labels>>,
    pub(crate) budgets: Budgets,
    pub(crate) storage: Storage,
    pub(crate) devices: DeviceInventory,
    /// Pending pods, by uid, and the nodes on which room is reserved for them.
    pub(crate) nominated: OrdMap<String, (Arc<PodInfo>, Arc<str>)>,
    /// On how many nodes each image is present.
    pub(crate) image_nodes: OrdMap<String, u32>,
    /// By label key, how many nodes have each value.
    pub(crate) domains: OrdMap<String, OrdMap<String, u32>>,
    /// How many nodes declare a feature.
    pub(crate) declaring_nodes: usize,
}

impl Snapshot {
    /// An empty cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many nodes there are.
    pub fn node_count(&self) -> usize {
        self.nodes.values().filter(|node| node.known).count()
    }

    /// How many pods are on nodes.
    pub fn pod_count(&self) -> usize {
        self.placed.len()
    }

    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&Arc<NodeInfo>> {
        self.nodes.get(name).filter(|node| node.known)
    }

    /// The nodes whose Node object is known, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeInfo>> {
        self.nodes.values().filter(|node| node.known)
    }

    /// Adds or changes a node.
    pub fn set_node(&mut self, node: &Node) {
        let Some(name) = node.metadata.name.as_deref() else { return };
        let name: Arc<str> = name.into();
        let mut info = self.nodes.get(&name).map_or_else(|| NodeInfo::unknown(name.clone()), |info| (**info).clone());
        let spec = node.spec.clone().unwrap_or_default();
        let status = node.status.as_ref();

        info.known = true;
        self.set_labels(&mut info, node.metadata.labels.clone().unwrap_or_default());
        info.taints = spec.taints.unwrap_or_default().into();
        info.unschedulable = spec.unschedulable.unwrap_or(false);
        info.allocatable =
            status.and_then(|status| status.allocatable.as_ref()).map(Resources::from_list).unwrap_or_default();

        let images = status.and_then(|status| status.images.as_ref()).into_iter().flatten();
        let sized = images.flat_map(|image| {
            let bytes = image.size_bytes.unwrap_or(0);
            image.names.iter().flatten().map(move |name| (name.clone(), bytes))
        });
        self.set_images(&mut info, sized.collect());
        self.set_features(&mut info, status.and_then(|status| status.declared_features.as_deref()).unwrap_or_default());

        self.nodes.insert(name, Arc::new(info));
    }

    fn set_labels(&mut self, node: &mut NodeInfo, labels: Labels) {
        if *node.labels == labels {
            return;
        }

        for (all, add) in [(&*node.labels, false), (&labels, true)] {
            for (key, value) in all {
                let values = self.domains.entry(key.clone()).or_default();
                tally(values, value, add);
                if values.is_empty() {
                    self.domains.remove(key);
                }
            }
        }
        node.labels = Arc::new(labels);
    }

    fn set_images(&mut self, node: &mut NodeInfo, images: BTreeMap<String, i64>) {
        if *node.images != images {
            for image in node.images.keys() {
                tally(&mut self.image_nodes, image, false);
            }
            for image in images.keys() {
                tally(&mut self.image_nodes, image, true);
            }
            node.images = Arc::new(images);
        }
    }

    fn set_features(&mut self, node: &mut NodeInfo, features: &[String]) {
        if *node.features != *features {
            self.declaring_nodes -= usize::from(!node.features.is_empty());
            self.declaring_nodes += usize::from(!features.is_empty());
            node.features = features.into();
        }
    }

    /// Removes a node. Pods on it stay counted against it until they are gone too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(mut info) = self.nodes.get(name).map(|info| (**info).clone()) else { return };
        self.set_images(&mut info, BTreeMap::new());
        self.set_labels(&mut info, Labels::new());
        self.set_features(&mut info, &[]);
        if info.pods.is_empty() {
            self.nodes.remove(name);
        } else {
            info.known = false;
            self.nodes.insert(info.name.clone(), Arc::new(info));
        }
    }

    /// Puts a pod on the node it is bound to (or takes it off, if it is finished or bound to none).
    pub fn set_pod(&mut self, pod: &Pod) {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).filter(|node| !node.is_empty());
        let is_finished = PodPhase::of(pod).is_some_and(PodPhase::is_terminal);
        match node {
            // A finished pod holds nothing (upstream's informer selects by phase).
            Some(node) if !is_finished => self.place(self.with_shared_labels(PodInfo::of_bound(pod)), node),
            _ => {
                if let Some(uid) = &pod.metadata.uid {
                    self.remove_pod(uid);
                }
            }
        }
    }

    /// The pod with its group's copy of the labels.
    fn with_shared_labels(&self, mut pod: PodInfo) -> Arc<PodInfo> {
        if let Some((group, _)) = self.pod_group.get_key_value(&PodGroup::of(&pod)) {
            pod.labels = Arc::clone(&group.labels);
        }
        Arc::new(pod)
    }

    /// Puts a pod on a node, for example one that is about to be bound to it.
    pub fn place(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.clear_nomination(&pod.uid);
        self.remove_pod(&pod.uid);
        self.count(&pod, &node.into(), true);
    }

    /// The node on which a pod is counted.
    #[doc(hidden)]
    pub fn node_of_pod(&self, uid: &str) -> Option<Arc<str>> {
        self.placed.get(uid).cloned()
    }

    /// Takes a pod off its node.
    pub fn remove_pod(&mut self, uid: &str) {
        let Some(node) = self.placed.get(uid).cloned() else { return };
        let pod = self.nodes.get(&node).and_then(|info| info.pods.get(uid).cloned());
        if let Some(pod) = pod {
            self.count(&pod, &node, false);
        }
    }

    /// Adds or changes a namespace's labels.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        self.namespaces.insert(name.to_owned(), Arc::new(labels));
    }

    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Adds or changes a Service; its selector is what pods are spread by when they ask for nothing themselves.
    pub fn set_service(&mut self, service: &Service) {
        let key =
            (service.metadata.namespace.clone().unwrap_or_default(), service.metadata.name.clone().unwrap_or_default());
        match service.spec.as_ref().and_then(|spec| spec.selector.clone()).filter(|selector| !selector.is_empty()) {
            Some(selector) => self.services.insert(key, Arc::new(selector)),
            None => self.services.remove(&key),
        };
    }

    /// Removes a Service.
    pub fn remove_service(&mut self, namespace: &str, name: &str) {
        self.services.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// The labels of a namespace; every namespace carries its name as a label.
    pub(crate) fn namespace_labels(&self, name: &str) -> Arc<Labels> {
        self.namespaces
            .get(name)
            .cloned()
            .unwrap_or_else(|| Arc::new([("kubernetes.io/metadata.name".to_owned(), name.to_owned())].into()))
    }

    /// The selectors of the Services a pod belongs to.
    pub(crate) fn services_of(&self, pod: &PodInfo) -> Vec<Arc<Labels>> {
        let range = self.services.range((pod.namespace.clone(), String::new())..);
        range
            .take_while(|((namespace, _), _)| *namespace == pod.namespace)
            .filter(|(_, selector)| selector.iter().all(|(key, value)| pod.labels.get(key) == Some(value)))
            .map(|(_, selector)| selector.clone())
            .collect()
    }

    fn count(&mut self, pod: &Arc<PodInfo>, node: &Arc<str>, add: bool) {
        // Changed in place, so that only what another snapshot shares is copied.
        let info = self.nodes.entry(node.clone()).or_insert_with(|| Arc::new(NodeInfo::unknown(node.clone())));
        let info = Arc::make_mut(info);

        if add {
            info.add_usage(pod);
            info.pods.insert(pod.uid.clone(), pod.clone());
            self.placed.insert(pod.uid.clone(), node.clone());
        } else {
            info.pods.remove(&pod.uid);
            info.remove_usage(pod);
            self.placed.remove(&pod.uid);
        }
        for port in &pod.ports {
            tally(&mut info.ports, port, add);
        }

        if !info.known && info.pods.is_empty() {
            self.nodes.remove(node);
        }

        let pod_group = PodGroup::of(pod);
        let placement = self.pod_group.entry(pod_group.clone()).or_default();
        tally(placement, node, add);
        if placement.is_empty() {
            self.pod_group.remove(&pod_group);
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

fn tally_term(terms: &mut PlacedTerms, term: &Arc<Term>, node: &Arc<str>, add: bool) {
    let mut placed = terms
        .get(&term.identity)
        .cloned()
        .unwrap_or_else(|| PlacedTerm { term: term.clone(), placement: Placement::new() });
    tally(&mut placed.placement, node, add);

    if placed.placement.is_empty() {
        terms.remove(&term.identity);
    } else {
        terms.insert(term.identity.clone(), placed);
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
            snapshot
                .set_pod(&serde_json::from_value(serde_json::json!({"metadata": {"uid": uid}, "spec": spec})).unwrap());
        }
        snapshot.remove_pod("huge");

        let node = &snapshot.nodes["n"];
        assert_eq!((node.used.memory, node.scored.1, node.used.pods), (1000, 1000, 1));
    }
}
