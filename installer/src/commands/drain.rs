//! Evicts a cordoned node's pods, by the rules of `kubectl drain --ignore-daemonsets`.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, bail, ensure};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::{
    Api, Client, ResourceExt as _,
    api::{ListParams, ObjectMeta},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use xebec_api::url::Url;

use super::output::one_line;
use crate::pages;

const POLL: Duration = Duration::from_secs(2);

/// Returns when the pods that the node has now are gone. One that tolerates every taint may come back, and is left alone.
pub(super) async fn run(client: &Client, node: &str, force: bool, limit: Duration) -> Result<()> {
    let deadline = Instant::now() + limit;
    let mut said = String::new();
    let doomed: BTreeSet<_> = pods_to_evict(client, node, force).await?.iter().map(|pod| pod.uid()).collect();
    loop {
        let mut pods = running_on(client, node).await?;
        pods.retain(|pod| doomed.contains(&pod.uid()));
        let Some(first) = pods.first() else { return Ok(()) };

        let mut obstacle = format!("pod {} is terminating", path(first));
        for pod in pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
            if let Err(error) = evict(client, pod).await {
                obstacle = format!("pod {}: {}", path(pod), one_line(&error));
            }
        }

        ensure!(Instant::now() < deadline, "failed to drain it within {} s: {obstacle}", limit.as_secs());
        if obstacle != said {
            errln!("draining {node}: {obstacle}");
            said = obstacle;
        }
        sleep(POLL).await;
    }
}

/// Fails if an eviction would lose something, unless that is forced.
pub(super) async fn pods_to_evict(client: &Client, node: &str, force: bool) -> Result<Vec<Pod>> {
    select(running_on(client, node).await?, force)
}

async fn running_on(client: &Client, node: &str) -> Result<Vec<Pod>> {
    let selector = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let keep = |pod: Pod| Some(without_containers(pod));
    pages::list(Api::<Pod>::all(client.clone()), ListParams::default().fields(&selector), keep).await
}

/// A drain reads only a pod's metadata and volumes.
fn without_containers(pod: Pod) -> Pod {
    let spec = pod.spec.map(|spec| PodSpec { volumes: spec.volumes, ..PodSpec::default() });
    Pod { metadata: ObjectMeta { managed_fields: None, ..pod.metadata }, spec, status: None }
}

fn select(mut pods: Vec<Pod>, force: bool) -> Result<Vec<Pod>> {
    pods.retain(|pod| {
        controller_kind(pod) != Some("DaemonSet") && !pod.annotations().contains_key("kubernetes.io/config.mirror")
    });

    for pod in pods.iter().filter(|pod| !force && pod.metadata.deletion_timestamp.is_none()) {
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let loss = if controller_kind(pod).is_none() {
            "no controller that would replace it"
        } else if volumes.any(|volume| volume.empty_dir.is_some()) {
            "an emptyDir, whose data would be lost"
        } else {
            continue;
        };
        bail!("refused: pod {} has {loss} (--force overrides this check)", path(pod));
    }
    Ok(pods)
}

fn controller_kind(pod: &Pod) -> Option<&str> {
    pod.owner_references().iter().find(|owner| owner.controller == Some(true)).map(|owner| owner.kind.as_str())
}

fn path(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())
}

/// By its UID: a StatefulSet's next pod has the same name, on another node.
async fn evict(client: &Client, pod: &Pod) -> Result<()> {
    let name = pod.name_any();
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name},
        "deleteOptions": {"preconditions": {"uid": pod.uid()}},
    });

    let url = Url::object("v1", &pod.namespace().unwrap_or_default(), "pods", &name).segment("eviction");
    let request = http::Request::post(&*url).header(http::header::CONTENT_TYPE, "application/json");
    Ok(client.request::<Value>(request.body(eviction.to_string().into_bytes())?).await.map(drop)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(owner: &str, volumes: Value) -> Pod {
        let owner =
            json!({"apiVersion": "v1", "kind": owner, "name": "o", "uid": "1", "controller": !owner.is_empty()});
        serde_json::from_value(json!({"metadata": {"ownerReferences": [owner]}, "spec": {"volumes": volumes}})).unwrap()
    }

    #[test]
    fn daemons_stay_and_what_would_be_lost_needs_force() {
        let scratch = json!([{"name": "v", "emptyDir": {}}]);
        let replica = pod("ReplicaSet", json!([]));
        assert_eq!(select(vec![pod("DaemonSet", scratch.clone()), replica.clone()], false).unwrap(), [replica]);

        for precious in [pod("", json!([])), pod("ReplicaSet", scratch)] {
            assert!(select(vec![precious.clone()], false).is_err());
            assert_eq!(select(vec![precious], true).unwrap().len(), 1);
        }
    }
}
