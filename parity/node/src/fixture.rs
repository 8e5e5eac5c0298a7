//! Plain pods for the comparisons that are not about pods, and the ways to wait for them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_cluster::images::BUSYBOX_IMAGE;

use crate::{
    api::{self, Api, items},
    node::Node,
    report::{self, Report},
    snapshot::Snapshot,
};

/// The name of such a pod's one container.
pub(crate) const CONTAINER: &str = "main";
const POLL: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Time after which a difference counts. It exceeds the periods in which both agents measure and report.
const SETTLE_MAX: Duration = Duration::from_secs(35);
const SETTLE_POLL: Duration = Duration::from_secs(4);

/// A node's copy of a pod. The scheduler places it, since it may have claims.
pub(crate) fn pod(node: &Node, stem: &str, script: &str) -> Value {
    let command = ["sh", "-c", &format!("{script}\nexec sleep 100000")];
    let spec = json!({
        "nodeSelector": {"kubernetes.io/hostname": node.host.name},
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": false,
        "containers": [{"name": CONTAINER, "image": BUSYBOX_IMAGE, "command": command}],
    });
    api::object("v1", "Pod", &node.name_for(stem), json!({"metadata": {"labels": {"app": stem}}, "spec": spec}))
}

pub(crate) fn is_ready(object: &Value) -> bool {
    items(&object["status"]["conditions"]).iter().any(|each| each["type"] == "Ready" && each["status"] == "True")
}

/// Repeats `attempt` until it succeeds.
pub(crate) async fn until<T>(what: &str, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    until_within(what, WAIT_MAX, POLL, attempt).await
}

/// As [`until`], with another limit, and another pause between two attempts.
pub(crate) async fn until_within<T>(
    what: &str,
    limit: Duration,
    pause: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        let result = attempt().await;
        if result.is_ok() || started.elapsed() > limit {
            return result.with_context(|| format!("waited {limit:?} for {what}"));
        }
        tokio::time::sleep(pause).await;
    }
}

/// The pod, once it is ready.
pub(crate) async fn ready(api: &Api, node: &Node, stem: &str) -> Result<Value> {
    let name = node.name_for(stem);
    until(&format!("{name} to be ready"), async || {
        let pod = api.get(&api::path(&format!("pods/{name}"))).await?;
        ensure!(is_ready(&pod), "its status is {}", pod["status"]);
        Ok(pod)
    })
    .await
}

/// Deletes all copies of these pods, and waits until they are gone.
pub(crate) async fn delete(api: &Api, stems: &[&str]) -> Result<()> {
    let path = api::path(&format!("pods?labelSelector=app+in+({})", stems.join(",")));
    api.delete(&path).await?;
    until("pods to be deleted", async || {
        ensure!(items(&api.get(&path).await?["items"]).is_empty(), "one of {stems:?} is left");
        Ok(())
    })
    .await
}

/// Observes both nodes until they differ only in known ways, or have had their time, and reports the differences.
pub(crate) async fn compare(
    case: &str,
    nodes: &[Node; 2],
    report: &mut Report,
    observe: impl AsyncFn(&Node) -> Result<Snapshot>,
) -> Result<()> {
    let started = Instant::now();
    loop {
        tokio::time::sleep(SETTLE_POLL).await;
        let stock = until(&format!("{case} of the stock node"), async || observe(&nodes[1]).await).await?;
        let ours = until(&format!("{case} of our node"), async || observe(&nodes[0]).await).await?;

        let differences = ours.differences(&stock);
        let is_settled = stock.len() > 0 && differences.iter().all(report::is_known);
        if is_settled || started.elapsed() > SETTLE_MAX {
            ensure!(stock.len() > 0, "{case}: nothing was observed on the stock node");
            eprintln!("{case}: {} values compared after {:.0?}", stock.len(), started.elapsed());
            report.values += stock.len();
            return report.add(case, case, &differences, &Value::Null);
        }
    }
}
