//! The orders to delete local volumes, which a controller leaves in the Node's annotations.

use std::{io, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Node;
use kube::{
    ResourceExt as _,
    api::{Api, Patch, PatchParams},
};
use serde_json::json;
use tokio::sync::Notify;
use xebec_api::typed::csi::DELETE_LOCAL_PREFIX;
use xebec_client::Cache;

use super::api_error;

const RETRY: Duration = Duration::from_secs(30);

/// The handles of the volumes to delete.
pub(super) fn ordered(node: &Node) -> Vec<&str> {
    node.annotations().keys().filter_map(|key| key.strip_prefix(DELETE_LOCAL_PREFIX)).collect()
}

pub(super) async fn confirm(client: &kube::Client, node_name: &str, handle: &str) -> io::Result<()> {
    let key = format!("{DELETE_LOCAL_PREFIX}{handle}");
    let done = Patch::Merge(json!({"metadata": {"annotations": {key: null}}}));
    let patched = Api::<Node>::all(client.clone()).patch(node_name, &PatchParams::default(), &done).await;
    patched.map(drop).map_err(api_error::into_io)
}

/// For a hollow node, whose volumes have no data. `own` has only that Node.
pub(crate) async fn confirm_all(client: kube::Client, own: Cache<Node>) {
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    own.on_change(move |_| wake.notify_one());

    loop {
        changed.notified().await;
        let Some(node) = own.list().pop() else { continue };
        for handle in ordered(&node) {
            if let Err(error) = confirm(&client, &node.name_any(), handle).await {
                tracing::warn!(%error, "failed to confirm the deletion of a volume; retrying");
                tokio::time::sleep(RETRY).await;
                changed.notify_one();
                break;
            }
        }
    }
}
