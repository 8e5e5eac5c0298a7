//! The local volumes of a hollow node, which have no data.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use k8s_openapi::api::core::v1::Node;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use xebec_client::Cache;
use xebec_node_core::local_volume::{Observed, Step};

use super::own_volumes::{self, OwnVolumes};

/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// Confirms every deletion, until it is dropped. `own` has only this node's Node.
pub(crate) async fn confirm_deletions(client: kube::Client, node_name: String, own: Cache<Node>) {
    let api = OwnVolumes::new(client, &node_name);
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let changed = Arc::new(Notify::new());
    let cache = OnceLock::new();

    let wake = changed.clone();
    own.on_change(move |_| wake.notify_one());
    let watching = async {
        let wake = changed.clone();
        let volumes = api.watch(stop).await;
        cache.get_or_init(|| volumes).on_change(move |_| wake.notify_one());
    };

    let confirming = async {
        loop {
            changed.notified().await;
            let volumes = cache.get().map(Cache::list).unwrap_or_default();
            let observed =
                Observed { volumes, is_listed: true, orders: own_volumes::orders(&own), ..Default::default() };
            if let Err(error) = confirm(&api, &observed).await {
                tracing::warn!(%error, "failed to confirm the deletion of a volume; retrying");
                tokio::time::sleep(RETRY).await;
                changed.notify_one();
            }
        }
    };
    tokio::join!(watching, confirming);
}

/// Returns the first error.
async fn confirm(api: &OwnVolumes, observed: &Observed) -> kube::Result<()> {
    let mut result = Ok(());
    for step in observed.plan().into_values().flatten() {
        result = result.and(match step {
            Step::Record(volume, record) => api.record(&volume, record).await,
            Step::RemoveOrder(handle) => api.remove_order(&handle).await,
            Step::MoveAside | Step::MoveBack => Ok(()),
        });
    }
    result
}
