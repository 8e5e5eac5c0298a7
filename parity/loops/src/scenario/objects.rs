//! The manifests that several families use.

use serde_json::{Value, json};
use xebec_apiserver_core::patch::merge_patch_owned;

/// Each node's name within its scenario, its CPUs and its rack.
pub const NODES: [(&str, u32, &str); 3] = [("a", 2, "one"), ("b", 3, "one"), ("c", 4, "two")];
/// Pods of this image never become ready.
pub const BROKEN_IMAGE: &str = "broken";
pub const PROVISIONER: &str = "csi.example.com";
/// A duration that never ends.
pub const NEVER_SECONDS: u32 = 1_000_000_000;
/// The PriorityClasses are `p1` to this. Every fifth never preempts.
pub const PRIORITY_MAX: u64 = 40;

pub fn merged(base: Value, patch: &Value) -> Value {
    merge_patch_owned(base, patch).expect("both are objects")
}

pub fn object(kind: &str, name: &str, fields: Value) -> Value {
    merged(json!({"kind": kind, "metadata": {"name": name}}), &fields)
}

/// What all scenarios share. Its node stays ready, since no pod is evicted while no node is.
pub fn cluster() -> Vec<Value> {
    let mut objects = vec![object("Namespace", "kube-node-lease", json!({})), node("shared", NODES[0])];
    for value in 1..=PRIORITY_MAX {
        let policy = if value % 5 == 0 { "Never" } else { "PreemptLowerPriority" };
        objects.push(object(
            "PriorityClass",
            &format!("p{value}"),
            json!({"value": value, "preemptionPolicy": policy}),
        ));
    }
    objects
}

/// The profile `first-fit` scores by node affinity alone, so that pods that are created together have no ties.
pub fn scheduler_configuration() -> Value {
    json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "podInitialBackoffSeconds": 1, "podMaxBackoffSeconds": 1,
        "leaderElection": {"leaderElect": false},
        "profiles": [
            {"schedulerName": "default-scheduler"},
            {"schedulerName": "first-fit", "plugins": {"score": {"disabled": [{"name": "*"}], "enabled": [{"name": "NodeAffinity"}]}}},
        ],
    })
}

pub fn node(namespace: &str, (letter, cpus, rack): (&str, u32, &str)) -> Value {
    let name = format!("{namespace}-{letter}");
    let resources = json!({"cpu": cpus.to_string(), "memory": "8Gi", "pods": "100"});
    let labels = json!({
        "scenario": namespace, "letter": letter, "rack": rack,
        "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("{namespace}-{rack}"),
    });

    let status = json!({"capacity": resources, "allocatable": resources, "conditions": healthy_node_conditions()});
    object("Node", &name, json!({"metadata": {"labels": labels}, "status": status}))
}

pub fn healthy_node_conditions() -> Value {
    let condition = |kind, status| json!({"type": kind, "status": status, "reason": "Healthy", "message": "healthy"});
    json!([
        condition("Ready", "True"),
        condition("MemoryPressure", "False"),
        condition("DiskPressure", "False"),
        condition("PIDPressure", "False"),
    ])
}

pub fn storage_class(name: &str, provisioner: &str, mode: &str) -> Value {
    object(
        "StorageClass",
        name,
        json!({"provisioner": provisioner, "volumeBindingMode": mode, "allowVolumeExpansion": true}),
    )
}

pub fn claim_spec(class: &str, gibibytes: u64) -> Value {
    let resources = json!({"requests": {"storage": format!("{gibibytes}Gi")}});
    json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": resources})
}

/// A volume's affinity to one node.
pub fn on_node(node: &str) -> Value {
    let expression = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}})
}

/// The API server in memory allocates nothing, so a Service brings its address.
pub fn service(name: &str, cluster_ip: &str, spec: &Value) -> Value {
    let base = json!({
        "clusterIP": cluster_ip, "clusterIPs": [cluster_ip], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
        "ports": [{"name": "http", "port": 80}],
    });
    object("Service", name, json!({"spec": merged(base, spec)}))
}

/// A patch of a pod's spec.
pub fn main_container(fields: &Value) -> Value {
    let mut container = fields.clone();
    container["name"] = json!("main");
    json!({"containers": [container]})
}
