//! The PersistentVolumes that name a node, in the API.
//!
//! A stock API server, and that of an earlier release, lets a node neither list nor annotate them. The controller of such a
//! release orders deletions in the Node's annotations instead.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::{
    ResourceExt as _,
    api::{Api, ListParams, Patch, PatchParams},
};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::{
    csi::{DELETE_LOCAL_PREFIX, LOCAL_DRIVER},
    local_volume::{DRIVER_FIELD, Directory, NODE_FIELD},
};
use xebec_client::{Cache, failure};

/// Time for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two requests to an API server that does not list a node's volumes, and to one that does not respond.
const UNSERVED_RETRY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);

pub(super) struct OwnVolumes {
    volumes: Api<PersistentVolume>,
    nodes: Api<Node>,
    pub(super) node_name: String,
}

impl OwnVolumes {
    pub(super) fn new(client: kube::Client, node_name: &str) -> Self {
        Self { volumes: Api::all(client.clone()), nodes: Api::all(client), node_name: node_name.to_owned() }
    }

    fn selector(&self) -> String {
        format!("{DRIVER_FIELD}={LOCAL_DRIVER},{NODE_FIELD}={}", self.node_name)
    }

    /// A consistent read of all of them; `None` if the API server does not serve that.
    pub(super) async fn list(&self) -> kube::Result<Option<Vec<Arc<PersistentVolume>>>> {
        match bounded(self.volumes.list(&ListParams::default().fields(&self.selector()))).await {
            Ok(listed) => Ok(Some(listed.into_iter().map(Arc::new).collect())),
            Err(error) if matches!(failure::status(&error), Some((400 | 403, _))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts a cache, once the API server serves the list.
    pub(super) async fn watch(&self, stop: CancellationToken) -> Cache<PersistentVolume> {
        loop {
            match self.list().await {
                Ok(Some(_)) => return Cache::builder(self.volumes.clone()).fields(&self.selector()).start(stop),
                Ok(None) => tokio::time::sleep(UNSERVED_RETRY).await,
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }

    /// Every API server allows this while a pod on the node has the volume's claim.
    pub(super) async fn get(&self, name: &str) -> kube::Result<PersistentVolume> {
        bounded(self.volumes.get(name)).await
    }

    /// Fails with a conflict if the volume has changed since it was read.
    pub(super) async fn record(&self, volume: &PersistentVolume, record: Directory) -> kube::Result<()> {
        let annotations = json!({Directory::ANNOTATION: record.as_str()});
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version(), "annotations": annotations}});
        bounded(self.volumes.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    pub(super) async fn remove_order(&self, handle: &str) -> kube::Result<()> {
        let patch = json!({"metadata": {"annotations": {format!("{DELETE_LOCAL_PREFIX}{handle}"): null}}});
        bounded(self.nodes.patch(&self.node_name, &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }
}

/// The handles that the Node orders deleted. `own` has only that Node.
pub(super) fn orders(own: &Cache<Node>) -> Vec<String> {
    let nodes = own.list();
    let keys = nodes.iter().flat_map(|node| node.annotations().keys());
    keys.filter_map(|key| key.strip_prefix(DELETE_LOCAL_PREFIX)).map(str::to_owned).collect()
}

async fn bounded<T>(request: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}
