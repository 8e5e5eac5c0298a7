//! Upstream's mandatory and suggested PriorityLevelConfigurations and FlowSchemas.

use serde_json::{Value, json};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";

/// The default priority levels, and the default flow schemas.
pub fn default_configuration() -> (Vec<Value>, Vec<Value>) {
    (priority_levels(), flow_schemas())
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}});
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec})
}

fn priority_levels() -> Vec<Value> {
    let limited = |shares: u32, lendable: u32, response: Value| {
        json!({"type": "Limited",
            "limited": {"nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response}})
    };
    let queue = |queues: u32, hand: u32| json!({"type": "Queue", "queuing": {"queues": queues, "handSize": hand, "queueLengthLimit": 50}});

    let levels = [
        ("exempt", json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}})),
        ("catch-all", limited(5, 0, json!({"type": "Reject"}))),
        ("system", limited(30, 33, queue(64, 6))),
        ("node-high", limited(40, 25, queue(64, 6))),
        ("leader-election", limited(10, 0, queue(16, 4))),
        ("workload-high", limited(40, 50, queue(128, 6))),
        ("workload-low", limited(100, 90, queue(128, 6))),
        ("global-default", limited(20, 50, queue(128, 6))),
    ];
    levels.into_iter().map(|(name, spec)| object("PriorityLevelConfiguration", name, spec)).collect()
}

fn flow_schemas() -> Vec<Value> {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let system_accounts =
        json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let manager = user("system:kube-controller-manager");
    let scheduler = user("system:kube-scheduler");
    let everybody = [group("system:unauthenticated"), group("system:authenticated")];

    let resources = |verbs: &[&str], group: &str, resources: &[&str], cluster_scope: bool| {
        let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"]});
        if cluster_scope {
            rule["clusterScope"] = true.into();
        }
        rule
    };
    let everything = |subjects: &[Value]| {
        json!({"subjects": subjects, "resourceRules": [resources(&["*"], "*", &["*"], true)],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]})
    };

    let probes = json!({"subjects": everybody,
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}]});
    let elections = json!({"subjects": [manager, scheduler, system_accounts],
        "resourceRules": [resources(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false)]});
    let heartbeats = json!({"subjects": [group("system:nodes")], "resourceRules": [
        resources(&["*"], "", &["nodes", "nodes/status"], true), resources(&["*"], "coordination.k8s.io", &["leases"], false)]});

    let schemas = [
        ("exempt", "exempt", 1, "", everything(&[group("system:masters")])),
        ("probes", "exempt", 2, "", probes),
        ("system-leader-election", "leader-election", 100, "ByUser", elections),
        ("system-node-high", "node-high", 400, "ByUser", heartbeats),
        ("system-nodes", "system", 500, "ByUser", everything(&[group("system:nodes")])),
        ("kube-controller-manager", "workload-high", 800, "ByNamespace", everything(&[manager])),
        ("kube-scheduler", "workload-high", 800, "ByNamespace", everything(&[scheduler])),
        ("kube-system-service-accounts", "workload-high", 900, "ByNamespace", everything(&[system_accounts])),
        ("service-accounts", "workload-low", 9000, "ByUser", everything(&[group("system:serviceaccounts")])),
        ("global-default", "global-default", 9900, "ByUser", everything(&everybody)),
        ("catch-all", "catch-all", 10_000, "ByUser", everything(&everybody)),
    ];

    let schema = |(name, level, precedence, distinguisher, rule): (&str, &str, u32, &str, Value)| {
        let mut spec =
            json!({"priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule]});
        if !distinguisher.is_empty() {
            spec["distinguisherMethod"] = json!({"type": distinguisher});
        }
        object("FlowSchema", name, spec)
    };
    schemas.into_iter().map(schema).collect()
}
