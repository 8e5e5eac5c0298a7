//! Warnings about objects that are valid, but probably do not do what their writer wants (the `WarningsOnCreate` and
//! `WarningsOnUpdate` of upstream's strategies).

mod annotations;
mod pod;
pub(crate) mod webhook_rules;

use std::collections::HashSet;

use base64::Engine as _;
use ipnet::IpNet;
use serde_json::Value;
use xebec_api::field::Path;
use xebec_api::typed::enums::ReclaimPolicy;
use xebec_api::{Quantity, Release, meta, name_rules};

/// Warnings collected for one object; a response has room for fewer.
const WARNINGS_MAX: usize = 100;

#[derive(Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn add(&mut self, warning: impl std::fmt::Display) {
        if self.0.len() < WARNINGS_MAX {
            self.0.push(warning.to_string());
        }
    }

    fn at(&mut self, path: &Path, warning: impl std::fmt::Display) {
        self.add(format_args!("{path}: {warning}"));
    }
}

/// The items of the list `name`, each with its path below `path`.
fn items<'a>(value: &'a Value, path: &Path, name: &str) -> impl Iterator<Item = (&'a Value, Path)> + use<'a> {
    let list = name.split('.').fold(value, |value, step| &value[step]).as_array();
    let list = list.map(|items| (items, path.child(name)));
    list.into_iter()
        .flat_map(|(items, path)| items.iter().enumerate().map(move |(index, item)| (item, path.index(index))))
}

/// The pod template of a workload, or the Pod itself, and its path.
pub(crate) fn pod_template(object: &Value) -> Option<(&Value, &'static str)> {
    let path = match meta::kind(object) {
        "Pod" => return Some((object, "")),
        "PodTemplate" => "template",
        "ReplicationController" | "ReplicaSet" | "Deployment" | "StatefulSet" | "DaemonSet" | "Job" => "spec.template",
        "CronJob" => "spec.jobTemplate.spec.template",
        _ => return None,
    };
    Some((path.split('.').try_fold(object, |value, step| value.get(step))?, path))
}

/// The warnings about a valid object of a built-in kind. `old` is `None` for a create.
pub fn of_object(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Warnings::default();
    let root = Path::root();
    let has_class_annotation = meta::annotation(new, "kubernetes.io/ingress.class").is_some();
    let changes = |field: &str| old.is_none_or(|old| old[field] != new[field]);

    // Most of a Pod cannot change, so repeating its warnings would not help.
    let is_new_generation = old.is_some_and(|old| meta::generation(old) != meta::generation(new));
    let is_due =
        old.is_none() || (meta::kind(new) != "Pod" && (changes("spec") || changes("template") || is_new_generation));
    if is_due && let Some((template, path)) = pod_template(new) {
        annotations::check(template, &Path::new(path), &mut warnings);
        pod::check(template, &Path::new(path), &mut warnings);
    }
    if old.is_none() {
        hostname(new, &mut warnings);
    }

    let spec = &new["spec"];
    match meta::kind(new) {
        "StatefulSet" if is_due => stateful_set(new, &mut warnings),
        "Job" if is_due => indexed_job(spec, "spec", &mut warnings),
        "CronJob" if is_due => indexed_job(&spec["jobTemplate"]["spec"], "spec.jobTemplate.spec", &mut warnings),
        "ResourceQuota" if old.is_none() => quota(&spec["hard"], &mut warnings),
        "PersistentVolumeClaim" => {
            fractional_storage(spec, &Path::new("spec"), &mut warnings);
            storage_class_annotation(new, &mut warnings);
        }
        "PersistentVolume" => persistent_volume(new, &mut warnings),
        "Service" => service(new, &mut warnings),
        "Node" => {
            for (range, path) in items(new, &root, "spec.podCIDRs") {
                ambiguous_cidr(range, &path, &mut warnings);
            }
            if !spec["externalID"].is_null() {
                warnings.add("spec.externalID: this field is deprecated, and is unused by Kubernetes");
            }
        }
        "NetworkPolicy" => network_policy(new, &mut warnings),
        "EndpointSlice" if new["addressType"] == "FQDN" => {
            warnings.add("spec.addressType: FQDN endpoints are deprecated")
        }
        "Ingress" if old.is_none() && spec["ingressClassName"].is_null() && has_class_annotation => warnings.add(
            "annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead",
        ),
        "Secret" if new["type"] == "kubernetes.io/tls" => {
            let chain = base64::engine::general_purpose::STANDARD.decode(meta::str_at(new, &["data", "tls.crt"]));
            if crate::validate::pem_blocks(&chain.unwrap_or_default()).is_empty() {
                warnings.add("tls: failed to find any PEM data in certificate input");
            }
        }
        _ => {}
    }
    warnings.0
}

/// From 1.36, for a Service that has `externalIPs` and does not ignore them.
pub(crate) fn external_ips(release: Release, service: &Value, _: Option<&Value>) -> Vec<String> {
    let spec = &service["spec"];
    let uses_them = !spec["externalIPs"].is_null() && spec["clusterIP"] != "None" && spec["type"] != "ExternalName";
    if uses_them && release.is_at_least(36) {
        vec!["spec.externalIPs is deprecated and may no longer be implemented in some clusters".to_owned()]
    } else {
        Vec::new()
    }
}

/// From 1.36, for a webhook configuration, policy or binding with a name that 1.37 gives to no new one.
pub(crate) fn reserved_name(release: Release, object: &Value, _: Option<&Value>) -> Vec<String> {
    match crate::validate::reserved_name_problem(meta::name(object)) {
        Some(problem) if release.is_at_least(36) => vec![format!("metadata.name: {problem}")],
        _ => Vec::new(),
    }
}

/// The warning that every request for a deprecated built-in resource gets.
pub fn of_resource(group: &str, resource: &str) -> Option<&'static str> {
    match (group, resource) {
        ("", "endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        ("", "componentstatuses") => Some("v1 ComponentStatus is deprecated in v1.19+"),
        _ => None,
    }
}

/// Removes repeated owner references, and returns upstream's warning if there were any.
pub fn remove_duplicate_owners(object: &mut Value) -> Option<String> {
    let owners =
        meta::get_mut(object, &["metadata", "ownerReferences"])?.as_array_mut().filter(|owners| owners.len() > 1)?;

    let mut seen = HashSet::new();
    let mut repeated = Vec::new();
    owners.retain(|owner| {
        let is_new = seen.insert(owner.clone());
        if !is_new {
            repeated.push(meta::str_at(owner, &["uid"]).to_owned());
        }
        is_new
    });

    (!repeated.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
             reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            repeated.join(", ")
        )
    })
}

/// The name of a pod, or of its workload, becomes a hostname.
fn hostname(object: &Value, warnings: &mut Warnings) {
    let usage = match meta::kind(object) {
        "Pod" => "the Pod's hostname",
        "Deployment" | "ReplicaSet" | "ReplicationController" | "Job" | "CronJob" => "Pod names and hostnames",
        _ => return,
    };

    let problems = name_rules::dns_label(meta::name(object));
    if !problems.is_empty() {
        warnings.add(format_args!(
            "metadata.name: this is used in {usage}, which can result in surprising behavior; a DNS label is \
             recommended: [{}]",
            problems.join(" ")
        ));
    }
}

fn indexed_job(spec: &Value, path: &str, warnings: &mut Warnings) {
    let exceeds = |field: &str, limit: i64| spec[field].as_i64().is_some_and(|count| count > limit);
    if spec["completionMode"] == "Indexed" && exceeds("completions", 100_000) && exceeds("parallelism", 10_000) {
        warnings.at(
            &Path::new(path),
            "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail",
        );
    }
}

fn quota(hard: &Value, warnings: &mut Warnings) {
    let amount = |name: String| Some((hard[&name].as_str()?.parse::<Quantity>().ok()?, name));
    for resource in ["cpu", "memory", "storage", "ephemeral-storage"] {
        let short = if matches!(resource, "cpu" | "memory") { amount(resource.to_owned()) } else { None };
        if let Some((request, request_name)) = amount(format!("requests.{resource}")).or(short)
            && let Some((limit, limit_name)) = amount(format!("limits.{resource}"))
            && request > limit
        {
            warnings.add(format_args!(
                "ResourceQuota {request_name} ({request}) should be less than {limit_name} ({limit})"
            ));
        }
    }
}

fn stateful_set(set: &Value, warnings: &mut Warnings) {
    for (claim, path) in items(set, &Path::root(), "spec.volumeClaimTemplates") {
        fractional_storage(&claim["spec"], &path, warnings);
    }
    if set["spec"]["revisionHistoryLimit"].as_i64().is_some_and(|limit| limit < 0) {
        warnings.add(
            "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended",
        );
    }
}

fn fractional_bytes(holder: &Value, path: &Path, names: &[&str], warnings: &mut Warnings) {
    for (list, name) in ["requests", "limits"].into_iter().flat_map(|list| names.iter().map(move |name| (list, name))) {
        let amount = holder["resources"][list][name].as_str().filter(|text| text.ends_with('m'));
        if let Some(amount) = amount.and_then(|text| text.parse::<Quantity>().ok()) {
            let path = path.child("resources").child(list).key(name);
            warnings.at(&path, format_args!("fractional byte value \"{amount}\" is invalid, must be an integer"));
        }
    }
}

fn fractional_storage(claim_spec: &Value, path: &Path, warnings: &mut Warnings) {
    fractional_bytes(claim_spec, path, &["storage"], warnings);
}

fn storage_class_annotation(object: &Value, warnings: &mut Warnings) {
    const KEY: &str = "volume.beta.kubernetes.io/storage-class";
    if meta::annotation(object, KEY).is_some() {
        warnings.add(format_args!(
            "metadata.annotations[{KEY}]: deprecated since v1.8; use \"storageClassName\" attribute instead"
        ));
    }
}

fn persistent_volume(volume: &Value, warnings: &mut Warnings) {
    storage_class_annotation(volume, warnings);
    pod::removed_plugins(&volume["spec"], &Path::new("spec"), warnings);
    if ReclaimPolicy::Recycle.is(meta::str_at(volume, &["spec", "persistentVolumeReclaimPolicy"])) {
        warnings.add(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended \
             approach is to use dynamic provisioning.",
        );
    }
}

fn service(service: &Value, warnings: &mut Warnings) {
    let spec = &service["spec"];
    for (range, path) in items(service, &Path::root(), "spec.loadBalancerSourceRanges") {
        ambiguous_cidr(range, &path, warnings);
    }

    let is_headless = spec["clusterIP"] == "None";
    let is_name = spec["type"] == "ExternalName";
    let has = |field: &str| !spec[field].is_null();
    for (applies, warning) in [
        (is_headless && has("loadBalancerIP"), "spec.loadBalancerIP is ignored for headless services"),
        (is_headless && has("externalIPs"), "spec.externalIPs is ignored for headless services"),
        (is_headless && spec["sessionAffinity"] == "ClientIP", "spec.SessionAffinity is ignored for headless services"),
        (is_name && has("externalIPs"), "spec.externalIPs is ignored when spec.type is \"ExternalName\""),
        (!is_name && has("externalName"), "spec.externalName is ignored when spec.type is not \"ExternalName\""),
    ] {
        if applies {
            warnings.add(warning);
        }
    }
}

fn network_policy(policy: &Value, warnings: &mut Warnings) {
    for (rules, peers) in [("spec.ingress", "from"), ("spec.egress", "to")] {
        for (peer, path) in items(policy, &Path::root(), rules).flat_map(|(rule, path)| items(rule, &path, peers)) {
            ambiguous_cidr(&peer["ipBlock"]["cidr"], &path.child("ipBlock.cidr"), warnings);
            for (range, path) in items(peer, &path, "ipBlock.except") {
                ambiguous_cidr(range, &path, warnings);
            }
        }
    }
}

fn ambiguous_cidr(range: &Value, path: &Path, warnings: &mut Warnings) {
    let Some(net) = range.as_str().and_then(|text| text.parse::<IpNet>().ok()).filter(|net| *net != net.trunc()) else {
        return;
    };

    let subnet = net.trunc();
    let address = IpNet::from(net.addr());
    warnings.at(
        path,
        format_args!("CIDR value {range} is ambiguous in this context (should be \"{subnet}\" or \"{address}\"?)"),
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_is_warned_of_repeated_variables_and_ports_when_its_spec_changes() {
        let container =
            json!({"env": [{"name": "A"}, {"name": "A"}], "ports": [{"containerPort": 81}, {"containerPort": 81}]});
        let deployment = json!({"kind": "Deployment", "metadata": {"name": "d"},
            "spec": {"template": {"spec": {"containers": [container]}}}});
        let path = "spec.template.spec.containers[0]";
        assert_eq!(
            of_object(&deployment, None),
            [
                format!("{path}.env[1]: hides previous definition of \"A\", which may be dropped when using apply"),
                format!("{path}.ports[1]: duplicate port definition with {path}.ports[0]"),
            ]
        );
        assert_eq!(of_object(&deployment, Some(&deployment)), [""; 0]);
    }

    #[test]
    fn a_quota_above_its_limit_and_a_huge_indexed_job_are_warned_of() {
        let quota = json!({"kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": {"cpu": "4", "limits.cpu": "2"}}});
        assert_eq!(of_object(&quota, None), ["ResourceQuota cpu (4) should be less than limits.cpu (2)"]);

        let job = json!({"kind": "Job", "metadata": {"name": "j"},
            "spec": {"completionMode": "Indexed", "completions": 100_001, "parallelism": 10_001}});
        assert!(of_object(&job, None)[0].starts_with("spec: In Indexed Jobs"));
    }

    #[test]
    fn an_owner_is_kept_once() {
        let mut object = json!({"metadata": {"ownerReferences": [{"uid": "a"}, {"uid": "b"}, {"uid": "a"}]}});
        assert!(remove_duplicate_owners(&mut object).unwrap().ends_with("observed: a"));
        assert_eq!(object["metadata"]["ownerReferences"], json!([{"uid": "a"}, {"uid": "b"}]));
    }
}
