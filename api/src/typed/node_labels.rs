//! The labels that a node may give itself (KEP-279).

/// The exceptions in the reserved domains.
const OWN_LABELS: [&str; 10] = [
    "kubernetes.io/hostname",
    "kubernetes.io/arch",
    "kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// Whether only an administrator may set this label of a Node.
pub fn is_reserved(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let of = |suffix: &str| domain == suffix || domain.ends_with(&format!(".{suffix}"));
    if of("node-restriction.kubernetes.io") {
        return true;
    }
    if of("kubelet.kubernetes.io") || of("node.kubernetes.io") || key == "topology.kubernetes.io/region" {
        return false;
    }
    (of("kubernetes.io") || of("k8s.io")) && !OWN_LABELS.contains(&key)
}
