//! Walks every field of PodSpec, its containers included. Each must make admission reject the pod by its name, be read by
//! the agent's source, or be listed here as another component's.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

use std::{collections::BTreeSet, fs, path::Path};

use serde_json::{Value, json};
use xebec_api::schema::{Type, built_in_schema};
use xebec_node_core::security::HostSecurity;

/// Fields that the scheduler, the API server or a controller acts on; those that only select a way to the same result
/// (`seLinuxChangePolicy`); and those for Windows.
const NOT_THE_NODES: &str = "affinity automountServiceAccountToken nodeName nodeSelector preemptionPolicy schedulerName \
    schedulingGates serviceAccount topologySpreadConstraints volumeClaimTemplate workloadRef apiVersion tolerations \
    seLinuxChangePolicy windowsOptions";

/// The agent's source without comments and tests.
fn source(dir: &Path) -> String {
    let read = |path: &Path| match path.to_str().unwrap() {
        _ if path.is_dir() => source(path),
        name if name.ends_with("tests.rs") => String::new(),
        _ => {
            let text = fs::read_to_string(path).unwrap();
            let lines = text.lines().take_while(|line| *line != "#[cfg(test)]");
            lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
        }
    };
    fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

fn normalized(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

/// Whether a pod that sets the field at `path` is rejected with its name. The flag of a step tells a list.
fn is_rejected(path: &[(&str, bool)], sample: Value) -> bool {
    let nest = |value: Value, (name, is_list): &(&str, bool)| {
        let mut object = json!({"name": "a"});
        object[*name] = if *is_list { json!([value]) } else { value };
        object
    };
    let Ok(pod) = serde_json::from_value(json!({"spec": path.iter().rev().fold(sample, nest)})) else { return false };
    let host = HostSecurity::default();
    let ephemeral = xebec_node_core::pod::ephemeral_containers(&pod);
    let verdict =
        host.admit(&pod).and_then(|()| ephemeral.iter().try_for_each(|each| host.admit_container(&pod, each)));
    verdict.is_err_and(|rejection| {
        rejection.reason == "UnsupportedField" && rejection.message.contains(path[path.len() - 1].0)
    })
}

fn walk(type_: &Type, path: &[(&'static str, bool)], read: &BTreeSet<String>, ignored: &mut Vec<String>) {
    for field in type_.json_fields() {
        let path = [path, &[(field.name, field.is_list())]].concat();
        let inner = field.element_type().filter(|inner| inner.special.is_none());
        let sample = if inner.is_some() { json!({}) } else { json!("a") };
        if NOT_THE_NODES.split_whitespace().any(|name| name == field.name) || is_rejected(&path, sample) {
            continue;
        }
        if !read.contains(&normalized(field.name)) {
            ignored.push(path.iter().map(|(name, _)| *name).collect::<Vec<_>>().join("."));
        } else if let Some(inner) = inner {
            walk(inner, &path, read, ignored);
        }
    }
}

#[test]
fn every_field_is_acted_on_or_rejected_by_name() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = source(&root.join("src")) + &source(&root.join("../runtime/src"));
    // Field accesses and struct patterns: identifiers after a dot, or within one line's braces.
    let code = text.split('"').step_by(2).collect::<String>();
    let pieces = text.split('.').skip(1).chain(code.split(['{', ',']).map(str::trim_start));
    let read = pieces
        .filter_map(|piece| piece.split(|c: char| !c.is_alphanumeric() && c != '_').next())
        .map(normalized)
        .collect();
    let spec = built_in_schema().types().iter().find(|type_| type_.name.ends_with(".PodSpec")).unwrap();
    let mut ignored = Vec::new();
    walk(spec, &[], &read, &mut ignored);
    assert_eq!(ignored, Vec::<String>::new());
}
