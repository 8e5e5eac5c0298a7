//! CSI drivers: their registration, and the staging, publishing and expansion of their volumes.

mod publish;
mod registration;
mod source;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::OwnedMutexGuard;
use tonic::transport::Channel;
use xebec_node_core::{pod, validate::path_component};
use xebec_proto::csi::v1::node_client::NodeClient;

pub(super) use self::source::Source;
use super::records::Records;

/// Time for one call of a driver, as upstream's `csiTimeout`.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Csi {
    /// `--kubelet-dir`.
    dir: PathBuf,
    pub(super) node_name: String,
    pub(super) client: kube::Client,
    records: Arc<Records>,
    drivers: Mutex<HashMap<String, NodeClient<Channel>>>,
    /// By the volume's unique name: a driver gets one call at a time for a volume.
    locks: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
    /// What the Node's `volumesInUse` was last set to.
    reported: tokio::sync::Mutex<Option<BTreeSet<String>>>,
}

impl Csi {
    pub(super) fn new(dir: PathBuf, node_name: &str, client: kube::Client, records: Arc<Records>) -> Self {
        let (drivers, locks, reported) = Default::default();
        Self { dir, node_name: node_name.to_owned(), client, records, drivers, locks, reported }
    }

    /// Below the path that drivers' manifests mount.
    pub(super) fn pod_dir(&self, pod: &Pod) -> PathBuf {
        self.dir.join("pods").join(&*path_component(pod::uid(pod)))
    }

    fn driver(&self, name: &str) -> io::Result<NodeClient<Channel>> {
        let driver = self.drivers.lock().get(name).cloned();
        driver.ok_or_else(|| {
            io::Error::other(format!("driver name {name} not found in the list of registered CSI drivers"))
        })
    }

    async fn lock(&self, unique_name: String) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&unique_name).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(unique_name, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Tells the attach-detach controller which volumes it must not detach.
    pub(super) async fn report_in_use(&self) -> io::Result<()> {
        let mut reported = self.reported.lock().await;
        let volumes = self.records.csi_volumes();
        let in_use: BTreeSet<String> =
            volumes.iter().filter(|volume| volume.is_attachable).map(|volume| volume.unique_name()).collect();
        if reported.as_ref() != Some(&in_use) {
            *reported = None;
            let patch = Patch::Merge(json!({"status": {"volumesInUse": in_use}}));
            Api::<Node>::all(self.client.clone())
                .patch_status(&self.node_name, &PatchParams::default(), &patch)
                .await
                .map_err(io::Error::other)?;
            *reported = Some(in_use);
        }
        Ok(())
    }
}

async fn call<T>(name: &str, rpc: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>) -> io::Result<T> {
    match tokio::time::timeout(CALL_TIMEOUT, rpc).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => {
            Err(io::Error::other(format!("{name}: rpc error: code = {:?} desc = {}", status.code(), status.message())))
        }
        Err(_) => Err(io::Error::other(format!("{name}: the driver did not respond within {CALL_TIMEOUT:?}"))),
    }
}
