//! What the server sets in an object at creation, and keeps through updates (the `PrepareForCreate` and
//! `PrepareForUpdate` of upstream's strategies).

use serde_json::{Value, json};
use xebec_api::pod_resources::qos_class;
use xebec_api::{Features, meta};

use crate::context::RequestContext;
use crate::defaults::{POD_LEVEL_DEFAULTING, TEMPLATE_GENERATION, pod_level_resources};

/// A new Pod is Pending, and has a QoS class by its resources.
pub fn pod(pod: &mut Value, ctx: &RequestContext) {
    let class = qos_class(pod);
    pod["status"] = json!({"phase": "Pending", "qosClass": class});
    // Gated pods say so from the start (KEP-3521).
    if !meta::list_at(pod, &["spec", "schedulingGates"]).is_empty() {
        pod["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates", "lastTransitionTime": ctx.now_text()}]);
    }
    merge_label_keys(pod);
}

/// Later releases keep the fields that an older client does not know, and default a pod's own resources after admission.
pub(super) fn pod_with_features(features: Features, subresource: &str, new: &mut Value, old: Option<&Value>) {
    if subresource == "status" && features.release.is_at_least(37) {
        keep_if_absent(new, old, &["status", "resourceClaimStatuses"]);
        // The scheduler removes it after a failed attempt, since the next node may have a device plugin instead.
        if old.is_some_and(|old| old["spec"]["nodeName"].is_string()) {
            keep_if_absent(new, old, &["status", "extendedResourceClaimStatus"]);
        }
    }

    if matches!(subresource, "" | "resize") && features.is_on(POD_LEVEL_DEFAULTING) {
        keep_if_absent(new, old, &["spec", "resources"]);
        if old.is_none() || subresource == "resize" {
            pod_level_resources(&mut new["spec"]);
        }
    }
}

fn keep_if_absent(new: &mut Value, old: Option<&Value>, path: &[&str]) {
    if let Some(stored) = old.and_then(|old| meta::get(old, path))
        && meta::get(new, path).is_none_or(Value::is_null)
    {
        meta::set(new, path, stored.clone());
    }
}

/// `matchLabelKeys` select by the labels that the pod has when it is created (KEP-3633).
fn merge_label_keys(pod: &mut Value) {
    let labels = pod["metadata"]["labels"].clone();
    let merge = |term: &mut Value| {
        let mut requirements = meta::list_at(term, &["labelSelector", "matchExpressions"]).to_vec();
        for (list, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
            let keys = meta::list_at(term, &[list]).iter().filter_map(Value::as_str);
            let known = keys.filter_map(|key| Some((key, labels.get(key)?)));
            requirements.extend(known.map(|(key, value)| json!({"key": key, "operator": operator, "values": [value]})));
        }

        if term["labelSelector"].is_object() && !requirements.is_empty() {
            term["labelSelector"]["matchExpressions"] = requirements.into();
        }
    };

    let mut each = |path: &[&str], change: &dyn Fn(&mut Value)| {
        for term in meta::get_mut(pod, path).and_then(Value::as_array_mut).into_iter().flatten() {
            change(term);
        }
    };
    each(&["spec", "topologySpreadConstraints"], &merge);
    for kind in ["podAffinity", "podAntiAffinity"] {
        each(&["spec", "affinity", kind, "requiredDuringSchedulingIgnoredDuringExecution"], &merge);
        each(&["spec", "affinity", kind, "preferredDuringSchedulingIgnoredDuringExecution"], &|weighted| {
            if let Some(term) = weighted.get_mut("podAffinityTerm") {
                merge(term);
            }
        });
    }
}

/// A write of a pod's status may leave out its QoS class, and keeps it all the same.
pub(super) fn pod_status(new: &mut Value, old: &Value) {
    let class = meta::str_at(old, &["status", "qosClass"]);
    if !class.is_empty() && meta::str_at(new, &["status", "qosClass"]).is_empty() {
        meta::set(new, &["status", "qosClass"], class.into());
    }
    drop_replaced_pod_ips(new, old);
}

/// A client that deallocates a claim need not know that drivers report on its devices.
pub(super) fn resource_claim_status(new: &mut Value, old: &Value) {
    if !new["status"]["allocation"].is_null() {
        return;
    }

    let allocated = meta::list_at(old, &["status", "allocation", "devices", "results"]);
    let Some(devices) = meta::get_mut(new, &["status", "devices"]).and_then(Value::as_array_mut) else { return };

    let is_same = |a: &Value, b: &Value| ["driver", "pool", "device"].iter().all(|field| a[field] == b[field]);
    devices.retain(|device| !allocated.iter().any(|result| is_same(result, device)));
    if devices.is_empty() {
        meta::remove(new, &["status", "devices"]);
    }
}

/// Node agents up to release 0.2 merge a new sandbox's addresses into the old ones. Rejecting that would freeze the status.
fn drop_replaced_pod_ips(new: &mut Value, old: &Value) {
    let stored = meta::list_at(old, &["status", "podIPs"]);
    let Some(addresses) = meta::get_mut(new, &["status", "podIPs"]).and_then(Value::as_array_mut) else { return };

    let mut families = std::collections::BTreeSet::new();
    addresses.retain(|entry| families.insert(meta::str_at(entry, &["ip"]).contains(':')) || !stored.contains(entry));
}

/// A pod's certificate is asked for a day, unless its request says otherwise.
pub(super) fn certificate_lifetime(request: &mut Value) {
    if let Some(spec) = request.get_mut("spec").and_then(Value::as_object_mut) {
        spec.entry("maxExpirationSeconds").or_insert(86_400.into());
    }
}

/// A new Namespace is Active and is finalized by the namespace controller.
pub fn namespace(object: &mut Value, _: &RequestContext) {
    object["status"] = json!({"phase": "Active"});
    let mut finalizers = meta::list_at(object, &["spec", "finalizers"]).to_vec();
    if !finalizers.iter().any(|f| f == "kubernetes") {
        finalizers.push("kubernetes".into());
    }
    meta::set(object, &["spec", "finalizers"], finalizers.into());
}

/// Only the `finalize` subresource changes `spec.finalizers`.
pub fn namespace_update(new: &mut Value, old: &Value) {
    meta::set(new, &["spec", "finalizers"], old["spec"]["finalizers"].clone());
}

/// Volumes and claims begin Pending.
pub fn pending_phase(object: &mut Value, _: &RequestContext) {
    object["status"] = json!({"phase": "Pending"});
}

pub(super) fn volume(volume: &mut Value, ctx: &RequestContext) {
    volume["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": ctx.now_text()});
}

/// `dataSource` and `dataSourceRef` are two names of one reference (KEP-1495).
pub(super) fn claim(claim: &mut Value, ctx: &RequestContext) {
    pending_phase(claim, ctx);
    claim_update(claim, &Value::Null);
}

pub(super) fn claim_update(claim: &mut Value, old: &Value) {
    drop_unsupported_sources(claim, old);
    let [source, reference] = ["dataSource", "dataSourceRef"].map(|field| claim["spec"][field].clone());
    if reference.is_null() && !source.is_null() {
        // A claim stored without the newer field keeps its form.
        let is_legacy = !old.is_null() && old["spec"]["dataSourceRef"].is_null();
        if !is_legacy {
            claim["spec"]["dataSourceRef"] = source;
        }
    } else if source.is_null() && !reference.is_null() && reference["namespace"].is_null() {
        let is_legacy = !old["spec"]["dataSourceRef"].is_null() && old["spec"]["dataSource"].is_null();
        if !is_legacy {
            claim["spec"]["dataSource"] = reference;
        }
    }
}

/// `dataSource` alone ignores all kinds but two, and a reference to another namespace is behind a feature gate.
fn drop_unsupported_sources(claim: &mut Value, old: &Value) {
    let was_set = |field: &str| !old["spec"][field].is_null();
    if !was_set("dataSourceRef") && !meta::str_at(claim, &["spec", "dataSourceRef", "namespace"]).is_empty() {
        meta::remove(claim, &["spec", "dataSourceRef"]);
    }
    let [group, kind] = ["apiGroup", "kind"].map(|field| meta::str_at(claim, &["spec", "dataSource", field]));
    let is_known =
        matches!((group, kind), ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot"));
    if !is_known && !was_set("dataSource") && !was_set("dataSourceRef") && claim["spec"]["dataSourceRef"].is_null() {
        meta::remove(claim, &["spec", "dataSource"]);
    }
}

/// A PersistentVolume records when its phase changed, unless the writer of its status did.
pub fn volume_status(new: &mut Value, old: &Value, ctx: &RequestContext) {
    const TIME: [&str; 2] = ["status", "lastPhaseTransitionTime"];
    let given = meta::get(new, &TIME);
    let before = meta::get(old, &TIME);
    let time = if new["status"]["phase"] == old["status"]["phase"] {
        given.or(before).cloned()
    } else if given.is_some() && given != before {
        given.cloned()
    } else {
        Some(ctx.now_text().into())
    };

    if let Some(time) = time {
        meta::set(new, &TIME, time);
    }
}

/// A LimitRange needs no name.
pub(super) fn limit_range(range: &mut Value, ctx: &RequestContext) {
    if meta::name(range).is_empty() {
        meta::set_name(range, &ctx.uid);
    }
}

/// A ServiceAccount refers to its Secrets by name only.
pub(super) fn service_account(account: &mut Value) {
    let secrets = account.get_mut("secrets").and_then(Value::as_array_mut).into_iter().flatten();
    for secret in secrets.filter_map(Value::as_object_mut) {
        secret.retain(|field, _| field == "name");
    }
}

/// Older controllers and `kubectl rollout` read the generation of a DaemonSet's template from an annotation.
pub(super) fn daemon_set(set: &mut Value, _: &RequestContext) {
    if meta::annotation(set, TEMPLATE_GENERATION).is_none_or(|generation| generation == "0") {
        meta::set_annotation(set, TEMPLATE_GENERATION, "1");
    }
}

pub(super) fn daemon_set_update(new: &mut Value, old: &Value) {
    let Some(before) = meta::annotation(old, TEMPLATE_GENERATION).and_then(|text| text.parse::<i64>().ok()) else {
        return;
    };
    let is_changed = new["spec"]["template"] != old["spec"]["template"];
    meta::set_annotation(new, TEMPLATE_GENERATION, &before.saturating_add(is_changed.into()).to_string());
}

/// A CertificateSigningRequest names its requester: by the server's word, not the client's.
pub fn csr(object: &mut Value, ctx: &RequestContext) {
    let user = &ctx.user;
    for (key, value) in [
        ("username", json!(user.name)),
        ("uid", json!(user.uid)),
        ("groups", json!(user.groups)),
        ("extra", json!(user.extra)),
    ] {
        meta::set(object, &["spec", key], value);
    }
    meta::remove(object, &["status"]);
}

/// A request never changes after it was made.
pub fn csr_update(new: &mut Value, old: &Value) {
    new["spec"] = old["spec"].clone();
}
