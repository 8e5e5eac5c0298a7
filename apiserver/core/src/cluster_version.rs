//! What stands in the way of another Kubernetes version, and what it would change (docs/kubernetes-versions.md).
//!
//! Each finding is a sentence for the operator.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use xebec_api::resource::releases::all_resources;
use xebec_api::{Feature, Features, NEWEST_RELEASE_ANNOTATION, Release, meta, pod_resources};

use crate::admission::newly_violated;
use crate::default_changes::default_changes;
use crate::registry::ResourceDescriptor;
use crate::registry::write::WriteRules;
use crate::registry::{LaterDefault, strategy_of};
use crate::validate;
use crate::warnings::pod_template;

/// What the agents of Xebec 0.3 and older report. They reject pods that use the volumes of later releases.
const OLD_AGENT_VERSION: &str = "v1.35.0";
/// Minor versions by which a kubelet may be older than the API server (upstream's version skew policy).
const KUBELET_SKEW_MAX: u32 = 3;
/// Findings about one object; the rest are counted.
const FINDINGS_MAX: usize = 10;
/// Followed by a DeviceClass's name, it is an extended resource.
const DEVICE_CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// A running API server, as its lease describes it.
#[derive(Clone, Debug, Default)]
pub struct Master {
    /// Its advertised address.
    pub address: String,
    /// The newest release that it can serve; `None` for a binary that knows only [`Release::UNRECORDED`].
    pub newest: Option<String>,
    /// Its `--emulated-version`.
    pub emulated: Option<String>,
}

/// `Y` of `1.Y` or `v1.Y.Z`. A later binary names releases that this one does not know.
fn minor_of(version: &str) -> Option<u32> {
    version.split('.').nth(1)?.parse().ok()
}

/// Why a master would not serve `target`.
pub fn master_blocker(master: &Master, target: Release) -> Option<String> {
    let Master { address, newest, emulated } = master;
    let newest = newest.as_deref().and_then(minor_of).or(minor_of(Release::UNRECORDED)).unwrap_or_default();

    match emulated {
        Some(version) if *version != target.to_string() => {
            Some(format!("the master at {address} has --emulated-version={version}; remove that flag"))
        }
        _ if newest < target.minor() => {
            Some(format!("the master at {address} serves at most Kubernetes 1.{newest}; upgrade its package"))
        }
        _ => None,
    }
}

/// Why a node would not work with `target`.
pub fn node_blocker(node: &Value, target: Release) -> Option<String> {
    let name = meta::name(node);
    let version = meta::str_at(node, &["status", "nodeInfo", "kubeletVersion"]);

    let agent = meta::annotation(node, NEWEST_RELEASE_ANNOTATION).or((version == OLD_AGENT_VERSION).then_some(version));
    if let Some(newest) = agent.and_then(minor_of) {
        let remedy = "upgrade its package, and restart its agent";
        return (newest < target.minor())
            .then(|| format!("node {name} supports at most Kubernetes 1.{newest}; {remedy}"));
    }

    // Another kubelet. A Node without a version has none yet.
    let minor = minor_of(version)?;
    let is_supported = (target.minor() - KUBELET_SKEW_MAX..=target.minor()).contains(&minor);
    (!is_supported).then(|| format!("node {name} has kubelet {version}, which Kubernetes {target} does not support"))
}

/// The document from which the other components learn the version and the gates in force (ADR 186).
pub fn published_features(features: Features) -> Value {
    let state = |gate: &str| match features.state(gate) {
        Feature::On => Some(true),
        Feature::Off | Feature::Missing => Some(false),
        // Each component's own flags decide, or nothing does.
        Feature::Optional | Feature::Internal => None,
    };
    let gates: Map<_, _> =
        Features::gates().filter_map(|gate| Some((gate.to_owned(), Value::Bool(state(gate)?)))).collect();
    json!({"version": features.release.to_string(), "gates": gates})
}

/// The API versions, defaults and features that differ between two releases.
pub fn feature_changes(from: Features, to: Features) -> Vec<String> {
    let mut changes = Vec::new();
    for (resource, lifecycle) in all_resources() {
        let name = format!("{} {}", resource.group_version(), resource.plural);
        match (lifecycle.since <= from.release, lifecycle.since <= to.release) {
            (false, true) => changes.push(format!("{name} is served")),
            (true, false) => {
                changes.push(format!("{name} is no longer served; its objects stay in {}", resource.storage_version))
            }
            _ => {}
        }

        if let Some(LaterDefault { since_minor, description, .. }) = strategy_of(&resource.gvk()).later_default {
            match (since_minor <= from.release.minor(), since_minor <= to.release.minor()) {
                (false, true) => changes.push(format!("{name} get the default {description}")),
                (true, false) => changes.push(format!("{name} no longer get the default {description}")),
                _ => {}
            }
        }
    }

    let mut missing = Vec::new();
    for gate in Features::gates() {
        match (from.state(gate), to.state(gate)) {
            (Feature::Off, Feature::On) => changes.push(format!("{gate} turns on")),
            (Feature::On, Feature::Off) => changes.push(format!("{gate} turns off")),
            (Feature::Off, Feature::Missing) => missing.push(gate),
            _ => {}
        }
    }

    if !missing.is_empty() {
        let names = missing.join(", ");
        changes.push(format!("Kubernetes turns these on, but Xebec lacks them: {names}"));
    }
    changes
}

/// What `to` would make of a stored object, unlike `from`.
pub fn rehearse_object(descriptor: &ResourceDescriptor, object: &Value, from: Features, to: Features) -> Vec<String> {
    let errors = |features| WriteRules::new(descriptor, features).errors_of_new(object);

    let invalid = validate::ratchet(errors(to), || errors(from)).into_iter();
    let mut findings: Vec<_> = invalid.map(|error| format!("could not be created again: {error}")).collect();

    if let Some(ty) = descriptor.built_in_type() {
        let lost = validate::lost_fields(from, to, ty, object).into_iter();
        findings.extend(lost.map(|path| format!("uses {}, which new objects would lose", path.as_str())));
        findings.extend(default_changes(descriptor, object, from, to));

        let violated = pod_template(object).and_then(|(pod, _)| newly_violated(pod, from.release, to.release));
        findings.extend(violated.map(|violated| format!("would violate {violated}")));
        findings.extend(deprecated_writers(descriptor, object, to.release));
        findings.extend(device_findings(&descriptor.gvk.kind, object, from, to));
    }

    if findings.len() > FINDINGS_MAX {
        let rest = findings.split_off(FINDINGS_MAX);
        findings.push(format!("has {} more findings", rest.len()));
    }

    let name = match meta::namespace(object) {
        "" => meta::name(object).to_owned(),
        namespace => format!("{namespace}/{}", meta::name(object)),
    };
    findings.iter().map(|finding| format!("{} {name} {finding}", descriptor.gvk.kind)).collect()
}

/// What is valid in both releases, and yet affects workloads once a gate turns on or off.
fn device_findings(kind: &str, object: &Value, from: Features, to: Features) -> Vec<String> {
    let turns_on = |gate| !from.is_on(gate) && to.is_on(gate);
    let turns_off = |gate| from.is_on(gate) && !to.is_on(gate);

    match kind {
        "DeviceTaintRule" if turns_on("DRADeviceTaintRules") => {
            match meta::str_at(object, &["spec", "taint", "effect"]) {
                "NoExecute" => vec!["would take effect, and evict the pods that use its devices".to_owned()],
                "NoSchedule" => vec!["would take effect, and keep new claims from its devices".to_owned()],
                _ => Vec::new(),
            }
        }
        "DeviceTaintRule" if turns_off("DRADeviceTaintRules") && object["spec"]["taint"]["effect"] != "None" => {
            vec!["would lose its effect, and its devices could be allocated".to_owned()]
        }
        "ResourceClaim" if turns_on("DRAResourceClaimGranularStatusAuthorization") => {
            let devices = meta::list_at(object, &["status", "devices"]);
            let drivers: BTreeSet<_> = devices.iter().map(|device| meta::str_at(device, &["driver"])).collect();
            let finding = |driver| format!("has a status from {driver}, which would need resourceclaims/driver");
            drivers.into_iter().map(finding).collect()
        }
        _ if turns_off("DRAExtendedResource") && uses_device_class_as_resource(object) => {
            vec!["gets an extended resource from a DeviceClass, which new pods could not".to_owned()]
        }
        _ => Vec::new(),
    }
}

fn uses_device_class_as_resource(object: &Value) -> bool {
    let Some((pod, _)) = pod_template(object) else { return false };
    let limits = pod_resources::of_pod(pod, "limits");
    pod["status"]["extendedResourceClaimStatus"].is_object()
        || limits.keys().any(|name| name.starts_with(DEVICE_CLASS_PREFIX))
}

fn deprecated_writers(descriptor: &ResourceDescriptor, object: &Value, release: Release) -> Vec<String> {
    let mut findings = Vec::new();
    for entry in meta::list_at(object, &["metadata", "managedFields"]) {
        let api_version = meta::api_version(entry);
        let is_deprecated = all_resources().iter().any(|(resource, lifecycle)| {
            lifecycle.deprecated.is_some_and(|since| since <= release)
                && resource.kind == descriptor.gvk.kind
                && resource.group_version().to_string() == api_version
        });
        if is_deprecated {
            let manager = meta::str_at(entry, &["manager"]);
            findings.push(format!("was written by {manager:?} in the deprecated {api_version}"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(version: &str, newest: Option<&str>) -> Value {
        let mut node = json!({"metadata": {"name": "n"}, "status": {"nodeInfo": {"kubeletVersion": version}}});
        if let Some(newest) = newest {
            meta::set_annotation(&mut node, NEWEST_RELEASE_ANNOTATION, newest);
        }
        node
    }

    #[test]
    fn an_old_agent_blocks_raising_and_a_newer_stock_kubelet_blocks_lowering() {
        for (node, target, blocks) in [
            (node("v1.35.0", None), Release::NEWEST, true),
            (node("v1.35.0", None), Release::OLDEST, false),
            (node("v1.35.0", Some("1.36")), Release::NEWEST, true),
            (node("v1.35.0", Some("1.99")), Release::NEWEST, false),
            (node("v1.37.0", Some("1.37")), Release::OLDEST, false),
            (node("v1.34.3", None), Release::NEWEST, false),
            (node("v1.33.1", None), Release::NEWEST, true),
            (node("v1.37.3", None), Release::OLDEST, true),
            (node("", None), Release::NEWEST, false),
        ] {
            assert_eq!(node_blocker(&node, target).is_some(), blocks, "{node} {target}");
        }
    }

    #[test]
    fn an_old_master_and_one_with_a_fixed_version_block() {
        let old = Master::default();
        let new = Master { newest: Some("1.37".into()), ..Master::default() };
        let fixed = Master { emulated: Some("1.37".into()), ..new.clone() };
        let blocks = |master| [Release::OLDEST, Release::NEWEST].map(|target| master_blocker(master, target).is_some());

        assert_eq!([&old, &new, &fixed].map(blocks), [[false, true], [false, false], [true, false]]);
    }

    #[test]
    fn raising_names_the_taint_rules_that_begin_to_evict_and_the_drivers_that_need_a_permission() {
        let (oldest, newest) = (Features::of(Release::OLDEST), Features::of(Release::NEWEST));
        let rule = |effect: &str| json!({"spec": {"taint": {"effect": effect}}});
        let claim = json!({"status": {"devices": [{"driver": "gpu.example.com"}, {"driver": "gpu.example.com"}]}});

        assert!(device_findings("DeviceTaintRule", &rule("NoExecute"), oldest, newest)[0].contains("evict"));
        assert!(device_findings("DeviceTaintRule", &rule("None"), oldest, newest).is_empty());
        assert_eq!(
            device_findings("ResourceClaim", &claim, oldest, newest),
            ["has a status from gpu.example.com, which would need resourceclaims/driver"]
        );
    }

    #[test]
    fn lowering_names_taint_rules_and_the_users_of_a_device_class_as_a_resource() {
        let findings = |object: Value| {
            device_findings(meta::kind(&object), &object, Features::of(Release::NEWEST), Features::of(Release::OLDEST))
                .len()
        };
        let spec = |resource: &str| json!({"containers": [{"resources": {"limits": {resource: "1"}}}]});
        let template = json!({"spec": spec("deviceclass.resource.kubernetes.io/gpu")});
        let status = json!({"extendedResourceClaimStatus": {}});

        assert_eq!(findings(json!({"kind": "DeviceTaintRule", "spec": {"taint": {"effect": "NoSchedule"}}})), 1);
        assert_eq!(findings(json!({"kind": "Deployment", "spec": {"template": template}})), 1);
        assert_eq!(findings(json!({"kind": "Pod", "spec": spec("example.com/gpu"), "status": status})), 1);
        assert_eq!(findings(json!({"kind": "Pod", "spec": spec("example.com/gpu")})), 0);
    }

    #[test]
    fn changes_name_apis_and_features_in_both_directions() {
        let (oldest, newest) = (Features::of(Release::OLDEST), Features::of(Release::NEWEST));

        let raising = feature_changes(oldest, newest);
        assert!(raising.contains(&"certificates.k8s.io/v1 clustertrustbundles is served".to_owned()));
        assert!(raising.iter().any(|change| change.starts_with("apps/v1 statefulsets get the default spec.")));
        assert!(raising.last().unwrap().contains("SELinuxMount"));
        assert!(feature_changes(newest, oldest).contains(&"HPAScaleToZero turns off".to_owned()));
        assert!(feature_changes(newest, newest).is_empty());
    }
}
