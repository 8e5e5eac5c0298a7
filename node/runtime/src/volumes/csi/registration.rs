//! The registered CSI drivers, which the node publishes in its CSINode.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    path::Path,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::api::{
    core::v1::Node,
    storage::v1::{CSIDriver, CSINode, CSINodeDriver, VolumeNodeResources},
};
use kube::{
    Resource as _,
    api::{Api, Patch, PatchParams, PostParams},
};
use serde_json::json;
use tonic::transport::Channel;
use xebec_proto::{
    csi::v1::{Empty, NodeGetInfoResponse, node_client::NodeClient},
    pluginregistration::PluginInfo,
};

use super::{Csi, call};
use crate::{grpc_socket::unix_channel, volumes::api_error};

/// Time between two looks for drivers whose attach limit is due, and the shortest between two updates of one.
const UPDATE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time after which the CSIDriver of a driver without an update period is read again.
const PERIOD_RECHECK: Duration = Duration::from_secs(120);
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

impl Csi {
    /// Forgets the drivers whose names `keep` rejects, and returns whether there were any.
    pub(crate) fn remove_drivers(&self, keep: impl Fn(&str) -> bool) -> bool {
        self.drivers.0.lock().extract_if(|name, _| !keep(name)).count() > 0
    }

    /// Removes the drivers whose names `keep` rejects from the CSINode, which it creates if there is none.
    pub(crate) async fn withdraw_drivers(&self, keep: impl Fn(&str) -> bool) -> Result<(), kube::Error> {
        self.update_csi_node(|drivers| drivers.retain(|driver| keep(&driver.name))).await
    }

    pub(crate) async fn add_driver(&self, info: &PluginInfo, endpoint: &Path) -> io::Result<()> {
        if info.r#type != "CSIPlugin"
            || !info.supported_versions.iter().any(|version| version.trim_start_matches('v').starts_with("1."))
        {
            return Err(io::Error::other(format!(
                "only CSI 1.x is supported, not {} {}",
                info.r#type,
                info.supported_versions.join(", ")
            )));
        }

        let channel = unix_channel(endpoint.to_owned());
        self.publish_driver(&info.name, NodeClient::new(channel.clone())).await?;
        self.drivers.0.lock().insert(info.name.clone(), channel);
        tracing::info!(driver = info.name, "CSI driver registered");
        Ok(())
    }

    /// Asks drivers for their attach limit again, as often as their `nodeAllocatableUpdatePeriodSeconds` says.
    pub(crate) async fn update_attach_limits(&self) {
        let mut busy = HashSet::<String>::new();
        let mut updates = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(name) = updates.next() => busy.retain(|other| *other != name),
                () = tokio::time::sleep(UPDATE_INTERVAL_MIN) => {}
            }

            // Each by itself, so that a driver that hangs delays no other.
            let drivers = self.drivers.0.lock().clone();
            for (name, channel) in drivers {
                if busy.insert(name.clone()) {
                    updates.push(async move {
                        let pause = self.update_attach_limit(&name, NodeClient::new(channel)).await;
                        tokio::time::sleep(pause.max(UPDATE_INTERVAL_MIN)).await;
                        name
                    });
                }
            }
        }
    }

    /// Returns the time until the next update.
    pub(super) async fn update_attach_limit(&self, name: &str, driver: NodeClient<Channel>) -> Duration {
        let object = Api::<CSIDriver>::all(self.client.clone()).get(name).await.ok();
        let seconds = object.and_then(|object| u32::try_from(object.spec.node_allocatable_update_period_seconds?).ok());
        let Some(seconds) = seconds else { return PERIOD_RECHECK };

        if let Err(error) = self.publish_driver(name, driver).await {
            tracing::warn!(driver = name, %error, "failed to update a CSI driver's attach limit");
        }
        Duration::from_secs(seconds.into())
    }

    /// Writes a driver's ID, topology and attach limit to the Node and the CSINode.
    async fn publish_driver(&self, name: &str, mut driver: NodeClient<Channel>) -> io::Result<()> {
        let NodeGetInfoResponse { node_id, max_volumes_per_node, accessible_topology } =
            call("NodeGetInfo", driver.node_get_info(Empty {})).await?;
        let labels: BTreeMap<String, String> =
            accessible_topology.into_iter().flat_map(|topology| topology.segments).collect();

        // Volumes are bound by these labels, so a driver must not change them.
        let node = Api::<Node>::all(self.client.clone()).get(&self.node_name).await.map_err(api_error::into_io)?;
        for (key, existing) in node.metadata.labels.iter().flatten() {
            if let Some(value) = labels.get(key).filter(|value| *value != existing) {
                return Err(io::Error::other(format!(
                    "detected topology value collision: {key} is {existing:?} on the Node, not {value:?}"
                )));
            }
        }

        let count = Some(i32::try_from(max_volumes_per_node).unwrap_or(i32::MAX)).filter(|count| *count > 0);
        let entry = CSINodeDriver {
            name: name.to_owned(),
            node_id,
            topology_keys: Some(labels.keys().cloned().collect()),
            allocatable: count.map(|count| VolumeNodeResources { count: Some(count) }),
        };

        let published = async {
            let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
            Api::<Node>::all(self.client.clone()).patch(&self.node_name, &PatchParams::default(), &patch).await?;

            // A driver's ID and topology are immutable, so an entry with others goes first.
            let is_outdated = |other: &CSINodeDriver| {
                other.name == entry.name
                    && (other.node_id != entry.node_id || !other.topology_keys.iter().flatten().eq(labels.keys()))
            };
            self.update_csi_node(|drivers| drivers.retain(|other| !is_outdated(other))).await?;
            self.update_csi_node(|drivers| match drivers.iter_mut().find(|other| other.name == entry.name) {
                Some(known) => known.clone_from(&entry),
                None => drivers.push(entry.clone()),
            })
            .await
        };
        published.await.map_err(api_error::into_io)
    }

    async fn update_csi_node(&self, change: impl FnOnce(&mut Vec<CSINodeDriver>)) -> Result<(), kube::Error> {
        let _turn = self.csi_node_turn.lock().await;
        let nodes = Api::<Node>::all(self.client.clone());
        let api = Api::<CSINode>::all(self.client.clone());
        let node = nodes.get(&self.node_name).await?;
        let old = api.get_opt(&self.node_name).await?;

        let mut new = old.clone().unwrap_or_default();
        new.metadata.name = Some(self.node_name.clone());
        new.metadata.owner_references = node.owner_ref(&()).map(|owner| vec![owner]);
        change(&mut new.spec.drivers);
        match old {
            None => drop(api.create(&PostParams::default(), &new).await?),
            Some(old) if old != new => drop(api.replace(&self.node_name, &PostParams::default(), &new).await?),
            Some(_) => {}
        }

        let ids: BTreeMap<_, _> = new.spec.drivers.iter().map(|driver| (&driver.name, &driver.node_id)).collect();
        let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
        if node.metadata.annotations.as_ref().and_then(|all| all.get(NODE_IDS)) != ids.as_ref() {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_IDS: ids}}}));
            nodes.patch(&self.node_name, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }
}
