//! Discovery. It lists only the kinds of the scenarios, since the garbage collector watches all that it finds.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Kind, kind, metrics};

const KINDS: [&str; 22] = [
    "ConfigMap",
    "ControllerRevision",
    "CronJob",
    "DaemonSet",
    "Deployment",
    "EndpointSlice",
    "Endpoints",
    "HorizontalPodAutoscaler",
    "Job",
    "Node",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "PodDisruptionBudget",
    "ReplicaSet",
    "ReplicationController",
    "ResourceClaim",
    "ResourceClaimTemplate",
    "ResourceQuota",
    "Service",
    "ServiceAccount",
    "StatefulSet",
];

fn group_version(kind: Kind) -> String {
    kind.group_version().to_string()
}

pub fn document(path: &str) -> Option<Value> {
    let kinds = KINDS.map(kind);
    let mut versions: BTreeSet<String> = kinds.into_iter().map(group_version).collect();
    versions.extend(metrics::GROUP_VERSIONS.map(str::to_owned));

    match path {
        "/healthz" | "/readyz" => Some(json!("ok")),
        "/api" => Some(json!({"kind": "APIVersions", "versions": ["v1"]})),
        "/apis" => {
            let groups: Vec<_> = versions.iter().filter_map(|version| group(version)).collect();
            Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups}))
        }
        _ => {
            let version = versions.get(path.strip_prefix("/api/").or(path.strip_prefix("/apis/"))?)?;
            let served = kinds.into_iter().filter(|kind| group_version(kind) == *version);
            let mut resources: Vec<_> = served.flat_map(resources).collect();
            if resources.is_empty() {
                resources.push(
                    json!({"name": "load", "singularName": "", "kind": "Metric", "namespaced": true, "verbs": ["get"]}),
                );
            }
            Some(
                json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": resources}),
            )
        }
    }
}

fn group(group_version: &str) -> Option<Value> {
    let (name, version) = group_version.split_once('/')?;
    let version = json!({"groupVersion": group_version, "version": version});
    Some(json!({"name": name, "versions": [version], "preferredVersion": version}))
}

fn resources(kind: Kind) -> Vec<Value> {
    let verbs: Vec<_> = kind.verbs.iter().map(|verb| verb.as_str()).collect();
    let mut resources = vec![json!({
        "name": kind.plural, "singularName": kind.singular, "kind": kind.kind, "namespaced": kind.namespaced, "verbs": verbs,
    })];

    if kind.subresource("scale").is_some() {
        resources.push(json!({
            "name": format!("{}/scale", kind.plural), "singularName": "", "namespaced": true,
            "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get", "update"],
        }));
    }
    resources
}
