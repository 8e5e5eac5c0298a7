//! Watches of what a run checks: ready nodes, ready pods, and nodes that stopped being ready.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use k8s_openapi::{api::core::v1::Node, apimachinery::pkg::apis::meta::v1::Time};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_api::typed::enums::PodConditionType;
use xebec_cached_pod::CachedPod;
use xebec_client::{Cache, SharedCaches};

/// The index of the ready pods, which it has under this same word.
const READY: &str = "ready";

pub struct Observer {
    nodes: Cache<Node>,
    pub pods: Cache<CachedPod>,
    lost: Arc<AtomicUsize>,
    _watches: DropGuard,
}

impl Observer {
    pub fn start(client: &kube::Client) -> Self {
        let stop = CancellationToken::new();
        let nodes = Cache::start(client.clone(), stop.clone());

        let lost = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&lost);
        nodes.on_change(move |change| {
            // By the transition time, so that a gap in the watch hides nothing.
            let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().and_then(ready_since));
            if old.is_some() && old != new {
                count.fetch_add(1, Ordering::Relaxed);
            }
        });

        let pods = SharedCaches::default().cached_pods(client, &stop);
        pods.add_index(READY, |pod| if is_ready(pod) { vec![READY.to_owned()] } else { Vec::new() });
        Self { nodes, pods, lost, _watches: stop.drop_guard() }
    }

    pub fn ready_nodes(&self) -> usize {
        self.nodes.list().iter().filter(|node| ready_since(node).is_some()).count()
    }

    pub fn ready_pods(&self) -> usize {
        self.pods.indexed_count(READY, READY)
    }

    pub fn lost_nodes(&self) -> usize {
        self.lost.load(Ordering::Relaxed)
    }
}

pub fn is_ready(pod: &CachedPod) -> bool {
    pod.true_condition(PodConditionType::Ready).is_some()
}

fn ready_since(node: &Node) -> Option<&Time> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True")?.last_transition_time.as_ref()
}
