//! Finds CSI drivers, device plugins and DRA drivers by their sockets in `plugins_registry`, as upstream's plugin watcher.
//! Each socket is registered by itself, so a plugin that hangs delays no other.

use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{FutureExt as _, SinkExt as _, StreamExt as _, channel::mpsc};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_proto::pluginregistration::{
    InfoRequest, PluginInfo, RegistrationStatus, registration_client::RegistrationClient,
};

use crate::{
    device_plugins::DeviceRegistry,
    dra::DynamicResources,
    grpc_socket::unix_channel,
    volumes::csi::{Csi, call},
};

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

/// A socket's path, inode and change time: a driver that restarts makes a new one.
type Socket = (PathBuf, u64, i64, i64);

/// The name of each socket's plugin, from when it has said it until its registration fails or the socket goes.
type Names = Mutex<HashMap<Socket, String>>;

/// What takes each type of plugin. A type without one is rejected.
pub(crate) struct PluginWatcher<'a> {
    pub(crate) kubelet_dir: &'a Path,
    pub(crate) csi: &'a Csi,
    pub(crate) devices: Option<&'a DeviceRegistry>,
    pub(crate) dynamic_resources: Option<&'a DynamicResources>,
}

impl PluginWatcher<'_> {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let dir = self.kubelet_dir.join("plugins_registry");
        for dir in [&dir, &self.kubelet_dir.join("plugins"), &self.kubelet_dir.join("pods")] {
            if let Err(error) = fs::create_dir_all(dir) {
                tracing::error!(dir = %dir.display(), %error, "failed to create a directory for CSI drivers");
            }
        }
        let names = &Names::default();
        let (found, sockets) = mpsc::channel::<(Socket, CancellationToken)>(0);
        let registering = sockets.for_each_concurrent(REGISTRATIONS_MAX, |(socket, gone)| async move {
            gone.run_until_cancelled(self.register_until_done(&socket, names)).await;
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
            is_published &= !self.csi.remove_drivers(is_registered);
            if !is_published {
                // After a restart of the agent, the CSINode's drivers stay until all plugins have had time to say their names.
                let are_names_known = names.lock().len() == known.len() || began.elapsed() > GET_INFO_TIMEOUT;
                match self.csi.withdraw_drivers(|name| !are_names_known || is_registered(name)).await {
                    Ok(()) => is_published = are_names_known,
                    Err(error) => tracing::debug!(%error, "failed to update the CSINode; retrying"),
                }
            }

            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    }

    async fn register_until_done(&self, socket: &Socket, names: &Names) {
        let mut pause = RETRY_MIN;
        while let Err(error) = self.register(socket, names).await {
            names.lock().remove(socket);
            tracing::warn!(socket = %socket.0.display(), %error, "failed to register a plugin; retrying");
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    async fn register(&self, found: &Socket, names: &Names) -> io::Result<()> {
        let socket = found.0.as_path();
        let mut plugin = RegistrationClient::new(unix_channel(socket.to_owned()));
        let info = tokio::time::timeout(GET_INFO_TIMEOUT, call("GetInfo", plugin.get_info(InfoRequest {}))).await??;
        names.lock().insert(found.clone(), info.name.clone());

        let result = self.add(&info, socket).await;
        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
        let notified = call("NotifyRegistrationStatus", plugin.notify_registration_status(status)).await;
        result.and(notified).map(drop)
    }

    async fn add(&self, info: &PluginInfo, socket: &Path) -> io::Result<()> {
        let endpoint = endpoint(info, socket);
        match info.r#type.as_str() {
            "DevicePlugin" => self.devices.ok_or(io::ErrorKind::Unsupported)?.add_discovered(info, endpoint),
            "DRAPlugin" => {
                let resources = self.dynamic_resources.ok_or(io::ErrorKind::Unsupported)?;
                resources.drivers.register(info, socket, endpoint)
            }
            _ => self.csi.add_driver(info, &endpoint).await,
        }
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
