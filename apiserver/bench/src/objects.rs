//! The objects that the workloads write.

use serde_json::{Value, json};

/// Node names and values of the label `group` among the large pods: each selects a hundredth of them.
pub const GROUPS: usize = 100;
pub const ZONES: usize = 3;

pub fn named(api_version: &str, kind: &str, name: &str) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}})
}

fn container(name: &str, port: u16, variables: usize) -> Value {
    let variable =
        |number| json!({"name": format!("SEARCH_SETTING_{number}"), "value": format!("value-of-setting-{number}")});
    let address = json!({"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}});
    let password = json!({"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "search", "key": name}}});
    let probe = |path| json!({"httpGet": {"path": path, "port": port}, "periodSeconds": 10, "timeoutSeconds": 2});
    json!({
        "name": name, "image": format!("images.example.com/search/{name}:2.7.0"),
        "args": [format!("--port={port}"), format!("--config=/etc/{name}/settings.toml"), "--log-format=json"],
        "ports": [{"name": name, "containerPort": port}],
        "env": (0..variables).map(variable).chain([address, password]).collect::<Vec<_>>(),
        "resources": {"requests": {"cpu": "200m", "memory": "200Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}},
        "readinessProbe": probe("/ready"), "livenessProbe": probe("/live"),
        "securityContext": {"readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "settings", "mountPath": format!("/etc/{name}")}, {"name": "data", "mountPath": "/data"}],
    })
}

/// Metadata and spec of a pod of about 3 kB, as applications have them.
fn large_template(group: &str) -> Value {
    let annotation = |number| (format!("example.com/note-{number}"), format!("{:040x}", number * 7919).into());
    json!({
        "metadata": {
            "labels": {"group": group, "app": "search", "release": "search-stable", "tier": "backend", "version": "2.7.0"},
            "annotations": (1..=6).map(annotation).collect::<serde_json::Map<_, _>>(),
        },
        "spec": {
            "schedulerName": "none",
            "securityContext": {"runAsNonRoot": true, "runAsUser": 2000, "fsGroup": 2000},
            "containers": [container("index", 7000, 7), container("exporter", 7001, 3)],
            "volumes": [{"name": "settings", "configMap": {"name": "search"}}, {"name": "data", "emptyDir": {}}],
        },
    })
}

pub fn large_pod(number: usize) -> String {
    let mut pod = large_template(&format!("g{}", number % GROUPS));
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = format!("p{number}").into();
    pod["spec"]["nodeName"] = format!("n{}", number % GROUPS).into();
    pod.to_string()
}

/// What a kubelet reports of a [`large_pod`]. `@` stands for a value that makes it a change.
pub fn pod_status() -> String {
    let time = "2026-01-01T00:00:00Z";
    let container = |name| {
        json!({"name": name, "ready": true, "started": true, "restartCount": 0, "containerID": "containerd://1234abcd",
            "image": format!("images.example.com/search/{name}:2.7.0"), "imageID": "sha256:1234abcd",
            "state": {"running": {"startedAt": time}}})
    };
    let condition = |kind| json!({"type": kind, "status": "True", "lastTransitionTime": time});

    json!({"status": {
        "phase": "Running", "message": "report @", "startTime": time,
        "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}], "podIP": "10.244.0.2", "podIPs": [{"ip": "10.244.0.2"}],
        "conditions": (["Initialized", "ContainersReady", "Ready"].map(condition)),
        "containerStatuses": (["index", "exporter"].map(container)),
    }})
    .to_string()
}

pub fn deployment(name: &str, replicas: usize, template: &Value) -> String {
    let mut deployment = named("apps/v1", "Deployment", name);
    deployment["spec"] =
        json!({"replicas": replicas, "selector": {"matchLabels": {"group": name}}, "template": template});
    deployment.to_string()
}

/// A Deployment without replicas of [`large_pod`]s. `@` stands for a value that makes it a change.
pub fn large_deployment(name: &str) -> String {
    let mut template = large_template(name);
    template["metadata"]["annotations"]["example.com/revision"] = "r@".into();
    deployment(name, 0, &template)
}

pub fn small_template(group: &str) -> Value {
    let resources = json!({"requests": {"cpu": "10m", "memory": "16Mi"}});
    json!({"metadata": {"labels": {"group": group}},
        "spec": {"containers": [{"name": "main", "image": "images.example.com/idle:1", "resources": resources}]}})
}

/// Gives a ClusterRole to a group.
pub fn cluster_role_binding(role: &str, group: &str) -> String {
    let mut binding = named("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", &format!("bench:{role}"));
    binding["subjects"] = json!([{"kind": "Group", "name": group}]);
    binding["roleRef"] = json!({"kind": "ClusterRole", "name": role});
    binding.to_string()
}

/// What a pod asks of the scheduler, with respect to the other pods of its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Constraint {
    None,
    ZoneSpread,
    HostAntiAffinity,
}

pub fn pending_pod(number: usize, group: &str, constraint: Constraint) -> String {
    let mut pod = small_template(group);
    let selector = json!({"matchLabels": {"group": group}});
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = format!("p{number}").into();

    match constraint {
        Constraint::None => {}
        Constraint::ZoneSpread => {
            pod["spec"]["topologySpreadConstraints"] = json!([{"labelSelector": selector, "maxSkew": 1,
                "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule"}]);
        }
        Constraint::HostAntiAffinity => {
            let terms = json!([{"labelSelector": selector, "topologyKey": "kubernetes.io/hostname"}]);
            pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = terms;
        }
    }
    pod.to_string()
}

pub fn node(number: usize) -> String {
    let name = format!("n{number}");
    let mut node = named("v1", "Node", &name);
    let resources = json!({"cpu": "16", "memory": "64Gi", "pods": "110"});
    node["metadata"]["labels"] =
        json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("z{}", number % ZONES)});
    node["status"] = json!({"capacity": resources, "allocatable": resources});
    node.to_string()
}

pub fn lease(name: &str, resource_version: &str) -> String {
    let mut lease = named("coordination.k8s.io/v1", "Lease", name);
    lease["metadata"]["resourceVersion"] = resource_version.into();
    let now = format!("{:.6}", jiff::Timestamp::now());
    lease["spec"] = json!({"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now});
    lease.to_string()
}

/// The definition of [`queue`], with defaults, a pattern, a keyed list and a CEL rule.
pub fn queue_definition() -> String {
    let consumer = json!({"type": "object", "required": ["name"],
        "properties": {"name": {"type": "string", "maxLength": 63}, "prefetch": {"type": "integer", "default": 1}}});
    let spec = json!({"type": "object", "required": ["capacity"],
        "x-kubernetes-validations": [{"rule": "self.consumers.all(c, c.prefetch <= self.capacity)"}],
        "properties": {
            "capacity": {"type": "integer", "minimum": 1},
            "order": {"type": "string", "enum": ["fifo", "priority"], "default": "fifo"},
            "retention": {"type": "string", "pattern": "^[0-9]+[hd]$"},
            "options": {"type": "object", "additionalProperties": {"type": "string"}},
            "consumers": {"type": "array", "maxItems": 20, "items": consumer,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}}});

    let mut definition = named("apiextensions.k8s.io/v1", "CustomResourceDefinition", "queues.example.com");
    definition["spec"] = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "queues", "kind": "Queue"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}]});
    definition.to_string()
}

/// The CEL rule rejects it if its capacity is below 10.
pub fn queue(name: &str, capacity: u32) -> String {
    let mut queue = named("example.com/v1", "Queue", name);
    queue["spec"] = json!({"capacity": capacity, "retention": "7d", "options": {"durable": "true", "compression": "lz4"},
        "consumers": [{"name": "billing", "prefetch": 10}, {"name": "mail", "prefetch": 5}, {"name": "audit"}]});
    queue.to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_large_pod_has_about_3_kb() {
        let size = super::large_pod(0).len();
        assert!((2700..3300).contains(&size), "{size}");
    }
}
