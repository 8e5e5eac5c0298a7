//! What runs in the cluster: a web server on each node, a database, a Deployment for each node, and a custom resource.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use xebec_cluster::images::BUSYBOX_IMAGE;

use super::{Api, Nodes};

pub const NAMESPACE: &str = "shop";
/// A namespace that a client creates and deletes.
pub const SHORT_LIVED: &str = "short-lived";
pub const CORE: &str = "/api/v1/namespaces/shop";
pub const APPS: &str = "/apis/apps/v1/namespaces/shop";
pub const CRD_NAME: &str = "orders.example.test";
pub const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub(super) const PORT: u16 = 8080;
pub(super) const PAGE_BYTES: usize = 32 << 10;
pub(super) const DATABASE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 50);
pub(super) const DATABASE_NAME: &str = "database.shop.svc.cluster.local";
/// Not the version in which it is stored.
pub(super) const ORDERS: &str = "/apis/example.test/v2/namespaces/shop/orders";

/// It is on the command line of a node's web server, and of no other process on the machine.
pub(super) fn document_root(run_name: &str, node: &str) -> String {
    format!("/www/{run_name}/{node}")
}

/// Can be repeated.
pub(super) fn deploy(api: &Api, nodes: &Nodes) -> Result<()> {
    let named = |name: &str| json!({"metadata": {"name": name}});
    api.ensure("/api/v1/namespaces", &named(NAMESPACE))?;
    api.ensure(&format!("{CORE}/serviceaccounts"), &named("client"))?;
    api.ensure(&format!("{CORE}/secrets"), &json!({"metadata": {"name": "password"}, "stringData": {"a": "b"}}))?;

    let web = workload("web", &server(&document_root(nodes.run_name(), "$(NODE)")));
    api.ensure(&format!("{APPS}/daemonsets"), &web)?;
    api.ensure(&format!("{APPS}/statefulsets"), &workload("database", &server("/www/database")))?;
    let mut database = service("database", "database", PORT);
    database["spec"]["clusterIP"] = json!(DATABASE_IP);
    if !api.exists(&format!("{CORE}/services/database"))? {
        api.create(&format!("{CORE}/services"), &database)?;
    }

    for node in &nodes.members {
        let mut rolling = workload(&rolling_name(&node.name), "exec sleep 86400");
        rolling["spec"]["revisionHistoryLimit"] = json!(1);
        rolling["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node.name});
        api.ensure(&format!("{APPS}/deployments"), &rolling)?;
    }

    api.ensure(CRDS, &crd())?;
    let order = json!({"apiVersion": "example.test/v1", "kind": "Order", "metadata": {"name": "first"}});
    api.ensure(&ORDERS.replace("/v2/", "/v1/"), &order)
}

pub(super) fn rolling_name(node: &str) -> String {
    format!("rolling-{node}")
}

pub fn database_node(api: &Api) -> Result<String> {
    let pod = api.get(&format!("{CORE}/pods/database-0"))?;
    Ok(pod["spec"]["nodeName"].as_str().context("the database has no node")?.to_owned())
}

/// A Deployment, StatefulSet or DaemonSet whose pods run a shell script, and have the label `app: NAME`.
pub fn workload(name: &str, script: &str) -> Value {
    let labels = json!({"app": name});
    let container = json!({
        "name": "main",
        "image": BUSYBOX_IMAGE,
        "command": ["/bin/sh", "-c", script],
        "resources": {"requests": {"memory": "4Mi"}},
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    });
    let pod = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
    json!({
        "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    })
}

pub fn service(name: &str, app: &str, port: u16) -> Value {
    json!({"metadata": {"name": name}, "spec": {"selector": {"app": app}, "ports": [{"port": port, "targetPort": PORT}]}})
}

fn server(root: &str) -> String {
    format!("mkdir -p {root} && head -c {PAGE_BYTES} /dev/zero > {root}/page && exec httpd -f -p {PORT} -h {root}")
}

fn crd() -> Value {
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": {"type": "object"}}});
    json!({
        "metadata": {"name": CRD_NAME},
        "spec": {
            "group": "example.test",
            "scope": "Namespaced",
            "names": {"plural": "orders", "kind": "Order"},
            "versions": [version("v1"), version("v2")],
        },
    })
}
