//! Drivers register by a socket in `plugins_registry`; the node then publishes them in its CSINode. Device plugins and
//! DRA drivers register there too. Each socket is registered by itself, so a plugin that hangs delays no other.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt as _, SinkExt as _, StreamExt as _, channel::mpsc, stream::FuturesUnordered};
use k8s_openapi::api::{
    core::v1::Node,
    storage::v1::{CSIDriver, CSINode, CSINodeDriver, VolumeNodeResources},
};
use kube::{
    Resource as _,
    api::{Api, Patch, PatchParams, PostParams},
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;
use xebec_proto::{
    csi::v1::{Empty, NodeGetInfoResponse, node_client::NodeClient},
    pluginregistration::{InfoRequest, PluginInfo, RegistrationStatus, registration_client::RegistrationClient},
};

use super::{Csi, call};
use crate::{device_plugins, grpc_socket::unix_channel, kubelet::Kubelet, volumes::api_error};

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// First and longest pause after a registration has failed.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// A plugin answers `GetInfo` from memory.
const GET_INFO_TIMEOUT: Duration = Duration::from_secs(10);
/// Sockets that are registered, or wait for a retry, at one time. Further ones wait.
const REGISTRATIONS_MAX: usize = 256;
/// Levels of directories in which sockets are found.
const DEPTH_MAX: usize = 4;
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// A socket's path, inode and change time: a driver that restarts makes a new one.
type Socket = (PathBuf, u64, i64, i64);

/// The name of each socket's plugin, from when it has said it until its registration fails or the socket goes.
type Names = Mutex<HashMap<Socket, String>>;

impl Csi {
    pub(in crate::volumes) async fn register_drivers(&self, kubelet: &Arc<Kubelet>) {
        let dir = self.dir.join("plugins_registry");
        for dir in [&dir, &self.dir.join("plugins"), &self.dir.join("pods")] {
            if let Err(error) = fs::create_dir_all(dir) {
                tracing::error!(dir = %dir.display(), %error, "failed to create a directory for CSI drivers");
            }
        }
        let names = &Names::default();
        let (found, sockets) = mpsc::channel::<(Socket, CancellationToken)>(0);
        let registering = sockets.for_each_concurrent(REGISTRATIONS_MAX, |(socket, gone)| async move {
            gone.run_until_cancelled(self.register_until_done(kubelet, &socket, names)).await;
        });
        tokio::join!(self.scan(&dir, found, names), registering.boxed());
    }

    /// Reports new sockets, and withdraws the drivers whose sockets have gone.
    async fn scan(&self, dir: &Path, mut found: mpsc::Sender<(Socket, CancellationToken)>, names: &Names) {
        let began = Instant::now();
        let mut known = HashMap::<Socket, DropGuard>::new();
        let mut is_published = false;
        loop {
            let present = sockets(dir);
            known.retain(|socket, _| present.contains(socket));
            names.lock().retain(|socket, _| present.contains(socket));
            for socket in present {
                if !known.contains_key(&socket) {
                    let gone = CancellationToken::new();
                    known.insert(socket.clone(), gone.clone().drop_guard());
                    found.send((socket, gone)).await.ok();
                }
            }

            let is_registered = |name: &str| names.lock().values().any(|own| own == name);
            is_published &= self.drivers.0.lock().extract_if(|name, _| !is_registered(name)).count() == 0;
            if !is_published {
                // After a restart of the agent, the CSINode's drivers stay until all plugins have had time to say their names.
                let are_names_known = names.lock().len() == known.len() || began.elapsed() > GET_INFO_TIMEOUT;
                let withdraw = |drivers: &mut Vec<CSINodeDriver>| {
                    drivers.retain(|driver| !are_names_known || is_registered(&driver.name));
                };
                match self.update_csi_node(withdraw).await {
                    Ok(()) => is_published = are_names_known,
                    Err(error) => tracing::debug!(%error, "failed to update the CSINode; retrying"),
                }
            }

            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    }

    async fn register_until_done(&self, kubelet: &Arc<Kubelet>, socket: &Socket, names: &Names) {
        let mut pause = RETRY_MIN;
        while let Err(error) = self.register(kubelet, socket, names).await {
            names.lock().remove(socket);
            tracing::warn!(socket = %socket.0.display(), %error, "failed to register a plugin; retrying");
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    async fn register(&self, kubelet: &Arc<Kubelet>, found: &Socket, names: &Names) -> io::Result<()> {
        let socket = found.0.as_path();
        let mut plugin = RegistrationClient::new(unix_channel(socket.to_owned()));
        let info = tokio::time::timeout(GET_INFO_TIMEOUT, call("GetInfo", plugin.get_info(InfoRequest {}))).await??;
        names.lock().insert(found.clone(), info.name.clone());

        let result = match info.r#type.as_str() {
            "DevicePlugin" => device_plugins::add_discovered(kubelet, &info, endpoint(&info, socket)),
            "DRAPlugin" => match &kubelet.settings.dynamic_resources {
                Some(resources) => resources.drivers.register(&info, socket, endpoint(&info, socket)),
                None => Err(io::ErrorKind::Unsupported.into()),
            },
            _ => self.add_driver(&info, socket).await,
        };

        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
        let notified = call("NotifyRegistrationStatus", plugin.notify_registration_status(status)).await;
        result.and(notified).map(drop)
    }

    pub(super) async fn add_driver(&self, info: &PluginInfo, socket: &Path) -> io::Result<()> {
        if info.r#type != "CSIPlugin"
            || !info.supported_versions.iter().any(|version| version.trim_start_matches('v').starts_with("1."))
        {
            return Err(io::Error::other(format!(
                "only CSI 1.x is supported, not {} {}",
                info.r#type,
                info.supported_versions.join(", ")
            )));
        }

        let channel = unix_channel(endpoint(info, socket));
        self.publish_driver(&info.name, NodeClient::new(channel.clone())).await?;
        self.drivers.0.lock().insert(info.name.clone(), channel);
        tracing::info!(driver = info.name, "CSI driver registered");
        Ok(())
    }

    /// Asks drivers for their attach limit again, as often as their `nodeAllocatableUpdatePeriodSeconds` says.
    pub(in crate::volumes) async fn update_attach_limits(&self) {
        let mut busy = HashSet::<String>::new();
        let mut updates = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(name) = updates.next() => busy.retain(|other| *other != name),
                () = tokio::time::sleep(SCAN_INTERVAL) => {}
            }

            // Each by itself, so that a driver that hangs delays no other.
            let drivers = self.drivers.0.lock().clone();
            for (name, channel) in drivers {
                if busy.insert(name.clone()) {
                    updates.push(async move {
                        let pause = self.update_attach_limit(&name, NodeClient::new(channel)).await;
                        tokio::time::sleep(pause.max(SCAN_INTERVAL)).await;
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
        let Some(seconds) = seconds else { return RETRY_MAX };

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

/// Where a plugin serves its own API.
fn endpoint(info: &PluginInfo, socket: &Path) -> PathBuf {
    if info.endpoint.is_empty() { socket.to_owned() } else { info.endpoint.trim_start_matches("unix://").into() }
}

/// As a kubelet, also in subdirectories.
fn sockets(dir: &Path) -> Vec<Socket> {
    let mut sockets = Vec::new();
    let mut dirs = vec![(dir.to_owned(), 1)];
    while let Some((dir, depth)) = dirs.pop() {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.')) {
            let Ok(found) = entry.metadata() else { continue };
            if found.file_type().is_socket() {
                sockets.push((entry.path(), found.ino(), found.ctime(), found.ctime_nsec()));
            } else if found.is_dir() && depth < DEPTH_MAX {
                dirs.push((entry.path(), depth + 1));
            }
        }
    }
    sockets
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_visible_sockets_are_plugins_and_a_replaced_one_is_new() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("vendor")).unwrap();
        let [visible, hidden] = ["vendor/a.sock", ".b.sock"].map(|name| dir.path().join(name));
        let _listeners = [&visible, &hidden].map(|path| UnixListener::bind(path).unwrap());
        fs::write(dir.path().join("file"), "").unwrap();

        let before = sockets(dir.path());
        assert_eq!(before.len(), 1);
        assert_eq!(before[0].0, visible);

        fs::rename(hidden, visible).unwrap();
        assert_ne!(sockets(dir.path())[0], before[0]);
    }
}
