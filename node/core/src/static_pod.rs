//! Static pods, which come from manifest files, and the mirror pods that show them in the API.

use k8s_openapi::{
    api::core::v1::{Pod, Toleration},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use serde_json::Value;
use xebec_api::{GroupVersionKind, codec, meta, name_rules};

use crate::{certificate_files, labels, pod, validate};

/// The priority of each class that needs no lookup.
const SYSTEM_PRIORITIES: [(&str, i32); 2] =
    [("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];

/// The pod that a manifest describes on `node`. `uid` is a hash of the manifest, so a changed file is a new pod.
///
/// # Errors
/// The manifest is not a valid v1 Pod, or refers to an API object, which must not be needed to start it.
pub fn from_manifest(manifest: &Value, node: &str, uid: &str) -> Result<Pod, String> {
    if (meta::api_version(manifest), meta::kind(manifest)) != ("v1", "Pod") {
        return Err("the manifest must have apiVersion v1 and kind Pod".into());
    }

    let decoded = codec::decode_value(&GroupVersionKind::new("", "v1", "Pod"), manifest).map_err(|e| e.to_string())?;
    if let Some(error) = decoded.strict.first() {
        return Err(error.to_string());
    }
    let given: Pod = serde_json::from_value(decoded.value).map_err(|error| error.to_string())?;
    check(&given)?;

    let mut annotations = given.metadata.annotations.clone().unwrap_or_default();
    annotations.remove(labels::CONFIG_MIRROR);
    annotations.extend([(labels::CONFIG_SOURCE.into(), "file".into()), (labels::CONFIG_HASH.into(), uid.into())]);
    let metadata = ObjectMeta {
        name: Some(format!("{}-{node}", pod::name(&given))),
        namespace: Some(given.metadata.namespace.filter(|name| !name.is_empty()).unwrap_or_else(|| "default".into())),
        uid: Some(uid.to_owned()),
        labels: given.metadata.labels,
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };

    let mut pod = Pod { metadata, spec: given.spec, status: None };
    set_defaults(&mut pod, node);
    validate::pod_fields(&pod)?;
    Ok(pod)
}

fn check(pod: &Pod) -> Result<(), String> {
    let spec = pod::spec(pod);
    if let Some(problem) = name_rules::dns_subdomain(pod::name(pod)).first() {
        return Err(format!("metadata.name: {problem}"));
    }

    let containers: Vec<_> = spec.containers.iter().chain(pod::init_containers(pod)).collect();
    if spec.containers.is_empty() || containers.iter().any(|each| each.image.as_deref().unwrap_or_default().is_empty())
    {
        return Err("spec.containers: at least one container is required, and each needs an image".into());
    }
    if let Some(found) =
        containers.iter().find(|each| containers.iter().filter(|other| other.name == each.name).count() > 1)
    {
        return Err(format!("spec.containers: duplicate name {:?}", found.name));
    }

    let volumes = || spec.volumes.iter().flatten();
    let mut projections = volumes().filter_map(|volume| volume.projected.as_ref()?.sources.as_ref()).flatten();
    let references = [
        (!pod::references(pod).is_empty(), "ConfigMaps or Secrets"),
        (volumes().any(|volume| pod::claim_name(pod, volume).is_some()), "PersistentVolumeClaims"),
        (
            spec.service_account_name.as_ref().is_some_and(|name| !name.is_empty())
                || projections.any(|source| source.service_account_token.is_some()),
            "ServiceAccounts",
        ),
        (volumes().flat_map(certificate_files::trust_bundles).next().is_some(), "ClusterTrustBundles"),
        (volumes().flat_map(certificate_files::pod_certificates).next().is_some(), "pod certificates"),
    ];
    match references.into_iter().find(|(is_referenced, _)| *is_referenced) {
        Some((_, kinds)) => Err(format!("static pods may not reference {kinds}")),
        None => Ok(()),
    }
}

/// The API server's defaults that change what the node does.
fn set_defaults(pod: &mut Pod, node: &str) {
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = Some(node.to_owned());
    let class = SYSTEM_PRIORITIES.iter().find(|(name, _)| Some(*name) == spec.priority_class_name.as_deref());
    spec.priority = spec.priority.or(class.map(|(_, priority)| *priority));

    // Deleting its mirror pod does not stop a static pod, so a NoExecute taint could only delete it again and again.
    let toleration =
        Toleration { operator: Some("Exists".into()), effect: Some("NoExecute".into()), ..Toleration::default() };
    spec.tolerations.get_or_insert_default().push(toleration);

    let host_network = spec.host_network == Some(true);
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        if let Some(resources) = &mut container.resources {
            for (name, limit) in resources.limits.clone().unwrap_or_default() {
                resources.requests.get_or_insert_default().entry(name).or_insert(limit);
            }
        }
        if host_network {
            for port in container.ports.iter_mut().flatten() {
                port.host_port.get_or_insert(port.container_port);
            }
        }
    }
}

/// The UID of the static pod that `pod` mirrors.
pub fn mirrored_uid(pod: &Pod) -> Option<&str> {
    pod::annotation(pod, labels::CONFIG_MIRROR)
}

/// The mirror pod of a static pod, owned by its Node.
pub fn mirror(pod: &Pod, node: &str, node_uid: &str) -> Pod {
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: node.to_owned(),
        uid: node_uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    };

    let mut metadata = ObjectMeta { uid: None, owner_references: Some(vec![owner]), ..pod.metadata.clone() };
    metadata.annotations.get_or_insert_default().insert(labels::CONFIG_MIRROR.into(), pod::uid(pod).to_owned());
    Pod { metadata, spec: pod.spec.clone(), status: None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const UID: &str = "0123456789abcdef0123456789abcdef";

    fn read(mut spec: Value) -> Result<Pod, String> {
        if spec["containers"].is_null() {
            spec["containers"] =
                json!([{"name": "c", "image": "i", "resources": {"limits": {"cpu": 1, "memory": "1Gi"}}}]);
        }
        from_manifest(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec}), "n1", UID)
    }

    #[test]
    fn a_manifest_becomes_a_critical_pod_of_this_node_with_a_mirror() {
        let pod = read(json!({})).unwrap();
        assert_eq!((pod::name(&pod), pod::namespace(&pod), pod::qos_class(&pod)), ("web-n1", "default", "Guaranteed"));
        assert!(pod::is_static(&pod) && pod::is_critical(&pod));
        let mirror = mirror(&pod, "n1", "node-uid");
        assert_eq!((mirrored_uid(&mirror), mirrored_uid(&pod), pod::is_static(&mirror)), (Some(UID), None, false));
    }

    #[test]
    fn invalid_manifests_are_rejected_with_the_reason() {
        let container = json!({"name": "c", "image": "i"});
        for (spec, expected) in [
            (json!({"hostNetwrok": true}), r#"unknown field "spec.hostNetwrok""#),
            (json!({"containers": []}), "at least one container"),
            (json!({"containers": [container, container]}), "duplicate name"),
            (json!({"serviceAccountName": "a"}), "may not reference ServiceAccounts"),
            (
                json!({"volumes": [{"name": "v", "projected": {"sources": [{"podCertificate": {"keyPath": "k"}}]}}]}),
                "may not reference pod certificates",
            ),
            (
                json!({"volumes": [{"name": "v", "secret": {"secretName": "s"}}]}),
                "may not reference ConfigMaps or Secrets",
            ),
        ] {
            let error = read(spec).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(from_manifest(&json!({"apiVersion": "apps/v1", "kind": "Deployment"}), "n1", UID).is_err());
    }
}
