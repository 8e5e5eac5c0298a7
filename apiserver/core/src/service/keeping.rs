//! What an update leaves out and keeps all the same.

use serde_json::{Value, json};
use xebec_api::meta;

use super::{held_ports, wants_health_check, wants_node_ports};

/// An update that omits ClusterIPs or node ports keeps them; one that changes the type drops those it cannot use
/// (kubernetes `pkg/registry/core/service/storage/storage.go`, `patchAllocatedValues`; `strategy.go`,
/// `dropTypeDependentFields`).
pub fn keep_allocated(new: &mut Value, old: &Value) {
    let is_external = |service: &Value| meta::str_at(service, &["spec", "type"]) == "ExternalName";
    for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        let given = meta::get(new, &["spec", field]);
        let is_absent =
            given.is_none_or(|value| value.is_null() || *value == json!([]) || (field == "clusterIP" && value == ""));
        match meta::get(old, &["spec", field]) {
            before if is_external(new) && (is_absent || given == before) => {
                meta::remove(new, &["spec", field]);
            }
            Some(value) if is_absent && !is_external(old) => meta::set(new, &["spec", field], value.clone()),
            _ => {}
        }
    }

    keep_health_check_port(new, old);
    keep_node_ports(new, old);
}

fn keep_health_check_port(new: &mut Value, old: &Value) {
    let number = |service: &Value| meta::i64_at(service, &["spec", "healthCheckNodePort"]).unwrap_or(0);
    match (wants_health_check(old), wants_health_check(new)) {
        (true, true) if number(new) == 0 => meta::set(new, &["spec", "healthCheckNodePort"], number(old).into()),
        (true, false) if number(new) == number(old) => drop(meta::remove(new, &["spec", "healthCheckNodePort"])),
        _ => {}
    }
}

fn keep_node_ports(new: &mut Value, old: &Value) {
    let wants = wants_node_ports(new);
    let given = held_ports(old);
    // A load balancer that stops allocating node ports keeps those that it has.
    let may_have = |service: &Value| matches!(meta::str_at(service, &["spec", "type"]), "NodePort" | "LoadBalancer");
    let loses_ports = may_have(old) && !may_have(new);
    let used = held_ports(new);
    let before = meta::list_at(old, &["spec", "ports"]).to_vec();
    let Some(ports) = meta::get_mut(new, &["spec", "ports"]).and_then(Value::as_array_mut) else { return };

    for port in ports {
        let number = meta::i64_at(port, &["nodePort"]).unwrap_or(0);
        if !wants {
            // A node port that was allocated for the old type; one that the client now requests is left to validation.
            if loses_ports && given.contains(&number) {
                meta::remove(port, &["nodePort"]);
            }
            continue;
        }

        let is_same = |other: &&Value| other["port"] == port["port"] && other["protocol"] == port["protocol"];
        let is_named = !meta::str_at(port, &["name"]).is_empty() || before.len() == 1;
        let by_name = before.iter().find(|other| is_named && other["name"] == port["name"]);
        let kept = by_name.or_else(|| before.iter().find(is_same)).and_then(|old| meta::i64_at(old, &["nodePort"]));
        if let Some(kept) = kept.filter(|kept| number == 0 && *kept != 0 && !used.contains(kept)) {
            port["nodePort"] = kept.into();
        }
    }
}

/// Whether clients outside the cluster reach the Service, so that it has an external traffic policy.
pub(crate) fn is_externally_accessible(service: &Value) -> bool {
    match meta::str_at(service, &["spec", "type"]) {
        "ClusterIP" => !meta::list_at(service, &["spec", "externalIPs"]).is_empty(),
        kind => matches!(kind, "NodePort" | "LoadBalancer"),
    }
}

/// `clusterIPs` follows `clusterIP` for a client that knows only the latter.
pub(crate) fn prepare_create(service: &mut Value) {
    let primary = meta::str_at(service, &["spec", "clusterIP"]);
    if !primary.is_empty() && meta::list_at(service, &["spec", "clusterIPs"]).is_empty() {
        service["spec"]["clusterIPs"] = json!([primary]);
    }
}

/// Keeps what the server allocated, and drops the unchanged fields that only the former type could have.
pub(crate) fn prepare_update(new: &mut Value, old: &Value) {
    keep_allocated(new, old);

    let is_same = |new: &Value, field: &str| new["spec"][field] == old["spec"][field];
    if !is_same(new, "clusterIP") && is_same(new, "clusterIPs") {
        meta::remove(new, &["spec", "clusterIPs"]);
    }
    prepare_create(new);

    // Going back to one family drops the second.
    if new["spec"]["ipFamilyPolicy"] == "SingleStack" && old["spec"]["ipFamilyPolicy"] != "SingleStack" {
        for field in ["clusterIPs", "ipFamilies"] {
            if is_same(new, field)
                && let Some(list) = meta::get_mut(new, &["spec", field]).and_then(Value::as_array_mut)
            {
                list.truncate(1);
            }
        }
    }

    let is_balanced = new["spec"]["type"] == "LoadBalancer";
    for (is_needed, field) in [
        (is_externally_accessible(new) || !is_externally_accessible(old), "externalTrafficPolicy"),
        (is_balanced, "allocateLoadBalancerNodePorts"),
        (is_balanced, "loadBalancerClass"),
    ] {
        if !is_needed && is_same(new, field) {
            meta::remove(new, &["spec", field]);
        }
    }

    if !is_balanced && old["spec"]["type"] == "LoadBalancer" {
        meta::set(new, &["status", "loadBalancer"], json!({}));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(new: Value, old: &Value, expected: Value) {
        let mut kept = json!({"spec": new});
        keep_allocated(&mut kept, old);
        assert_eq!(kept["spec"], expected);
    }

    #[test]
    fn going_back_to_one_family_drops_the_second() {
        let service =
            |policy: &str, families: Value| json!({"spec": {"ipFamilyPolicy": policy, "ipFamilies": families}});
        let mut new = service("SingleStack", json!(["IPv4", "IPv6"]));
        prepare_update(&mut new, &service("RequireDualStack", json!(["IPv4", "IPv6"])));
        assert_eq!(new, service("SingleStack", json!(["IPv4"])));
    }

    #[test]
    fn a_change_of_type_gives_ports_back_and_an_update_keeps_them() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"],
            "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}, {"port": 81, "protocol": "TCP", "nodePort": 30081}]}});
        let ip = |kind: &str, ports: Value| json!({"type": kind, "clusterIP": "10.96.0.5", "clusterIPs": ["10.96.0.5"], "ports": ports});
        check(
            json!({"type": "NodePort", "ports": [{"port": 81, "protocol": "TCP"}, {"port": 80, "protocol": "TCP"}]}),
            &old,
            ip(
                "NodePort",
                json!([{"port": 81, "protocol": "TCP", "nodePort": 30081}, {"port": 80, "protocol": "TCP", "nodePort": 30080}]),
            ),
        );
        check(
            json!({"type": "ClusterIP", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}]}),
            &old,
            ip("ClusterIP", json!([{"port": 80, "protocol": "TCP"}])),
        );
        check(json!({"type": "ExternalName", "clusterIP": "10.96.0.5"}), &old, json!({"type": "ExternalName"}));
    }

    #[test]
    fn a_load_balancer_that_stops_allocating_node_ports_keeps_them_until_its_type_changes() {
        let allocating = json!({"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30080}]});
        let mut stopped = allocating.clone();
        stopped["allocateLoadBalancerNodePorts"] = false.into();
        check(stopped.clone(), &json!({"spec": allocating}), stopped.clone());

        let internal = json!({"type": "ClusterIP", "ports": stopped["ports"]});
        check(internal, &json!({"spec": stopped}), json!({"type": "ClusterIP", "ports": [{"port": 80}]}));
    }

    #[test]
    fn the_port_of_a_health_check_stays_as_long_as_it_is_needed() {
        let old =
            json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000}});
        let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"});
        check(local, &old, old["spec"].clone());
        let cluster = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Cluster"});
        let mut sent = cluster.clone();
        sent["healthCheckNodePort"] = 31000.into();
        check(sent, &old, cluster);
    }
}
