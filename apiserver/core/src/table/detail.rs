//! Computed cells: addresses, ports, ages of events, states of jobs and claims.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_api::{meta, time};

use super::cells::{NONE, UNSET, number, or_none, or_unset, plain, strings, text};
use crate::age::{human_duration, since};
use crate::storage_class::storage_class_of;

/// Most addresses, ports or hosts shown in one cell.
const ITEMS_SHOWN: usize = 3;
/// Most metrics shown of an autoscaler.
const METRICS_SHOWN: usize = 2;

pub(super) fn external_ip(service: &Value) -> Value {
    let spec = &service["spec"];
    let external = strings(&spec["externalIPs"]);
    match meta::str_at(spec, &["type"]) {
        "LoadBalancer" => {
            let all = [load_balancer_addresses(service), external].concat();
            json!(if all.is_empty() { "<pending>".to_owned() } else { all.join(",") })
        }
        "ExternalName" => text(spec, &["externalName"]),
        _ => or_none(&external.join(",")),
    }
}

/// The addresses of a Service's or an Ingress's load balancer, sorted.
fn load_balancer_addresses(o: &Value) -> Vec<&str> {
    let points = meta::list_at(o, &["status", "loadBalancer", "ingress"]).iter();
    let addresses = points.filter_map(|point| point["ip"].as_str().or(point["hostname"].as_str()));
    addresses.collect::<BTreeSet<_>>().into_iter().collect()
}

pub(super) fn service_ports(spec: &Value) -> Value {
    let ports = meta::list_at(spec, &["ports"]).iter().map(|port| {
        let number = number(port, &["port"]);
        let protocol = meta::str_at(port, &["protocol"]);
        match meta::i64_at(port, &["nodePort"]).unwrap_or(0) {
            0 => format!("{number}/{protocol}"),
            node_port => format!("{number}:{node_port}/{protocol}"),
        }
    });
    or_none(&ports.collect::<Vec<_>>().join(","))
}

pub(super) fn node(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let ready = meta::list_at(o, &["status", "conditions"])
        .iter()
        .find(|c| NodeConditionType::Ready.is(meta::str_at(c, &["type"])));
    let mut status = match ready.map(|c| meta::str_at(c, &["status"])) {
        Some("True") => "Ready".to_owned(),
        Some(_) => "NotReady".to_owned(),
        None => "Unknown".to_owned(),
    };
    if meta::bool_at(o, &["spec", "unschedulable"]) {
        status.push_str(",SchedulingDisabled");
    }

    let mut roles: Vec<&str> = meta::labels(o)
        .into_iter()
        .flatten()
        .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role).filter(|r| !r.is_empty()),
            None if key == "kubernetes.io/role" => value.as_str().filter(|r| !r.is_empty()),
            None => None,
        })
        .collect();
    roles.sort_unstable();
    roles.dedup();

    let address = |kind: &str| {
        let found = meta::list_at(o, &["status", "addresses"]).iter().find(|a| meta::str_at(a, &["type"]) == kind);
        or_none(found.map_or("", |a| meta::str_at(a, &["address"])))
    };
    let info = |key: &str| match meta::str_at(o, &["status", "nodeInfo", key]) {
        "" => json!("<unknown>"),
        text => json!(text),
    };

    vec![
        name,
        json!(status),
        or_none(&roles.join(",")),
        age,
        text(o, &["status", "nodeInfo", "kubeletVersion"]),
        address("InternalIP"),
        address("ExternalIP"),
        info("osImage"),
        info("kernelVersion"),
        info("containerRuntimeVersion"),
    ]
}

/// The cells of an Event of the core group.
pub(super) fn event(o: &Value, name: Value, now: Timestamp) -> Vec<Value> {
    let first_of = |paths: &[&[&str]]| paths.iter().map(|path| meta::str_at(o, path)).find(|text| !text.is_empty());
    let first = first_of(&[&["firstTimestamp"], &["eventTime"]]);
    let (last, count) = match o.get("series") {
        Some(series) => (series["lastObservedTime"].as_str(), series["count"].as_i64().unwrap_or(0)),
        None => (first_of(&[&["lastTimestamp"]]).or(first), o["count"].as_i64().unwrap_or(1)),
    };

    let object = &o["involvedObject"];
    let target = match meta::str_at(object, &["name"]) {
        "" => meta::kind(object).to_lowercase(),
        name => format!("{}/{name}", meta::kind(object).to_lowercase()),
    };

    let component = first_of(&[&["source", "component"], &["reportingComponent"]]).unwrap_or("");
    let host = first_of(&[&["source", "host"], &["reportingInstance"]]);

    vec![
        json!(since(last, now)),
        text(o, &["type"]),
        text(o, &["reason"]),
        json!(target),
        text(object, &["fieldPath"]),
        json!(host.map_or_else(|| component.to_owned(), |host| format!("{component}, {host}"))),
        json!(meta::str_at(o, &["message"]).trim()),
        json!(since(first, now)),
        json!(count),
        name,
    ]
}

pub(super) fn endpoints(o: &Value) -> Value {
    let subsets = meta::list_at(o, &["subsets"]);
    let mut shown: Vec<String> = Vec::new();
    let mut count = 0;
    for subset in subsets {
        let addresses = meta::list_at(subset, &["addresses"]);
        let ports = meta::list_at(subset, &["ports"]);
        count += addresses.len() * ports.len().max(1);

        let ips = || addresses.iter().map(|address| meta::str_at(address, &["ip"]));
        let with_ports = ports.iter().map(|port| number(port, &["port"])).flat_map(|port| {
            ips().map(move |ip| if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") })
        });
        let remaining = ITEMS_SHOWN - shown.len();
        if ports.is_empty() {
            shown.extend(ips().map(str::to_owned).take(remaining));
        } else {
            shown.extend(with_ports.take(remaining));
        }
    }

    json!(if subsets.is_empty() { NONE.to_owned() } else { with_more(shown.join(","), count, ITEMS_SHOWN) })
}

/// Says after the items shown how many of `count` are not.
fn with_more(shown: String, count: usize, shown_max: usize) -> String {
    if count > shown_max { format!("{shown} + {} more...", count - shown_max) } else { shown }
}

/// The first items of a list.
pub(super) fn shortened(all: &[String]) -> Value {
    or_unset(&with_more(all[..all.len().min(ITEMS_SHOWN)].join(","), all.len(), ITEMS_SHOWN))
}

pub(super) fn endpoint_slice(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let port = |port: &Value| port.get("port").or(port.get("name")).map_or_else(|| "*".to_owned(), plain);
    let ports: Vec<String> = meta::list_at(o, &["ports"]).iter().map(port).collect();
    let endpoints = meta::list_at(o, &["endpoints"]).iter();
    let addresses: Vec<String> = endpoints.flat_map(|one| meta::list_at(one, &["addresses"])).map(plain).collect();
    vec![name, text(o, &["addressType"]), shortened(&ports), shortened(&addresses), age]
}

fn access_modes(modes: &Value) -> String {
    const MODES: [(&str, &str); 4] =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let modes = strings(modes);
    MODES.iter().filter(|(mode, _)| modes.contains(mode)).map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

/// An amount; an absent one is zero.
fn amount(value: &Value) -> String {
    value.as_str().unwrap_or("0").to_owned()
}

/// A field that may be absent or empty, which are shown differently.
fn optional(value: &Value) -> Value {
    json!(value.as_str().unwrap_or(UNSET))
}

pub(super) fn persistent_volume(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let spec = &o["spec"];
    let claim = spec.get("claimRef").map_or_else(String::new, |claim| {
        format!("{}/{}", meta::str_at(claim, &["namespace"]), meta::str_at(claim, &["name"]))
    });
    let phase =
        if meta::deletion_timestamp(o).is_some() { "Terminating" } else { meta::str_at(o, &["status", "phase"]) };

    vec![
        name,
        json!(amount(&spec["capacity"]["storage"])),
        json!(access_modes(&spec["accessModes"])),
        text(spec, &["persistentVolumeReclaimPolicy"]),
        json!(phase),
        json!(claim),
        json!(storage_class_of(o).unwrap_or("")),
        optional(&spec["volumeAttributesClassName"]),
        text(o, &["status", "reason"]),
        age,
        or_unset(meta::str_at(spec, &["volumeMode"])),
    ]
}

pub(super) fn persistent_volume_claim(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let spec = &o["spec"];
    let bound = !meta::str_at(o, &["spec", "volumeName"]).is_empty();
    let phase =
        if meta::deletion_timestamp(o).is_some() { "Terminating" } else { meta::str_at(o, &["status", "phase"]) };
    let capacity = if bound { amount(&o["status"]["capacity"]["storage"]) } else { String::new() };
    let modes = if bound { access_modes(&o["status"]["accessModes"]) } else { String::new() };

    vec![
        name,
        json!(phase),
        text(spec, &["volumeName"]),
        json!(capacity),
        json!(modes),
        json!(storage_class_of(o).unwrap_or("")),
        optional(&spec["volumeAttributesClassName"]),
        age,
        or_unset(meta::str_at(spec, &["volumeMode"])),
    ]
}

pub(super) fn resource_quota(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let hard = meta::get(o, &["status", "hard"]).and_then(Value::as_object);
    let shown = |limits: bool| {
        let resources = hard.into_iter().flatten().filter(|(key, _)| key.starts_with("limits.") == limits);
        let pairs = resources.map(|(key, hard)| {
            let used = meta::get(o, &["status", "used", key]).map_or_else(|| "0".to_owned(), plain);
            format!("{key}: {used}/{}", plain(hard))
        });
        json!(pairs.collect::<Vec<_>>().join(", "))
    };
    vec![name, shown(false), shown(true), age]
}

pub(super) fn job(o: &Value, now: Timestamp) -> (String, String, String) {
    let succeeded = meta::i64_at(o, &["status", "succeeded"]).unwrap_or(0);
    let completions =
        match (meta::i64_at(o, &["spec", "completions"]), meta::i64_at(o, &["spec", "parallelism"]).unwrap_or(0)) {
            (Some(wanted), _) => format!("{succeeded}/{wanted}"),
            (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
            (None, _) => format!("{succeeded}/1"),
        };

    let start = time::parse_time(meta::str_at(o, &["status", "startTime"])).ok();
    let end = time::parse_time(meta::str_at(o, &["status", "completionTime"])).ok();
    let duration =
        start.map_or(String::new(), |start| human_duration(end.unwrap_or(now).as_second() - start.as_second()));

    let holds = |kind: &str| {
        let conditions = meta::list_at(o, &["status", "conditions"]).iter();
        conditions
            .into_iter()
            .any(|c| meta::str_at(c, &["type"]) == kind && ConditionStatus::True.is(meta::str_at(c, &["status"])))
    };
    let state = if holds("Complete") {
        "Complete"
    } else if holds("Failed") {
        "Failed"
    } else if meta::deletion_timestamp(o).is_some() {
        "Terminating"
    } else if holds("Suspended") {
        "Suspended"
    } else if holds("FailureTarget") {
        "FailureTarget"
    } else if holds("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    };

    (state.into(), completions, duration)
}

pub(super) fn autoscaler_targets(o: &Value) -> String {
    let metrics = meta::list_at(o, &["spec", "metrics"]);
    let shown = metrics.iter().take(METRICS_SHOWN).enumerate();
    let shown: Vec<String> = shown.map(|(index, spec)| metric(spec, &o["status"]["currentMetrics"][index])).collect();
    if shown.is_empty() { NONE.into() } else { with_more(shown.join(", "), metrics.len(), METRICS_SHOWN) }
}

/// `current/target` of one metric.
fn metric(spec: &Value, status: &Value) -> String {
    let source = match meta::str_at(spec, &["type"]) {
        "External" => "external",
        "Pods" => "pods",
        "Object" => "object",
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        _ => return "<unknown type>".into(),
    };

    let target = &spec[source]["target"];
    let current = &status[source]["current"];
    let pair = |field: &str, unit: &str| {
        let shown = |side: &Value, absent: &str| side.get(field).map_or(absent.to_owned(), |value| plain(value) + unit);
        format!("{}/{}", shown(current, "<unknown>"), shown(target, "<auto>"))
    };

    let name = meta::str_at(spec, &[source, "name"]);
    match (source, target.get("averageValue").is_some()) {
        ("pods", _) => pair("averageValue", ""),
        ("external" | "object", true) => pair("averageValue", "") + " (avg)",
        ("external" | "object", false) => pair("value", ""),
        (_, true) => format!("{name}: {}", pair("averageValue", "")),
        (_, false) => format!("{name}: {}", pair("averageUtilization", "%")),
    }
}

pub(super) fn ingress(o: &Value, name: Value, age: Value) -> Vec<Value> {
    let rules = meta::list_at(o, &["spec", "rules"]);
    let mut rest = rules.iter();
    let hosts: Vec<&str> = rest.by_ref().filter_map(|rule| rule["host"].as_str()).take(ITEMS_SHOWN).collect();
    let hosts = match rest.next() {
        _ if hosts.is_empty() => "*".to_owned(),
        Some(_) => with_more(hosts.join(","), rules.len(), ITEMS_SHOWN),
        None => hosts.join(","),
    };
    let ports = if meta::list_at(o, &["spec", "tls"]).is_empty() { "80" } else { "80, 443" };
    let class = or_none(meta::str_at(o, &["spec", "ingressClassName"]));
    vec![name, class, json!(hosts), json!(load_balancer_addresses(o).join(",")), json!(ports), age]
}

pub(super) fn csr_condition(o: &Value) -> String {
    let has =
        |kind: &str| meta::list_at(o, &["status", "conditions"]).iter().any(|c| meta::str_at(c, &["type"]) == kind);
    let verdict = match (has("Denied"), has("Approved")) {
        (true, _) => "Denied",
        (_, true) => "Approved",
        _ => "Pending",
    };

    let mut shown = verdict.to_owned();
    if has("Failed") {
        shown.push_str(",Failed");
    }
    if !meta::str_at(o, &["status", "certificate"]).is_empty() {
        shown.push_str(",Issued");
    }
    shown
}
