//! Volumes of a pod's own (`ephemeral`): each gets a claim that lives as long as the pod (upstream
//! `pkg/controller/volume/ephemeral`).
//!
//! The only step is to create each missing PersistentVolumeClaim, named `POD-VOLUME`, with the pod as its controller.
//! Deletion is left to the garbage collector. An existing claim of that name is never changed, since it may belong to
//! another owner. A pod that is being deleted or has terminated gets no claim, since it will mount none.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Volume},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use xebec_cached_pod::CachedPod;

use crate::{action::Action, meta};

fn volumes(pod: &CachedPod) -> impl Iterator<Item = &Volume> {
    pod.spec.volumes.iter().flatten().filter(|volume| volume.ephemeral.is_some())
}

/// Whether a pod has such volumes.
#[must_use]
pub fn has_any(pod: &CachedPod) -> bool {
    volumes(pod).next().is_some()
}

/// Creates the claims that are missing; `known` names those of the namespace.
#[must_use]
pub fn reconcile(pod: &CachedPod, known: &BTreeSet<String>) -> Vec<Action> {
    if meta::is_deleting(pod) || pod.is_terminated() {
        return Vec::new();
    }

    let missing = volumes(pod).filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let name = format!("{}-{}", meta::name(pod), volume.name);
        let given = template.metadata.clone().unwrap_or_default();
        (!known.contains(&name)).then(|| PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: pod.metadata.namespace.clone(),
                labels: given.labels,
                annotations: given.annotations,
                owner_references: Some(vec![meta::controller_reference(pod)]),
                ..ObjectMeta::default()
            },
            spec: Some(template.spec.clone()),
            status: None,
        })
    });
    missing.map(|claim| Action::create(&claim)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_volume_gets_one_claim() {
        let pod = json!({ "metadata": { "name": "p", "namespace": "a", "uid": "u" }, "spec": { "containers": [], "volumes": [
            { "name": "x", "emptyDir": {} },
            { "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": { "accessModes": ["ReadWriteOnce"] } } } },
        ] } });
        let pod: CachedPod = serde_json::from_value(pod).unwrap();
        let shown: Vec<_> = reconcile(&pod, &BTreeSet::new()).iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["create persistentvolumeclaims a/p-v"]);
        assert!(reconcile(&pod, &["p-v".to_owned()].into()).is_empty());
    }
}
