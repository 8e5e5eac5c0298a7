//! AlwaysPullImages: a pod runs an image only if its own credentials can pull it.

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::typed::enums::PullPolicy;
use xebec_api::{Status, meta};

use super::{Operation, Request};

const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub(super) fn admit(request: &Request<'_>, pod: &mut Value) {
    for pointer in policies(request, pod) {
        let (parent, field) = pointer.rsplit_once('/').expect("a pointer has a slash");
        if let Some(Value::Object(parent)) = pod.pointer_mut(parent) {
            parent.insert(field.into(), "Always".into());
        }
    }
}

/// A webhook may have added a container since.
pub(super) fn validate(request: &Request<'_>, pod: &Value) -> Result<(), Status> {
    match policies(request, pod)
        .iter()
        .find(|pointer| pod.pointer(pointer).is_none_or(|policy| policy != PullPolicy::Always.as_str()))
    {
        Some(pointer) => Err(request.forbidden(format!(r#"{pointer}: Unsupported value: supported values: "Always""#))),
        None => Ok(()),
    }
}

/// The JSON pointers of the pull policies of those images that the request adds to a pod.
fn policies(request: &Request<'_>, pod: &Value) -> Vec<String> {
    let is_write = matches!(request.operation, Operation::Create | Operation::Update);
    if !is_write || !request.is("", "pods") || !["", "ephemeralcontainers"].contains(&request.subresource) {
        return Vec::new();
    }

    let stored: HashSet<&str> = request.old.into_iter().flat_map(images).map(|(_, image)| image).collect();
    images(pod).into_iter().filter(|(_, image)| !stored.contains(image)).map(|(pointer, _)| pointer).collect()
}

/// Each image, after the pointer of its pull policy.
fn images(pod: &Value) -> Vec<(String, &str)> {
    let mut images = Vec::new();
    for list in LISTS {
        for (index, container) in meta::list_at(pod, &["spec", list]).iter().enumerate() {
            images.push((format!("/spec/{list}/{index}/imagePullPolicy"), meta::str_at(container, &["image"])));
        }
    }

    for (index, volume) in meta::list_at(pod, &["spec", "volumes"]).iter().enumerate() {
        if let Some(image) = volume["image"]["reference"].as_str() {
            images.push((format!("/spec/volumes/{index}/image/pullPolicy"), image));
        }
    }
    images
}
