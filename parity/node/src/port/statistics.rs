//! The metrics and the summary: each series of one pod and of the machine with its labels, and the pod's values.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::{
    api::{Api, items, text},
    node::Node,
    snapshot::Snapshot,
};

/// Labels whose values differ between any two pods.
const UNIQUE_LABELS: [&str; 6] = ["id", "name", "persistentvolumeclaim", "pod", "pod_uid", "uid"];
/// Parts of the names of values that depend on timing, or on what else the machine does. Only their presence counts.
const UNSTEADY: [&str; 13] = [
    "cfs_",
    "pagefaults",
    "failures",
    "fs_reads",
    "fs_writes",
    "network",
    "nanocores",
    "pressure",
    "psi",
    "prober",
    "active_file",
    "cpu_system",
    "inodesused",
];
/// cAdvisor reports the interfaces of process 1 as the node's, and those are the machine's here.
const INTERFACE: &str = "eth0";
const SLACK_BYTES: f64 = 4e6;
const SLACK_SECONDS: f64 = 0.5;

#[derive(Debug, PartialEq)]
struct Sample<'a> {
    name: &'a str,
    /// Without the empty ones, as Prometheus stores it.
    labels: BTreeMap<&'a str, &'a str>,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (name, rest) = line.split_at(line.find(['{', ' '])?);
        let (labels, rest) =
            rest.trim_start_matches('{').rsplit_once("\"}").unwrap_or(("", rest.trim_start_matches("{}")));
        let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
        let labels = labels.filter(|(_, value)| !value.is_empty()).collect();
        Some(Self { name, labels, value: rest.split_whitespace().next()?.parse().ok()? })
    }

    fn path(&self, endpoint: &str) -> String {
        let label = |(name, value): (&&str, &&str)| {
            if UNIQUE_LABELS.contains(name) { (*name).to_owned() } else { format!("{name}={value}") }
        };
        format!("{endpoint}.{}[{}]", self.name, self.labels.iter().map(label).collect::<Vec<_>>().join(","))
    }
}

pub(super) async fn observe(api: &Api, node: &Node, stem: &str) -> Result<Snapshot> {
    let get = async |path: &str| api.of_kubelet(&node.host.name, path).await;
    let pod = node.name_for(stem);
    let mut snapshot = Snapshot::default();

    for endpoint in ["metrics/cadvisor", "metrics/resource", "metrics/probes"] {
        for sample in get(endpoint).await?.lines().filter_map(Sample::parse) {
            if sample.labels.get("interface").is_some_and(|name| *name != INTERFACE) {
                continue;
            }
            match (sample.labels.get("pod"), sample.labels.get("id")) {
                (Some(name), _) if *name == pod => add_value(&mut snapshot, sample.path(endpoint), sample.value),
                (None, None | Some(&"/")) => snapshot.add(sample.path(endpoint), "present"),
                _ => {}
            }
        }
    }
    add_label_names(&mut snapshot, &get("metrics").await?);

    let summary: Value = serde_json::from_str(&get("stats/summary").await?)?;
    let of_pod = items(&summary["pods"]).iter().find(|each| each["podRef"]["name"] == pod);
    add_summary(&mut snapshot, "summary.pod".into(), of_pod.context("the summary lacks the pod")?);
    add_summary(&mut snapshot, "summary.node".into(), &summary["node"]);
    Ok(snapshot)
}

/// The exact figures of all claims.
pub(crate) async fn of_claims(api: &Api, node: &Node) -> Result<Snapshot> {
    let mut snapshot = Snapshot::default();
    for sample in api.of_kubelet(&node.host.name, "metrics").await?.lines().filter_map(Sample::parse) {
        if sample.name.starts_with("kubelet_volume_stats_") {
            snapshot.add(sample.path("claims"), &sample.value.to_string());
        }
    }
    Ok(snapshot)
}

/// An agent's own metrics count what it does, so their values and the values of their labels differ.
fn add_label_names(snapshot: &mut Snapshot, text: &str) {
    let mut names = BTreeMap::<&str, BTreeSet<&str>>::new();
    for sample in text.lines().filter_map(Sample::parse) {
        names.entry(sample.name).or_default().extend(sample.labels.keys());
    }
    for (name, labels) in names {
        snapshot.add(format!("metrics.{name}"), &format!("{{{}}}", Vec::from_iter(labels).join(",")));
    }
}

fn add_summary(snapshot: &mut Snapshot, path: String, value: &Value) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, field) in fields {
                add_summary(snapshot, format!("{path}.{name}"), field);
            }
        }
        Value::Array(entries) => {
            for entry in entries.iter().filter(|entry| !path.ends_with(".interfaces") || entry["name"] == INTERFACE) {
                add_summary(snapshot, format!("{path}[{}]", text(&entry["name"])), entry);
            }
        }
        Value::Number(number) if path.starts_with("summary.pod") => {
            add_value(snapshot, path, number.as_f64().unwrap_or_default())
        }
        _ => snapshot.add(path, "present"),
    }
}

fn add_value(snapshot: &mut Snapshot, path: String, value: f64) {
    let name = path.to_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));

    if has(&UNSTEADY) {
        snapshot.add(path, "present");
    } else if has(&["_spec_"]) {
        snapshot.add(path, &value.to_string());
    } else if has(&["bytes", "memory"]) {
        snapshot.add_measured(path, value, SLACK_BYTES);
    } else {
        snapshot.add_measured(path, value, if has(&["nanoseconds"]) { SLACK_SECONDS * 1e9 } else { SLACK_SECONDS });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_named_by_its_labels_that_are_not_empty() {
        let sample = Sample::parse(r#"a{container="",cpu="total",id="/x",pod=""} 1.5e+01 99"#).unwrap();
        assert_eq!((sample.path("m").as_str(), sample.value), ("m.a[cpu=total,id]", 15.0));

        assert_eq!(Sample::parse("b{} 2").unwrap().path("m"), "m.b[]");
        assert_eq!(Sample::parse("# TYPE b gauge"), None);
    }
}
