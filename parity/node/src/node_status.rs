//! The Nodes' own status: as written, after another writer has changed it, and what the proxies tell load balancers of a taint.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::{
    api::{Api, items, text},
    fixture,
    flows::health,
    node::Node,
    report::Report,
    snapshot::Snapshot,
};

const PROXY_HEALTH_PORT: u16 = 10256;

pub(crate) async fn compare(api: &Api, nodes: &[Node; 2], report: &mut Report) -> Result<()> {
    fixture::compare("node-status", nodes, report, async |node| observe(api, node).await).await?;

    // Without a change of a condition's status, which any agent would notice.
    let changed = json!({"status": {
        "capacity": {"pods": "7", "example.com/license": "3"},
        "allocatable": {"cpu": "1m"},
        "addresses": [{"type": "Hostname", "address": "other"}],
        "conditions": [{"type": "PIDPressure", "$patch": "delete"}, {"type": "Ready", "message": "other"}, {"type": "Other", "status": "True"}],
        "nodeInfo": {"kernelVersion": "other"},
        "volumesInUse": ["other"],
    }});
    let tainted = json!({
        "metadata": {"labels": {"kubernetes.io/os": null}},
        "spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "PreferNoSchedule"}]},
    });
    let withdrawn = json!({"status": {"capacity": {"pods": "7", "example.com/license": null}}});
    let untainted = json!({"spec": {"taints": null}});

    for (case, status, rest) in [("node-changed", changed, tainted), ("node-changed-back", withdrawn, untainted)] {
        for node in nodes {
            api.patch(&node.path(), &rest).await?;
            api.patch(&format!("{}/status", node.path()), &status).await?;
        }
        fixture::until("the kubelet to restore its status", async || {
            ensure!(api.get(&nodes[1].path()).await?["status"]["capacity"]["pods"] != "7");
            Ok(())
        })
        .await?;
        fixture::compare(case, nodes, report, async |node| observe(api, node).await).await?;
    }
    Ok(())
}

/// Waits until the kubelet has replaced the status of the agent before it.
pub(crate) async fn wait_for_kubelet(api: &Api, stock: &Node) -> Result<()> {
    fixture::until("the stock node to be ready", async || {
        stock.ensure_running()?;
        let node = api.get(&stock.path()).await?;
        let is_stock = !text(&node["status"]["nodeInfo"]["kubeletVersion"]).contains("xebec");
        ensure!(is_stock && fixture::is_ready(&node), "its conditions are {}", node["status"]["conditions"]);
        Ok(())
    })
    .await
}

async fn observe(api: &Api, node: &Node) -> Result<Snapshot> {
    let mut object = api.get(&node.path()).await?;
    let status = &mut object["status"];
    let mut snapshot = Snapshot::default();

    // The run has checked the release, and the rest of a version names the build.
    status["nodeInfo"]["kubeletVersion"] = Value::Null;
    for image in items(&status["images"].take()) {
        for name in items(&image["names"]) {
            snapshot.add_json(format!("node.images[{}]", text(name)), &image["sizeBytes"]);
        }
    }
    for feature in items(&status["declaredFeatures"].take()) {
        snapshot.add(format!("node.declaredFeatures.{}", text(feature)), "declared");
    }
    snapshot.add_json("node".into(), status);
    snapshot.add_json("node.labels".into(), &object["metadata"]["labels"]);

    for path in ["/healthz", "/livez"] {
        snapshot.add(format!("proxy.{path}"), &health((node.host.address, PROXY_HEALTH_PORT).into(), path));
    }
    snapshot.replace(&[(node.host.address.to_string(), "HOST_IP".into()), (node.host.name.clone(), "NODE".into())]);
    Ok(snapshot)
}
