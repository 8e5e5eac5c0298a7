//! Keeps a mirror pod in the API for each static pod, with its status.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, DeleteParams, PostParams, Preconditions};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use xebec_client::{Cache, ObjectKey, error_text::with_causes, failure};
use xebec_node_core::{pod, static_pod};

use super::{
    Kubelet,
    report::{Extras, Reporter},
};

/// Time between two comparisons of static pods and their mirrors.
const PERIOD: Duration = Duration::from_secs(1);
/// Pause after a failed write, which admission may reject for good.
const RETRY: Duration = Duration::from_secs(10);

/// `pods` must be synced, and hold this node's pods.
pub(super) async fn run(kubelet: Arc<Kubelet>, client: kube::Client, pods: Cache<Pod>, nodes: Cache<Node>) {
    let node_name = &kubelet.settings.node_name;
    // By the mirror's UID.
    let mut reporters: HashMap<String, (Reporter, DropGuard)> = HashMap::new();
    let mut writes_due = Instant::now();

    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(mut unmirrored) = kubelet.static_pods.lock().clone() else { continue };
        let mut mirrors = pods.list();
        mirrors.retain(|pod| static_pod::mirrored_uid(pod).is_some());
        reporters.retain(|uid, _| mirrors.iter().any(|mirror| pod::uid(mirror) == uid));

        // A current mirror gets its static pod's status; any other is deleted.
        let mut stale = Vec::new();
        for mirror in &mirrors {
            let is_source = |pod: &Arc<Pod>| Some(pod::uid(pod)) == static_pod::mirrored_uid(mirror);
            if !unmirrored.iter().any(is_source) || mirror.metadata.deletion_timestamp.is_some() {
                stale.push(mirror);
            } else if let Some(status) = kubelet.pods().into_iter().find(is_source).and_then(|pod| pod.status.clone()) {
                let stop = kubelet.stop.child_token();
                let spawn = || (Reporter::spawn(Some(client.clone()), mirror, stop.clone()), stop.clone().drop_guard());
                reporters.entry(pod::uid(mirror).to_owned()).or_insert_with(spawn).0.send(
                    Arc::new(status),
                    Extras::default(),
                    mirror,
                );
            }

            // Even a stale mirror holds the name, so its successor is created in a later round.
            unmirrored
                .retain(|pod| (pod::namespace(pod), pod::name(pod)) != (pod::namespace(mirror), pod::name(mirror)));
        }

        let node_uid = nodes.get(&ObjectKey::cluster(node_name)).and_then(|node| node.metadata.uid.clone());
        let Some(node_uid) = node_uid else { continue };
        if Instant::now() < writes_due {
            continue;
        }

        let missing: Vec<Pod> = unmirrored.iter().map(|pod| static_pod::mirror(pod, node_name, &node_uid)).collect();
        for pod in stale.into_iter().map(AsRef::as_ref).chain(&missing) {
            if let Err(error) = delete_or_create(&client, pod).await {
                tracing::warn!(
                    pod = pod::name(pod),
                    namespace = pod::namespace(pod),
                    error = with_causes(&error),
                    "failed to write a mirror pod"
                );
                writes_due = Instant::now() + RETRY;
            }
        }
    }
}

/// Deletes a mirror that came from the API server, and creates one that has no UID yet.
async fn delete_or_create(client: &kube::Client, mirror: &Pod) -> Result<(), kube::Error> {
    let api = Api::<Pod>::namespaced(client.clone(), pod::namespace(mirror));
    let Some(uid) = mirror.metadata.uid.clone() else {
        return api.create(&PostParams::default(), mirror).await.map(drop);
    };
    let preconditions = Some(Preconditions { uid: Some(uid), resource_version: None });
    let params = DeleteParams { grace_period_seconds: Some(0), preconditions, ..DeleteParams::default() };
    match api.delete(pod::name(mirror), &params).await {
        Err(error) if !failure::is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}
