//! Warnings about a pod's spec (kubernetes `pkg/api/pod/warnings.go`).

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use xebec_api::field::Path;
use xebec_api::{meta, name_rules};

use super::{Warnings, fractional_bytes, fractional_storage, items};

/// Volume plugins that upstream has removed: the field, its name in the warning, and the releases.
const REMOVED_PLUGINS: [(&str, &str, &str, &str); 8] = [
    ("photonPersistentDisk", "photonPersistentDisk", "1.11", "1.16"),
    ("scaleIO", "scaleIO", "1.16", "1.22"),
    ("flocker", "flocker", "1.22", "1.25"),
    ("storageos", "storageOS", "1.22", "1.25"),
    ("quobyte", "quobyte", "1.22", "1.25"),
    ("glusterfs", "glusterfs", "1.25", "1.26"),
    ("cephfs", "cephfs", "1.28", "1.31"),
    ("rbd", "rbd", "1.28", "1.31"),
];
/// Deprecated node labels, with what is said of them.
const DEPRECATED_LABELS: [(&str, &str); 6] = [
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    ("beta.kubernetes.io/instance-type", "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    ("failure-domain.beta.kubernetes.io/zone", "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];
const NULL_SELECTOR: &str = "a null labelSelector results in matching no pod";

pub(super) fn check(template: &Value, path: &Path, warnings: &mut Warnings) {
    let spec = &template["spec"];
    let path = path.child("spec");
    placement(spec, &path, warnings);

    for (volume, path) in items(spec, &path, "volumes") {
        removed_plugins(volume, &path, warnings);
        if !volume["gitRepo"].is_null() {
            warnings.at(&path.child("gitRepo"), "deprecated in v1.11, and disabled by default in v1.33+");
        }
        let claim = &volume["ephemeral"]["volumeClaimTemplate"]["spec"];
        fractional_storage(claim, &path.child("ephemeral.volumeClaimTemplate.spec"), warnings);
        overlapping_paths(volume, warnings);
    }

    for (list, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = HashSet::new();
        for (item, path) in items(spec, &path, list) {
            match meta::str_at(item, &[key]) {
                "" => warnings.at(&path.child(key), format_args!("invalid empty {key} \"\"")),
                value if !seen.insert(value) => {
                    warnings.at(&path.child(key), format_args!("duplicate {key} {value:?}"))
                }
                _ => {}
            }
        }
    }

    containers(spec, &path, warnings);
    if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
        let path = path.child("terminationGracePeriodSeconds");
        warnings.at(&path, "must be >= 0; negative values are invalid and will be treated as 1");
    }
}

pub(super) fn removed_plugins(source: &Value, path: &Path, warnings: &mut Warnings) {
    for (_, name, deprecated, removed) in REMOVED_PLUGINS.iter().filter(|(field, ..)| !source[field].is_null()) {
        warnings.at(&path.child(name), format_args!("deprecated in v{deprecated}, non-functional in v{removed}+"));
    }
}

fn placement(spec: &Value, path: &Path, warnings: &mut Warnings) {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

    for (label, advice) in DEPRECATED_LABELS.iter().filter(|(label, _)| !spec["nodeSelector"][label].is_null()) {
        warnings.at(&path.child("nodeSelector").key(label), advice);
    }

    let below = |list: String, field: &'static str| {
        items(spec, path, &list).map(move |(item, path)| (&item[field], path.child(field)))
    };
    let required = items(spec, path, &format!("affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms"));
    let terms = required.chain(below(format!("affinity.nodeAffinity.{PREFERRED}"), "preference"));
    for (requirement, path) in terms.flat_map(|(term, path)| items(term, &path, "matchExpressions")) {
        if let Some((label, advice)) = DEPRECATED_LABELS.iter().find(|(label, _)| requirement["key"] == *label) {
            warnings.at(&path.child("key"), format_args!("{label} is {advice}"));
        }
        for (value, path) in items(requirement, &path, "values") {
            let value = value.as_str().unwrap_or("");
            for why in name_rules::label_value(value) {
                warnings.at(&path, format_args!("{value} is invalid, {why}"));
            }
        }
    }

    let terms = ["podAffinity", "podAntiAffinity"].into_iter().flat_map(|kind| {
        items(spec, path, &format!("affinity.{kind}.{REQUIRED}"))
            .chain(below(format!("affinity.{kind}.{PREFERRED}"), "podAffinityTerm"))
    });
    for (_, path) in
        terms.chain(items(spec, path, "topologySpreadConstraints")).filter(|(term, _)| term["labelSelector"].is_null())
    {
        warnings.at(&path.child("labelSelector"), NULL_SELECTOR);
    }
}

/// A file of a volume that is, or lies below, another one.
fn overlapping_paths(volume: &Value, warnings: &mut Warnings) {
    const SOURCES: [(&str, &str); 3] =
        [("configMap", "ConfigMap"), ("secret", "Secret"), ("downwardAPI", "DownwardAPI")];
    fn files(holder: &Value) -> impl Iterator<Item = (&str, String)> {
        let listed = SOURCES.into_iter().flat_map(move |(field, noun)| {
            let source = &holder[field];
            let name = source.get("name").or(source.get("secretName"));
            let origin = name.map_or_else(|| noun.to_owned(), |name| format!("{noun} {name}"));
            meta::list_at(source, &["items"]).iter().map(move |item| (meta::str_at(item, &["path"]), origin.clone()))
        });
        listed
            .chain(holder["serviceAccountToken"]["path"].as_str().map(|path| (path, "ServiceAccountToken".to_owned())))
    }

    let name = &volume["name"];
    let projections = meta::list_at(volume, &["projected", "sources"]);
    if projections.iter().any(|source| source.as_object().is_none_or(serde_json::Map::is_empty)) {
        warnings.add(format_args!("volume {name} (Projected) has no sources provided"));
    }

    // In this order a file comes right before what lies below it.
    let mut all: Vec<_> = files(volume).chain(projections.iter().flat_map(files)).collect();
    all.sort_by(|(a, _), (b, _)| a.split('/').cmp(b.split('/')));
    for ((outer, outer_origin), (inner, origin)) in all.iter().zip(all.iter().skip(1)) {
        if !inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            continue;
        }
        if projections.is_empty() {
            warnings.add(format_args!("volume {name} ({origin}): overlapping paths: {outer:?} with {inner:?}"));
        } else {
            warnings.add(format_args!(
                "volume {name} (Projected): overlapping paths: {outer:?} ({outer_origin}) with {inner:?} ({origin})"
            ));
        }
    }
}

fn containers(spec: &Value, path: &Path, warnings: &mut Warnings) {
    let mut ports: HashMap<[&Value; 4], Path> = HashMap::new();
    for (container, path) in items(spec, path, "initContainers").chain(items(spec, path, "containers")) {
        fractional_bytes(container, &path, &["memory", "ephemeral-storage"], warnings);

        let mut names = HashSet::new();
        for (variable, path) in items(container, &path, "env") {
            let name = meta::str_at(variable, &["name"]);
            // `PATH=$(PATH):/more` builds on the earlier definition.
            if !names.insert(name) && !meta::str_at(variable, &["value"]).contains(&format!("$({name})")) {
                warnings.at(
                    &path,
                    format_args!("hides previous definition of {name:?}, which may be dropped when using apply"),
                );
            }
        }

        for (port, path) in items(container, &path, "ports") {
            if let (Some(ip), None) = (port["hostIP"].as_str(), port.get("hostPort")) {
                let name = meta::str_at(port, &["name"]);
                let number = &port["containerPort"];
                let protocol = meta::str_at(port, &["protocol"]);
                let shown =
                    format!("{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}}}");
                warnings.at(&path, format_args!("hostIP set without hostPort: {shown}"));
            }

            let identity = ["containerPort", "protocol", "hostIP", "hostPort"].map(|field| &port[field]);
            if let Some(earlier) = ports.insert(identity, path.clone()) {
                warnings.at(&path, format_args!("duplicate port definition with {earlier}"));
            }
        }
    }
}
