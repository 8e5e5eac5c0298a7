//! Extraction of the fields that checkers need from an object.

use serde_json::Value;
use xebec_chaos_core::history::Facts;

/// The facts of an object of any kind.
pub(super) fn facts(object: &Value) -> Facts {
    let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
    let texts = |path: &str| strings(object.pointer(path));
    let owners = list(object.pointer("/metadata/ownerReferences"));
    let holder = text("/spec/holderIdentity");

    Facts {
        uid: text("/metadata/uid"),
        finalizers: texts("/metadata/finalizers"),
        owners: owners.iter().filter_map(|owner| owner["uid"].as_str()).map(str::to_owned).collect(),
        deleting: object.pointer("/metadata/deletionTimestamp").is_some_and(|time| !time.is_null()),
        node: text("/spec/nodeName"),
        unschedulable: is_unschedulable(object),
        phase: text("/status/phase"),
        ready: is_ready(object),
        restarts: restarts(object),
        claims: claims(object),
        term: if holder.is_empty() { holder } else { format!("{holder}@{}", text("/spec/acquireTime")) },
        generations: generations(object),
        replicas: replicas(object),
        tainted: tainted(object),
    }
}

/// An object's resourceVersion.
pub(super) fn revision(object: &Value) -> Option<u64> {
    object.pointer("/metadata/resourceVersion")?.as_str()?.parse().ok()
}

/// An object's name.
pub(super) fn name(object: &Value) -> &str {
    object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default()
}

fn list(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn strings(value: Option<&Value>) -> Vec<String> {
    list(value).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn is_ready(object: &Value) -> bool {
    let conditions = list(object.pointer("/status/conditions"));
    conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn is_unschedulable(object: &Value) -> bool {
    let conditions = list(object.pointer("/status/conditions"));
    conditions.iter().any(|condition| condition["type"] == "PodScheduled" && condition["reason"] == "Unschedulable")
}

fn tainted(object: &Value) -> Option<i64> {
    let evicts = |taint: &&Value| {
        let key = taint["key"].as_str().and_then(|key| key.strip_prefix("node.kubernetes.io/"));
        taint["effect"] == "NoExecute" && matches!(key, Some("unreachable" | "not-ready"))
    };
    let added = &list(object.pointer("/spec/taints")).iter().find(evicts)?["timeAdded"];
    Some(added.as_str().and_then(|time| time.parse().ok()).map_or(0, jiff::Timestamp::as_second))
}

fn restarts(object: &Value) -> u64 {
    list(object.pointer("/status/containerStatuses")).iter().filter_map(|status| status["restartCount"].as_u64()).sum()
}

fn claims(object: &Value) -> Vec<String> {
    let addresses = strings(object.pointer("/spec/clusterIPs"));
    let addresses = addresses.into_iter().filter(|ip| ip != "None").map(|ip| format!("ip/{ip}"));
    let ports = list(object.pointer("/spec/ports")).iter().filter_map(|port| port["nodePort"].as_u64());
    addresses.chain(ports.map(|port| format!("port/{port}"))).collect()
}

fn generations(object: &Value) -> Option<(u64, u64)> {
    let number = |path: &str| object.pointer(path).and_then(Value::as_u64);
    object.pointer("/status")?;
    Some((number("/metadata/generation")?, number("/status/observedGeneration").unwrap_or(0)))
}

/// Of whatever has a replica count and reports what is up to date.
fn replicas(object: &Value) -> Option<(u64, u64)> {
    let number = |path: &str| object.pointer(path).and_then(Value::as_u64);
    object.pointer("/spec/strategy")?;
    let available =
        number("/status/availableReplicas").unwrap_or(0).min(number("/status/updatedReplicas").unwrap_or(0));
    Some((number("/spec/replicas")?, available))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_services_claims_are_its_addresses_and_node_ports() {
        let service = json!({"metadata": {"uid": "u", "name": "s", "resourceVersion": "7"},
            "spec": {"clusterIPs": ["10.96.0.9"], "ports": [{"port": 80, "nodePort": 30001}, {"port": 81}]}});
        assert_eq!(facts(&service).claims, ["ip/10.96.0.9", "port/30001"]);
        assert_eq!((revision(&service), name(&service)), (Some(7), "s"));
    }

    #[test]
    fn a_deployment_counts_only_what_is_up_to_date() {
        let deployment = json!({"metadata": {"generation": 2}, "spec": {"replicas": 3, "strategy": {}},
            "status": {"observedGeneration": 1, "availableReplicas": 3, "updatedReplicas": 1}});
        assert_eq!((facts(&deployment).replicas, facts(&deployment).generations), (Some((3, 1)), Some((2, 1))));
    }

    #[test]
    fn only_a_no_execute_taint_counts_as_an_eviction() {
        let node = |effect: &str| {
            let taint =
                json!({"key": "node.kubernetes.io/unreachable", "effect": effect, "timeAdded": "1970-01-01T00:01:00Z"});
            facts(&json!({"spec": {"taints": [taint]}})).tainted
        };
        assert_eq!([node("NoSchedule"), node("NoExecute")], [None, Some(60)]);
    }
}
