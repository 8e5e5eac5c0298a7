//! In-place resize (KEP-1287): `pods/resize` changes CPU and memory within the pod's QoS class.
//!
//! Containers and sidecars can always be resized. The pod's own resources and the other init containers each have a gate.

use serde_json::{Map, Value};
use xebec_api::declared_features::IN_PLACE_POD_VERTICAL_SCALING_INIT_CONTAINERS;
use xebec_api::meta;
use xebec_api::pod_resources::qos_class;

use super::container::is_sidecar;
use super::cursor::{Cursor, list};
use super::pod::MIRROR_ANNOTATION;

checks!(pod_resize);

const RESIZABLE: [&str; 2] = ["cpu", "memory"];
const AMOUNT_LISTS: [&str; 2] = ["requests", "limits"];
const ONLY_RESIZABLE: &str = "only cpu and memory resources are mutable";

fn pod_resize(pod: &Cursor<'_>) {
    let spec = pod.at("spec");
    let old = &pod.old["spec"];
    if !pod.changed("spec") {
        return;
    }
    if meta::annotation(pod.old, MIRROR_ANNOTATION).is_some() {
        return spec.forbidden("static pods cannot be resized");
    }
    if spec.text("os.name") == "windows" {
        return spec.forbidden("windows pods cannot be resized");
    }

    if qos_class(pod.value) != qos_class(pod.old) {
        spec.invalid_as(qos_class(pod.old), "Pod QOS Class may not change as a result of resizing");
    }

    // Without its gate, the subresource has kept the stored value.
    if pod.changed("spec.resources") {
        pod_level(&spec, &old["resources"]);
    }

    for (container, before) in spec.each("containers").zip(list(old, "containers")) {
        keeps_amounts(&container.at("resources"), &before["resources"], "resource");
        if changes_fixed_part(&container, before) {
            spec.forbidden(ONLY_RESIZABLE);
        }
    }
    for (container, before) in spec.each("initContainers").zip(list(old, "initContainers")) {
        init_container(&spec, &container, before);
    }
}

fn pod_level(spec: &Cursor<'_>, before: &Value) {
    let resources = spec.at("resources");
    if resources.value.is_null() {
        if AMOUNT_LISTS.into_iter().any(|name| !before[name].is_null()) {
            resources.forbidden("pod-level resources cannot be removed");
        }
        return;
    }

    keeps_amounts(&resources, before, "pod-level resource");
    if fixed_resources(resources.value) != fixed_resources(before) {
        spec.forbidden(format!("{ONLY_RESIZABLE} at pod-level"));
    }
}

fn init_container(spec: &Cursor<'_>, container: &Cursor<'_>, before: &Value) {
    let is_resized = container.value["resources"] != before["resources"];
    let runs_once = !is_sidecar(container);
    if is_resized && runs_once && !container.has_feature(IN_PLACE_POD_VERTICAL_SCALING_INIT_CONTAINERS) {
        return spec.forbidden("resources for non-sidecar init containers are immutable");
    }

    keeps_amounts(&container.at("resources"), &before["resources"], "resource");
    if changes_fixed_part(container, before) {
        if container.is_since(36) {
            container.forbidden("only cpu and memory resources for init or sidecar containers are mutable");
        } else {
            spec.forbidden(ONLY_RESIZABLE);
        }
    }

    // Only a pod of an earlier release has such a policy. A restart would run the container's work twice.
    let restarts = container.list("resizePolicy").iter().any(|policy| policy["restartPolicy"] == "RestartContainer");
    if is_resized && runs_once && restarts {
        container.forbidden("non-sidecar init containers with a resize policy of RestartContainer cannot be resized");
    }
}

fn keeps_amounts(resources: &Cursor<'_>, before: &Value, noun: &str) {
    for name in AMOUNT_LISTS {
        let mut stored = before[name].as_object().into_iter().flat_map(Map::keys);
        if stored.any(|resource| resources.value[name][resource].is_null()) {
            resources.at(name).forbidden(format!("{noun} {name} cannot be removed"));
        }
    }
}

fn changes_fixed_part(container: &Cursor<'_>, before: &Value) -> bool {
    let changes_policy = container.is_since(36) && container.value["resizePolicy"] != before["resizePolicy"];
    changes_policy || fixed_resources(&container.value["resources"]) != fixed_resources(&before["resources"])
}

/// The claims, and the amounts that a resize cannot change.
fn fixed_resources(resources: &Value) -> (&Value, [Map<String, Value>; 2]) {
    let others = |name: &str| {
        let mut amounts = resources[name].as_object().cloned().unwrap_or_default();
        amounts.retain(|resource, _| !RESIZABLE.contains(&resource.as_str()));
        amounts
    };
    (&resources["claims"], AMOUNT_LISTS.map(others))
}
