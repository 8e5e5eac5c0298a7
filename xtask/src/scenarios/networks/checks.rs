//! What must work on every network. The pods `server` and `neighbor` are on the master's node, the other two on the second node.

use anyhow::Result;
use serde_json::{Value, json};

use crate::{build, lifecycle::hosts::Host};

const PODS: [(&str, &str); 4] = [("server", "m1"), ("neighbor", "m1"), ("friend", "n1"), ("stranger", "n1")];
/// It serves its name, and a file of many packets.
const SERVER: &str = "hostname >/tmp/index.html; cp /bin/busybox /tmp/large; exec httpd -f -p 8080 -h /tmp";

/// A firewall drops or rejects a connection to a port that listens.
pub fn is_closed(client: &Host, host: &Host) -> Result<()> {
    host.script(
        "busybox httpd -p 9999 -h /var/lib; curl -s -o /dev/null --retry 5 --retry-connrefused localhost:9999",
    )?;
    client.script(&format!("if curl -s -m 2 {}:9999; then echo the port is open; exit 1; fi", host.address)).map(drop)
}

pub fn guestbook(client: &Host, master: &Host, node: &Host) -> Result<()> {
    let manifests = build::root().join("examples/guestbook");
    master.script(&format!(
        "kubectl wait node m1 n1 --for=condition=Ready --timeout=3m
         kubectl apply -f {manifests:?}
         kubectl wait deployment --all --for=condition=Available --timeout=3m
         kubectl rollout status deployment/frontend --timeout=3m"
    ))?;

    let page = |host: &Host| format!("curl -sSf -m 10 http://{}:30080/cgi-bin/guestbook", host.address);
    client.eventually(&format!("{}?message=signed | grep '<li>signed'", page(node)))?;

    // Only a replica that has reached the back end shows the entry.
    for host in [master, node] {
        let visits = format!("for _ in $(seq 30); do {} | grep -A9 '<li>signed' | grep 'served by'; done", page(host));
        client
            .eventually(&format!("{visits} >served; test $(wc -l <served) = 30; test $(sort -u served | wc -l) = 3"))?;
    }
    Ok(())
}

/// Starts the pods.
pub fn large_packets(master: &Host, node: &Host) -> Result<()> {
    for (name, node) in PODS {
        let ports = json!([{"name": "http", "containerPort": 8080}]);
        let container =
            json!({"name": "web", "image": "xebec.local/busybox:1", "command": ["sh", "-c", SERVER], "ports": ports});
        let metadata = json!({"name": name, "labels": {"name": name}});
        let spec = json!({"nodeName": node, "containers": [container]});
        apply(master, &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))?;
        master.script(&format!("kubectl expose pod {name}"))?;
    }
    master.script("kubectl wait pod --selector=name --for=condition=Ready --timeout=3m")?;

    for (from, to) in [("server", "friend"), ("friend", "server"), ("friend", "friend")] {
        let download = format!("timeout 10 wget -qO- http://{to}:8080/large | cmp - /bin/busybox");
        master.eventually(&format!("kubectl exec {from} -- sh -c '{download}'"))?;
    }
    for (host, service) in [(master, "friend"), (node, "server")] {
        let address = master.script(&format!("kubectl get service {service} -o jsonpath={{.spec.clusterIP}}"))?;
        host.eventually(&format!("curl -sSf -m 10 http://{address}:8080/large | cmp - /bin/busybox"))?;
    }

    for pod in ["server", "friend"] {
        master.eventually(&format!("kubectl exec {pod} -- sh -c 'timeout 5 nc kubernetes.default 443 -e true'"))?;
    }
    Ok(())
}

pub fn network_policies(master: &Host) -> Result<()> {
    let named = |name: &str| json!({"matchLabels": {"name": name}});
    let policy = |name: &str, spec: Value| {
        let kind = "NetworkPolicy";
        apply(
            master,
            &json!({"apiVersion": "networking.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}),
        )
    };

    policy("deny", json!({"podSelector": named("server"), "policyTypes": ["Ingress"]}))?;
    is_blocked(master, "friend", "server")?;

    let rule = json!({"from": [{"podSelector": named("friend")}], "ports": [{"port": "http"}]});
    policy("allow", json!({"podSelector": named("server"), "ingress": [rule]}))?;
    reaches(master, "friend", "server")?;
    is_blocked(master, "stranger", "server")?;
    is_blocked(master, "neighbor", "server")?;

    let dns = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let rule = json!({"to": [dns, {"podSelector": named("server")}]});
    policy("egress", json!({"podSelector": named("friend"), "policyTypes": ["Egress"], "egress": [rule]}))?;
    is_blocked(master, "friend", "neighbor")?;
    reaches(master, "friend", "server")?;

    master.script("kubectl delete networkpolicies --all")?;
    reaches(master, "stranger", "server")?;
    reaches(master, "friend", "neighbor")
}

/// Shows that the switch checks addresses.
pub fn routes_are_dropped(master: &Host) -> Result<()> {
    master.script("xebec config pod-network auto")?;
    is_blocked(master, "friend", "server")?;

    master.script("xebec config pod-network vxlan")?;
    reaches(master, "friend", "server")
}

fn apply(master: &Host, object: &Value) -> Result<()> {
    master.script(&format!("kubectl apply -f - <<'END'\n{object}\nEND")).map(drop)
}

fn reaches(master: &Host, from: &str, to: &str) -> Result<()> {
    master.eventually(&format!("kubectl exec {from} -- timeout 5 wget -qO- http://{to}:8080 | grep -x {to}")).map(drop)
}

/// Only a timeout counts: a failure of `kubectl exec` or of DNS does not.
fn is_blocked(master: &Host, from: &str, to: &str) -> Result<()> {
    let attempt = format!("nslookup -type=a {to}.default.svc.cluster.local && timeout 2 wget -qO- http://{to}:8080");
    master
        .eventually(&format!("kubectl exec {from} -- sh -c '{attempt}; echo status $?' | grep -x 'status 143'"))
        .map(drop)
}
