//! RuntimeClass: a pod gets its class's overhead and is confined to the nodes that support the class.

use std::sync::Arc;

use serde_json::Value;
use xebec_api::pod_resources::amounts;
use xebec_api::{Status, meta};

use super::{Request, Snapshot};

const OTHER_OVERHEAD: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

fn class_of(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value) -> Result<Option<Arc<Value>>, Status> {
    let Some(name) = pod["spec"]["runtimeClassName"].as_str().filter(|name| !name.is_empty()) else { return Ok(None) };
    let class = snapshot.get("node.k8s.io", "runtimeclasses", "", name);
    class.map(Some).ok_or_else(|| request.forbidden(format!("pod rejected: RuntimeClass {name:?} not found")))
}

pub(super) fn admit(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &mut Value) -> Result<(), Status> {
    if !request.creates("", "pods") {
        return Ok(());
    }
    let Some(class) = class_of(snapshot, request, pod)? else { return Ok(()) };

    // An overhead of the pod's own stays, for the validating phase to compare.
    if let (Some(overhead), None) =
        (meta::get(&class, &["overhead", "podFixed"]), meta::get(pod, &["spec", "overhead"]))
    {
        meta::set(pod, &["spec", "overhead"], overhead.clone());
    }

    for (key, value) in class["scheduling"]["nodeSelector"].as_object().into_iter().flatten() {
        if let Some(own) = meta::get(pod, &["spec", "nodeSelector", key]).filter(|own| *own != value) {
            let theirs = meta::str_at(value, &[]);
            let own = meta::str_at(own, &[]);
            return Err(request.forbidden(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {theirs}; pod.spec.nodeSelector[{key}] = {own}"
            )));
        }
        meta::set(pod, &["spec", "nodeSelector", key], value.clone());
    }

    let own = meta::list_at(pod, &["spec", "tolerations"]);
    let known: std::collections::HashSet<&Value> = own.iter().collect();
    let added = meta::list_at(&class, &["scheduling", "tolerations"]).iter().filter(|one| !known.contains(one));
    let tolerations: Vec<Value> = own.iter().chain(added).cloned().collect();
    if !tolerations.is_empty() {
        meta::set(pod, &["spec", "tolerations"], tolerations.into());
    }
    Ok(())
}

pub(super) fn validate(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value) -> Result<(), Status> {
    if !request.creates("", "pods") {
        return Ok(());
    }
    let class = class_of(snapshot, request, pod)?;
    let defined = class.as_ref().and_then(|class| meta::get(class, &["overhead", "podFixed"]));
    match (defined, meta::get(pod, &["spec", "overhead"])) {
        (None, Some(_)) => {
            Err(request.forbidden("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"))
        }
        (defined, own) if amounts(defined) != amounts(own) => Err(request.forbidden(OTHER_OVERHEAD)),
        _ => Ok(()),
    }
}
