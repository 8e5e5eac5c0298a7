//! Services, their endpoints and ranges, and NetworkPolicies.

use serde_json::{Value, json};

use super::{
    case::{Case, check},
    objects::{
        Stored, crowded, deleting, labels, namespaced, object, patched, pod, ready_node, tenants, wide, with_metadata,
    },
};

const POLICIES: &str = "network-policy-controller";
const RANGES: &str = "service-cidr-controller";

fn service(spec: Value) -> Stored {
    namespaced("services", "own", spec)
}

fn endpoints(name: &str) -> Stored {
    object("endpoints", &format!("a/{name}"), json!({ "subsets": [{ "addresses": [{ "ip": "192.0.2.8" }] }] }))
}

fn mirrored_services(name: &str) -> Vec<Stored> {
    vec![namespaced("services", name, json!({})), endpoints(name)]
}

fn range(name: &str) -> Stored {
    object("servicecidrs", name, json!({ "spec": { "cidrs": ["10.96.0.0/24"] } }))
}

fn services_and_ranges(name: &str) -> Vec<Stored> {
    vec![namespaced("services", name, json!({})), range(name)]
}

fn egress_policy(name: &str, rule: Value) -> Stored {
    namespaced("networkpolicies", name, json!({ "policyTypes": ["Egress"], "egress": [rule] }))
}

/// Policies that select other pods, by a label or by their namespace.
fn policies(name: &str) -> Vec<Stored> {
    let pods = json!({ "matchLabels": { "name": name } });
    let peers = json!([{ "podSelector": pods }, { "podSelector": pods, "namespaceSelector": {} }]);
    let foreign = egress_policy(&format!("{name}-foreign"), json!({ "to": [{ "podSelector": {} }] }));
    vec![egress_policy(name, json!({ "to": peers })), with_metadata(foreign, json!({ "namespace": "b" }))]
}

fn service_cases() -> Vec<Case> {
    let selecting = || service(json!({ "selector": labels("own"), "ports": [{ "port": 80 }] }));
    let balanced = || service(json!({ "type": "LoadBalancer", "ports": [{ "port": 80 }] }));
    let in_range = || service(json!({ "clusterIPs": ["10.96.0.5"] }));
    let finalizers = json!(["networking.k8s.io/service-cidr-finalizer"]);
    let deleted_range = || deleting(with_metadata(range("own"), json!({ "finalizers": finalizers })));

    vec![
        Case::new("endpointslice-controller", crowded)
            .when(pod("own"))
            .when(selecting())
            .writes("POST", "endpointslices"),
        Case::new("endpointslice-controller", wide).when(ready_node("own")).ignores_it(),
        Case::new("endpoints-controller", crowded).when(pod("own")).when(selecting()).writes("POST", "endpoints"),
        Case::new("endpointslice-mirroring-controller", mirrored_services)
            .when(service(json!({})))
            .when(endpoints("own"))
            .writes("POST", "endpointslices"),
        Case::new("dns-service-controller", wide).when(object("services", "kube-system/kube-dns", json!({}))),
        // Both read all Services of type LoadBalancer, which share addresses or ports. If there is one, the second reads all nodes.
        Case::new("service-lb-controller", wide).when(balanced()).writes("PATCH", "own/status"),
        Case::new("node-lb-controller", wide).when(ready_node("own")),
        Case::new(RANGES, services_and_ranges).when(in_range()).when(range("own")).writes("PATCH", "servicecidrs/own"),
        Case::new(RANGES, wide)
            .given(in_range())
            .given(deleted_range())
            .when(with_metadata(in_range(), json!({ "labels": { "a": "b" } })))
            .ignores_it(),
        // A deleted range reads all Services and ranges: an index cannot tell which addresses a range covers.
        Case::new(RANGES, crowded)
            .given(in_range())
            .given(deleted_range())
            .when(service(json!({ "type": "ExternalName" })))
            .writes("PATCH", "servicecidrs/own"),
    ]
}

fn policy_cases() -> Vec<Case> {
    let pods = json!({ "matchLabels": labels("own") });
    let to = |peer: Value| egress_policy("own", json!({ "to": [peer] }));
    let ingress = json!({ "policyTypes": ["Ingress"], "ingress": [{ "from": [{ "podSelector": {} }] }] });
    let foreign = |policy: Stored| with_metadata(policy, json!({ "namespace": "b" }));
    let container = json!({ "name": "c", "ports": [{ "name": "http", "containerPort": 80 }] });
    let peer = || patched(pod("own"), json!({ "spec": { "containers": [container] } }));

    let mut cases = vec![
        Case::new(POLICIES, crowded).when(peer()).when(to(json!({ "podSelector": pods }))).writes("POST", "configmaps"),
        Case::new(POLICIES, tenants).when(peer()).when(to(json!({ "podSelector": pods }))).writes("POST", "configmaps"),
    ];

    // Each form in which the index of peers can hold a policy.
    for policy in [
        to(json!({ "podSelector": pods })),
        namespaced("networkpolicies", "own", ingress),
        foreign(to(json!({ "namespaceSelector": {}, "podSelector": pods }))),
        foreign(to(json!({ "namespaceSelector": {} }))),
        foreign(egress_policy("own", json!({ "ports": [{ "port": "http" }] }))),
    ] {
        cases.push(Case::new(POLICIES, policies).given(policy).when(peer()).writes("PUT", "configmaps/own"));
    }
    cases
}

pub(super) fn cases() -> Vec<Case> {
    service_cases().into_iter().chain(policy_cases()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}
