//! What an update of a Pod, of its status or of its ephemeral containers may change.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use xebec_api::meta;

use super::cursor::{Cursor, list, lookup, text};
use super::formats;
use super::pod::MIRROR_ANNOTATION;

checks!(pod_update, pod_binding, pod_status_update, ephemeral_update, pod_ips);

const UPDATE_RULE: &str = "pod updates may not change fields other than `spec.containers[*].image`,\
    `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
    tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
const REQUIRED_TERMS: &str = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

fn pod_update(pod: &Cursor<'_>) {
    fixed_annotations(pod);
    if !pod.changed("spec") {
        return;
    }

    let spec = pod.at("spec");
    let old = &pod.old["spec"];
    for name in ["containers", "initContainers"] {
        if spec.list(name).len() != list(old, name).len() {
            return spec.at(name).forbidden("pod updates may not add or remove containers");
        }
    }
    if !deadline(&spec.at("activeDeadlineSeconds"), old["activeDeadlineSeconds"].as_i64()) {
        return;
    }
    tolerations(&spec, old);

    let gates: HashSet<&Value> = list(old, "schedulingGates").iter().collect();
    for gate in spec.each("schedulingGates").filter(|gate| !gates.contains(gate.value)) {
        let name = gate.text("name");
        gate.at("name").forbidden(format!("only deletion is allowed, but found new scheduling gate '{name}'"));
    }
    // A gated pod's placement may be narrowed (KEP-3838).
    if !gates.is_empty() {
        narrowed_placement(&spec, old);
    }

    let ends_negative_grace = old["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0)
        && spec.number("terminationGracePeriodSeconds") == Some(1);
    let fixed = |spec: &Value| fixed_part(spec, !gates.is_empty(), ends_negative_grace);
    if fixed(spec.value) != fixed(old) {
        spec.forbidden(UPDATE_RULE);
    }
}

fn fixed_part(spec: &Value, is_gated: bool, ends_negative_grace: bool) -> Value {
    let mut spec = spec.clone();
    let grace = ends_negative_grace.then_some("terminationGracePeriodSeconds");
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"].into_iter().chain(grace) {
        meta::remove(&mut spec, &[field]);
    }

    for name in ["containers", "initContainers"] {
        let containers = spec.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers {
            meta::remove(container, &["image"]);
        }
    }

    if is_gated {
        meta::remove(&mut spec, &["nodeSelector"]);
        meta::set(&mut spec, &["affinity", "nodeAffinity"], Value::Null);
    }
    spec
}

/// Returns whether the other fields are worth comparing.
fn deadline(deadline: &Cursor<'_>, before: Option<i64>) -> bool {
    match (deadline.value.as_i64(), before) {
        (Some(seconds), _) if seconds < 0 => deadline.invalid("must be between 0 and 2147483647, inclusive"),
        (Some(seconds), Some(before)) if seconds > before => {
            deadline.invalid("must be less than or equal to previous value");
        }
        (None, Some(_)) => {
            deadline.invalid("must not update from a positive integer to nil value");
            return true;
        }
        _ => return true,
    }
    false
}

fn tolerations(spec: &Cursor<'_>, old: &Value) {
    fn identity(toleration: &Value) -> [&str; 4] {
        ["key", "operator", "value", "effect"].map(|field| text(toleration, field))
    }
    let kept: HashSet<_> = spec.list("tolerations").iter().map(identity).collect();
    if !list(old, "tolerations").iter().all(|toleration| kept.contains(&identity(toleration))) {
        spec.at("tolerations").forbidden("existing toleration can not be modified except its tolerationSeconds");
    }
}

fn narrowed_placement(spec: &Cursor<'_>, old: &Value) {
    let selector = spec.at("nodeSelector");
    if old["nodeSelector"].as_object().into_iter().flatten().any(|(key, value)| selector.value[key] != *value) {
        selector.invalid("only additions to spec.nodeSelector are allowed (no mutations or deletions)");
    }

    let before = list(old, REQUIRED_TERMS);
    if !before.is_empty() && before.len() != spec.list(REQUIRED_TERMS).len() {
        return spec
            .at(REQUIRED_TERMS)
            .invalid("no additions/deletions to non-empty NodeSelectorTerms list are allowed");
    }

    for (term, before) in spec.each(REQUIRED_TERMS).zip(before) {
        let extends = |field: &str| term.list(field).starts_with(list(before, field));
        if !extends("matchExpressions")
            || !extends("matchFields")
            || (before == &serde_json::json!({}) && term.value != before)
        {
            term.invalid("only additions are allowed (no mutations or deletions)");
        }
    }
}

/// The node authorizer trusts the references of a pod that is no mirror pod, and PodSecurity has admitted the AppArmor
/// profiles: both stay as they were created.
fn fixed_annotations(pod: &Cursor<'_>) {
    let annotations = pod.at("metadata.annotations");
    let before = lookup(pod.old, "metadata.annotations");
    let keys = [annotations.value, before].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys());
    let changed: std::collections::BTreeSet<_> = keys.filter(|key| annotations.value[key] != before[key]).collect();

    for key in changed {
        let what = match key.as_str() {
            MIRROR_ANNOTATION => "mirror pod annotation",
            key if key.starts_with(super::security::APP_ARMOR_ANNOTATION) => "AppArmor annotations",
            _ => continue,
        };
        let verb = if before[key].is_null() { "add" } else { "remove or update" };
        annotations.key(key).forbidden(format!("may not {verb} {what}"));
    }
}

/// A subresource may store no annotation that an update of the pod could not.
fn subresource_annotations(pod: &Cursor<'_>) {
    if pod.changed("metadata.annotations") {
        fixed_annotations(pod);
        super::pod::annotations(pod, &pod.at("metadata.annotations"));
    }
}

/// A Binding brings annotations, and its target as the node's name.
fn pod_binding(pod: &Cursor<'_>) {
    if pod.is_since(36) {
        subresource_annotations(pod);
    }
    if pod.is_since(37) && pod.changed("spec.nodeName") {
        formats::dns_subdomain(&pod.aliased("spec.nodeName", "target.name"));
    }
}

fn pod_status_update(pod: &Cursor<'_>) {
    subresource_annotations(pod);
    if !text(pod.old, "status.qosClass").is_empty() {
        pod.immutable("status.qosClass", "status.qosClass");
    }

    const NOMINATION: &str = "status.nominatedNodeName";
    if !text(pod.old, "spec.nodeName").is_empty() && !pod.text(NOMINATION).is_empty() && pod.changed(NOMINATION) {
        pod.at(NOMINATION).forbidden("may not be set on pods that are already bound to a node");
    }
    for list in ["status.initContainerStatuses", "status.containerStatuses", "status.ephemeralContainerStatuses"] {
        for user in pod.each(list).filter_map(|status| status.get("user.linux")) {
            linux_user(&user);
        }
    }

    let claims: HashSet<&str> = pod.list("spec.resourceClaims").iter().map(|claim| text(claim, "name")).collect();
    for claim in pod.each("status.resourceClaimStatuses") {
        if !claims.contains(claim.text("name")) {
            claim.at("name").invalid("must match the name of an entry in `spec.resourceClaims`");
        }
        if let Some(name) = &claim.get("resourceClaimName") {
            formats::dns_subdomain(name);
        }
    }
}

/// As the runtime reports it, so the range is the kernel's, and wider than that of `runAsUser`.
fn linux_user(user: &Cursor<'_>) {
    let ids = [user.at("uid"), user.at("gid")].into_iter().chain(user.each("supplementalGroups"));
    for id in ids.filter(|id| u32::try_from(id.int()).is_err()) {
        id.invalid(format!("must be between 0 and {}, inclusive", u32::MAX));
    }
}

fn pod_ips(status: &Cursor<'_>) {
    for entry in status.each("podIPs").chain(status.each("hostIPs")) {
        formats::ip(&entry.with(&entry.value["ip"], entry.path.clone()));
    }

    for list in ["podIPs", "hostIPs"] {
        let mut seen = HashSet::new();
        for entry in status.each(list) {
            if !seen.insert(entry.text("ip")) {
                entry.duplicate(entry.text("ip"));
            }
        }

        let families: HashSet<bool> = seen.iter().map(|ip| ip.contains(':')).collect();
        if families.len() < seen.len() {
            status.at(list).invalid("may specify no more than one IP for each IP family");
        }
    }

    if let Some(first) = status.each("hostIPs").next().filter(|first| first.text("ip") != status.text("hostIP")) {
        first.at("ip").invalid("must be equal to `hostIP`");
    }
}

/// Ephemeral containers are only ever added.
fn ephemeral_update(pod: &Cursor<'_>) {
    let containers = pod.at("spec.ephemeralContainers");
    if meta::annotation(pod.old, MIRROR_ANNOTATION).is_some() && pod.changed("spec") {
        return containers.forbidden("static pods do not support ephemeral containers");
    }

    let by_name: HashMap<&str, &Value> = containers.items().map(|one| (one.text("name"), one.value)).collect();
    for before in list(pod.old, "spec.ephemeralContainers") {
        let name = text(before, "name");
        match by_name.get(name) {
            None => containers.forbidden(format!("existing ephemeral containers {name:?} may not be removed\n")),
            Some(now) if *now != before => {
                containers.forbidden(format!("existing ephemeral containers {name:?} may not be changed\n"));
            }
            Some(_) => {}
        }
    }
}
