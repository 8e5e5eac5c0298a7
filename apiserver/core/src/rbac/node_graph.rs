//! The node authorizer's graph: which objects belong to a node, or are referred to by its pods.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use serde_json::Value;
use xebec_api::meta;
use xebec_api::typed::csi::LOCAL_DRIVER;
use xebec_api::typed::local_volume::NODE_ATTRIBUTE;

/// What a pod needs: kind, namespace, name.
pub(crate) type Need = (&'static str, String, String);

/// The secrets of a CSI PersistentVolume that a node needs; those of the driver's controller are not among them.
const CSI_NODE_SECRETS: [&str; 3] = ["nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"];
/// In-tree volume sources with a `secretRef`.
const SOURCES_WITH_SECRET: [&str; 7] = ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"];

/// Which node's pods refer to what. Kept current from the caches of pods, PersistentVolumes, VolumeAttachments,
/// ResourceSlices and PodCertificateRequests.
#[derive(Clone, Debug, Default)]
pub struct NodeGraph {
    /// By namespace and name.
    pods: HashMap<(Box<str>, Box<str>), BoundPod>,
    /// How many pods have these needs. The pods of one template share theirs.
    shared_needs: HashMap<Arc<[Need]>, usize>,
    /// How many pods of a node need it.
    counts: HashMap<(String, Need), usize>,
    /// Claim of each persistent volume: volume name to (namespace, claim).
    volumes: BTreeMap<String, (String, String)>,
    /// Name of a local volume to node name.
    local_volumes: BTreeMap<String, String>,
    /// Attachment name to node name.
    attachments: BTreeMap<String, String>,
    /// Namespace and name of a secret, and the name of a persistent volume that refers to it.
    volume_secrets: BTreeSet<(String, String, String)>,
    /// ResourceSlice name to node name.
    slices: BTreeMap<String, String>,
    /// Namespace and name of a PodCertificateRequest to node name.
    certificate_requests: HashMap<(String, String), String>,
}

#[derive(Clone, Debug)]
struct BoundPod {
    node: Box<str>,
    needs: Arc<[Need]>,
}

impl NodeGraph {
    /// Records the objects that a pod gives its node access to, replacing those of its previous version.
    pub fn apply_pod(&mut self, pod: &Value) {
        let namespace = meta::namespace(pod);
        let name = meta::name(pod);
        self.remove_pod(namespace, name);

        let node = meta::str_at(pod, &["spec", "nodeName"]);
        if node.is_empty() {
            return;
        }

        // A node writes its mirror pods itself: trusting their references would let it read any secret.
        let is_mirror = meta::annotation(pod, "kubernetes.io/config.mirror").is_some();
        let needs = if is_mirror { Vec::new() } else { needs_of(pod) };
        for need in &needs {
            *self.counts.entry((node.to_owned(), need.clone())).or_insert(0) += 1;
        }

        let shared = self.shared_needs.entry(needs.into());
        let needs = Arc::clone(shared.key());
        *shared.or_insert(0) += 1;
        self.pods.insert((namespace.into(), name.into()), BoundPod { node: node.into(), needs });
    }

    /// Removes a pod.
    pub fn remove_pod(&mut self, namespace: &str, name: &str) {
        let Some(BoundPod { node, needs }) = self.pods.remove(&(namespace.into(), name.into())) else { return };
        for need in needs.iter() {
            decrement(&mut self.counts, &(node.to_string(), need.clone()));
        }
        decrement(&mut self.shared_needs, &needs);
    }

    /// Records a PersistentVolume's claim, the Secrets that a node needs to mount it, and the node of a local one.
    pub fn apply_volume(&mut self, volume: &Value) {
        let claim = (
            meta::str_at(volume, &["spec", "claimRef", "namespace"]),
            meta::str_at(volume, &["spec", "claimRef", "name"]),
        );
        let name = meta::name(volume);
        self.remove_volume(name);
        if let Some(node) = node_of_local_volume(volume) {
            self.local_volumes.insert(name.to_owned(), node.to_owned());
        }
        if claim.1.is_empty() {
            return;
        }

        self.volumes.insert(name.to_owned(), (claim.0.to_owned(), claim.1.to_owned()));

        let csi = CSI_NODE_SECRETS.map(|field| &volume["spec"]["csi"][field]);
        let in_tree = SOURCES_WITH_SECRET.map(|source| &volume["spec"][source]["secretRef"]);
        for reference in csi.into_iter().chain(in_tree).filter(|reference| reference.is_object()) {
            let namespace = Some(meta::str_at(reference, &["namespace"])).filter(|own| !own.is_empty());
            let secret = meta::str_at(reference, &["name"]);
            self.volume_secrets.insert((namespace.unwrap_or(claim.0).to_owned(), secret.to_owned(), name.to_owned()));
        }
    }

    /// Removes a PersistentVolume.
    pub fn remove_volume(&mut self, name: &str) {
        self.local_volumes.remove(name);
        if self.volumes.remove(name).is_some() {
            self.volume_secrets.retain(|(.., volume)| volume != name);
        }
    }

    /// Takes over a ResourceSlice.
    pub fn apply_resource_slice(&mut self, slice: &Value) {
        self.slices.insert(meta::name(slice).to_owned(), meta::str_at(slice, &["spec", "nodeName"]).to_owned());
    }

    /// Removes a ResourceSlice.
    pub fn remove_resource_slice(&mut self, name: &str) {
        self.slices.remove(name);
    }

    /// Records the node of a PodCertificateRequest.
    pub fn apply_certificate_request(&mut self, request: &Value) {
        let key = (meta::namespace(request).to_owned(), meta::name(request).to_owned());
        self.certificate_requests.insert(key, meta::str_at(request, &["spec", "nodeName"]).to_owned());
    }

    /// Removes a PodCertificateRequest.
    pub fn remove_certificate_request(&mut self, namespace: &str, name: &str) {
        self.certificate_requests.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// Takes over a VolumeAttachment.
    pub fn apply_attachment(&mut self, attachment: &Value) {
        self.attachments
            .insert(meta::name(attachment).to_owned(), meta::str_at(attachment, &["spec", "nodeName"]).to_owned());
    }

    /// Removes a VolumeAttachment.
    pub fn remove_attachment(&mut self, name: &str) {
        self.attachments.remove(name);
    }

    /// Whether this PersistentVolume is a local one of `node`.
    pub(super) fn has_local_volume(&self, node: &str, name: &str) -> bool {
        self.local_volumes.get(name).is_some_and(|own| own == node)
    }

    /// Whether a pod of `node` needs it.
    pub fn needs(&self, node: &str, kind: &'static str, namespace: &str, name: &str) -> bool {
        if kind == "persistentvolumes" {
            let Some((namespace, claim)) = self.volumes.get(name) else { return false };
            return self.needs(node, "persistentvolumeclaims", namespace, claim);
        }
        if kind == "volumeattachments" {
            return self.attachments.get(name).is_some_and(|n| n == node);
        }
        if kind == "resourceslices" {
            return self.slices.get(name).is_some_and(|n| n == node);
        }
        if kind == "podcertificaterequests" {
            return self.certificate_requests.get(&(namespace.to_owned(), name.to_owned())).is_some_and(|n| n == node);
        }
        if kind == "pods" {
            return self.runs(node, namespace, name);
        }

        self.counts.contains_key(&(node.to_owned(), (kind, namespace.to_owned(), name.to_owned())))
            || (kind == "secrets" && self.mounts_with_secret(node, namespace, name))
    }

    fn mounts_with_secret(&self, node: &str, namespace: &str, name: &str) -> bool {
        let from_secret = self.volume_secrets.range((namespace.to_owned(), name.to_owned(), String::new())..);
        let mut volumes = from_secret.take_while(|secret| secret.0 == namespace && secret.1 == name);
        volumes.any(|(.., volume)| self.needs(node, "persistentvolumes", "", volume))
    }

    /// Whether a pod runs on `node`.
    pub fn runs(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods.get(&(namespace.into(), name.into())).is_some_and(|pod| *pod.node == *node)
    }
}

/// Removes the key instead of leaving it with a count of 0.
fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => {
            counts.remove(key);
        }
    }
}

/// The node that has a local volume; `None` for any other PersistentVolume.
pub(crate) fn node_of_local_volume(volume: &Value) -> Option<&str> {
    let source = &volume["spec"]["csi"];
    if source["driver"] == LOCAL_DRIVER { source["volumeAttributes"][NODE_ATTRIBUTE].as_str() } else { None }
}

/// Every secret, config map, claim and service account a pod spec refers to.
pub(crate) fn needs_of(pod: &Value) -> Vec<Need> {
    let namespace = meta::namespace(pod);
    let mut found: BTreeSet<Need> = BTreeSet::new();
    let mut add = |kind: &'static str, name: &str| {
        if !name.is_empty() {
            found.insert((kind, namespace.to_owned(), name.to_owned()));
        }
    };

    add("serviceaccounts", meta::str_at(pod, &["spec", "serviceAccountName"]));
    for secret in meta::list_at(pod, &["spec", "imagePullSecrets"]) {
        add("secrets", meta::str_at(secret, &["name"]));
    }

    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            for env in meta::list_at(container, &["env"]) {
                add("secrets", meta::str_at(env, &["valueFrom", "secretKeyRef", "name"]));
                add("configmaps", meta::str_at(env, &["valueFrom", "configMapKeyRef", "name"]));
            }
            for from in meta::list_at(container, &["envFrom"]) {
                add("secrets", meta::str_at(from, &["secretRef", "name"]));
                add("configmaps", meta::str_at(from, &["configMapRef", "name"]));
            }
        }
    }

    for volume in meta::list_at(pod, &["spec", "volumes"]) {
        add("secrets", meta::str_at(volume, &["secret", "secretName"]));
        add("configmaps", meta::str_at(volume, &["configMap", "name"]));
        add("persistentvolumeclaims", meta::str_at(volume, &["persistentVolumeClaim", "claimName"]));
        if volume.get("ephemeral").is_some() {
            add("persistentvolumeclaims", &format!("{}-{}", meta::name(pod), meta::str_at(volume, &["name"])));
        }
        for source in SOURCES_WITH_SECRET {
            add("secrets", meta::str_at(volume, &[source, "secretRef", "name"]));
        }
        add("secrets", meta::str_at(volume, &["csi", "nodePublishSecretRef", "name"]));
        add("secrets", meta::str_at(volume, &["azureFile", "secretName"]));
        for source in meta::list_at(volume, &["projected", "sources"]) {
            add("secrets", meta::str_at(source, &["secret", "name"]));
            add("configmaps", meta::str_at(source, &["configMap", "name"]));
        }
    }

    for claim in meta::list_at(pod, &["status", "resourceClaimStatuses"]) {
        add("resourceclaims", meta::str_at(claim, &["resourceClaimName"]));
    }
    for claim in meta::list_at(pod, &["spec", "resourceClaims"]) {
        add("resourceclaims", meta::str_at(claim, &["resourceClaimName"]));
    }
    add("resourceclaims", meta::str_at(pod, &["status", "extendedResourceClaimStatus", "resourceClaimName"]));

    found.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn removing_the_pod_removes_the_right() {
        let mut graph = NodeGraph::default();
        let containers = json!([{"env": [{"valueFrom": {"secretKeyRef": {"name": "s1"}}}]}]);
        let spec = json!({"nodeName": "n1", "serviceAccountName": "sa", "containers": containers});
        graph.apply_pod(&json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": spec}));
        assert!(graph.needs("n1", "secrets", "ns", "s1"));
        graph.remove_pod("ns", "p");
        assert!(!graph.needs("n1", "secrets", "ns", "s1"));
        assert!(graph.counts.is_empty() && graph.shared_needs.is_empty());
    }

    #[test]
    fn pods_share_their_needs_but_not_their_rights() {
        let mut graph = NodeGraph::default();
        for (name, node) in [("a", "n1"), ("b", "n2")] {
            let spec = json!({"nodeName": node, "imagePullSecrets": [{"name": "pull"}]});
            graph.apply_pod(&json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec}));
        }
        assert_eq!(graph.shared_needs.len(), 1);

        graph.remove_pod("ns", "a");
        assert_eq!(["n1", "n2"].map(|node| graph.needs(node, "secrets", "ns", "pull")), [false, true]);
    }
}
