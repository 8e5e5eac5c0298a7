//! Another tenant's pods, which fit on no node.

use anyhow::{Result, ensure};
use serde_json::json;
use xebec_api::meta;

use super::DRIVER;
use crate::{
    api::{Api, Writer, kind},
    scenario::objects::object,
};

const NAMESPACE: &str = "backlog";
const PODS: usize = 300;

pub fn create(api: &Api) -> Result<()> {
    // More CPUs than any node has. Nothing else keeps them from a node, so each pod that ends may make room.
    let container = json!({"name": "main", "image": "v1", "resources": {"requests": {"cpu": "100"}}});
    let spec = json!({"automountServiceAccountToken": false, "containers": [container]});

    let mut objects = vec![object("Namespace", NAMESPACE, json!({})), object("ServiceAccount", "default", json!({}))];
    objects.extend((0..PODS).map(|number| object("Pod", &format!("batch{number}"), json!({"spec": spec}))));
    for object in objects {
        Writer { store: &mut api.lock(), name: DRIVER }.create(kind(meta::kind(&object)), NAMESPACE, object)?;
    }
    Ok(())
}

/// Whether a request's path is in the backlog's namespace.
pub fn is_addressed(path: &str) -> bool {
    path.split_once("/namespaces/").is_some_and(|(_, rest)| rest.split('/').next() == Some(NAMESPACE))
}

/// A cluster autoscaler sees only the pods that are marked as unschedulable.
pub fn check_that_all_were_tried(api: &Api) -> Result<()> {
    for pod in api.lock().list(kind("Pod"), NAMESPACE) {
        let conditions = meta::list_at(&pod, &["status", "conditions"]);
        let is_marked = conditions.iter().any(|condition| condition["reason"] == "Unschedulable");
        ensure!(is_marked, "the backlog's pod {} was never tried", meta::name(&pod));
    }
    Ok(())
}
