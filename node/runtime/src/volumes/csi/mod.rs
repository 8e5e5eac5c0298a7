//! CSI drivers: their registration, and the staging, publishing and expansion of their volumes.

mod expand;
mod publish;
mod registration;
mod source;
mod stats;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tonic::{Code, Status, transport::Channel};
use xebec_proto::csi::v1::node_client::NodeClient;

pub(super) use self::source::Source;
pub(crate) use self::stats::DriverStats;
use super::{api_error, locks::VolumeLocks, records::Records};

/// Time for one call of a driver, as upstream's `csiTimeout`.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The registered drivers, by name.
#[derive(Clone, Default)]
struct Drivers(Arc<Mutex<HashMap<String, Channel>>>);

impl Drivers {
    fn channel(&self, name: &str) -> io::Result<Channel> {
        let channel = self.0.lock().get(name).cloned();
        channel.ok_or_else(|| {
            io::Error::other(format!("driver name {name} not found in the list of registered CSI drivers"))
        })
    }
}

pub(crate) struct Csi {
    /// `--kubelet-dir`.
    dir: PathBuf,
    node_name: String,
    client: kube::Client,
    records: Arc<Records>,
    drivers: Drivers,
    /// The unique names of the volumes that this process has staged. Their further pods only publish them.
    staged: Mutex<BTreeSet<String>>,
    /// By the volume's unique name: a driver gets one call at a time for a volume.
    locks: VolumeLocks,
    /// The size in bytes that each published volume was last seen with on this node, by its target.
    sizes: Mutex<HashMap<PathBuf, i64>>,
    /// What the Node's `volumesInUse` was last set to.
    reported: tokio::sync::Mutex<Option<BTreeSet<String>>>,
    /// Held during an update of the CSINode: drivers register side by side.
    csi_node_turn: tokio::sync::Mutex<()>,
}

impl Csi {
    pub(super) fn new(dir: PathBuf, node_name: &str, client: kube::Client, records: Arc<Records>) -> Self {
        let (drivers, staged, locks, sizes, reported, csi_node_turn) = Default::default();
        Self {
            dir,
            node_name: node_name.to_owned(),
            client,
            records,
            drivers,
            staged,
            locks,
            sizes,
            reported,
            csi_node_turn,
        }
    }

    fn driver(&self, name: &str) -> io::Result<NodeClient<Channel>> {
        self.drivers.channel(name).map(NodeClient::new)
    }

    /// Makes the next report a write if another writer has changed the Node's list.
    pub(super) async fn check_in_use(&self, node: &Node) {
        let listed = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
        let listed: BTreeSet<String> = listed.cloned().collect();
        self.reported.lock().await.take_if(|reported| *reported != listed);
    }

    pub(super) fn in_use(&self) -> BTreeSet<String> {
        let volumes = self.records.csi_volumes();
        volumes.iter().filter(|volume| volume.is_attachable).map(|volume| volume.unique_name()).collect()
    }

    /// Tells the attach-detach controller which volumes it must not detach.
    pub(super) async fn report_in_use(&self) -> io::Result<()> {
        let mut reported = self.reported.lock().await;
        let in_use = self.in_use();

        if reported.as_ref() != Some(&in_use) {
            // After a failed patch, the stored list is unknown.
            *reported = None;
            let patch = Patch::Merge(json!({"status": {"volumesInUse": in_use}}));
            Api::<Node>::all(self.client.clone())
                .patch_status(&self.node_name, &PatchParams::default(), &patch)
                .await
                .map_err(api_error::into_io)?;
            *reported = Some(in_use);
        }
        Ok(())
    }
}

/// A call that a driver has failed.
#[derive(Debug, thiserror::Error)]
#[error("{name}: rpc error: code = {:?} desc = {}", status.code(), status.message())]
struct CallError {
    name: &'static str,
    status: Status,
}

/// Bounds a plugin's RPC in time, and words its failure as a kubelet does.
pub(crate) async fn call<T>(
    name: &'static str,
    rpc: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> io::Result<T> {
    let timed_out = |_| Err(Status::deadline_exceeded(format!("the driver did not respond within {CALL_TIMEOUT:?}")));
    let response = tokio::time::timeout(CALL_TIMEOUT, rpc).await.unwrap_or_else(timed_out);
    response.map(tonic::Response::into_inner).map_err(|status| io::Error::other(CallError { name, status }))
}

fn status_of(error: &io::Error) -> Option<&Status> {
    Some(&error.get_ref()?.downcast_ref::<CallError>()?.status)
}

/// Whether a failed call may still be running in the driver, or may have succeeded there.
fn is_uncertain(error: &io::Error) -> bool {
    let transient =
        [Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable, Code::ResourceExhausted, Code::Aborted];
    // A status with a source comes from a broken connection, not from the driver.
    status_of(error)
        .is_some_and(|status| transient.contains(&status.code()) || std::error::Error::source(status).is_some())
}
