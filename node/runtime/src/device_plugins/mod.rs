//! Device plugins (KEP-3573): they register on a unix socket, list their devices, and prepare them for containers.

mod allocate;
mod registration;

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use tonic::transport::Channel;
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    device_health::{self, ContainerHealth},
    devices::Inventory,
    resource_managers::{DeviceNodes, Devices, NumaMask},
};
use xebec_proto::device_plugin::{Device, DevicePluginOptions, device_plugin_client::DevicePluginClient};

pub(crate) use registration::DeviceRegistry;

/// The file in the data directory that keeps the inventory.
const CHECKPOINT: &str = "devices.json";

/// A registered plugin.
#[derive(Clone)]
struct Plugin {
    client: DevicePluginClient<Channel>,
    options: DevicePluginOptions,
    /// Cancelled when another plugin registers for its resource.
    replaced: tokio_util::sync::CancellationToken,
}

/// The plugins of a node, and their devices.
pub struct DevicePlugins {
    dir: PathBuf,
    checkpoint: PathBuf,
    inventory: Mutex<Inventory>,
    numa_nodes: Mutex<DeviceNodes>,
    /// By resource name.
    plugins: Mutex<HashMap<String, Plugin>>,
    /// Held from choosing devices until they are recorded. By resource name, so that a plugin that hangs delays no other.
    turns: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl DevicePlugins {
    /// Loads the assignments that were saved in `data_dir`. Plugins have their sockets in `dir`.
    ///
    /// # Errors
    /// The saved file cannot be read. Starting without it could give one device to two containers.
    pub fn open(dir: &Path, data_dir: &Path) -> io::Result<Self> {
        let checkpoint = data_dir.join(CHECKPOINT);
        let inventory = match fs::read(&checkpoint) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Inventory::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        let remedy =
            |error| io::Error::other(format!("{}: {error}; drain the node and delete the file", checkpoint.display()));
        let inventory = Mutex::new(inventory.map_err(remedy)?);

        Ok(Self {
            dir: dir.to_owned(),
            checkpoint,
            inventory,
            numa_nodes: Mutex::default(),
            plugins: Mutex::default(),
            turns: Mutex::default(),
        })
    }

    pub(crate) fn inventory(&self) -> Inventory {
        self.inventory.lock().clone()
    }

    /// The devices and their NUMA nodes.
    pub(crate) fn devices(&self) -> Devices {
        let inventory = self.inventory();
        Devices { inventory, nodes: self.numa_nodes.lock().clone() }
    }

    /// Records the NUMA nodes of the devices that a plugin lists.
    fn set_numa_nodes(&self, resource: &str, devices: &[Device]) {
        let mut by_id = BTreeMap::new();
        for device in devices {
            // Plugins pass on the kernel's -1 for a device without a node.
            let nodes = device.topology.iter().flat_map(|topology| &topology.nodes);
            let mask: NumaMask = nodes.filter_map(|node| u16::try_from(node.id).ok()).collect();
            if !mask.is_empty() {
                by_id.insert(device.id.clone(), mask);
            }
        }
        self.numa_nodes.lock().insert(resource.to_owned(), by_id);
    }

    pub(crate) fn health(&self, pod_uid: &str, container: &str) -> ContainerHealth {
        device_health::of_plugins(&self.inventory.lock(), pod_uid, container)
    }

    /// Frees the devices of the pods whose UID `is_gone`.
    pub(crate) fn release(&self, is_gone: impl Fn(&str) -> bool) {
        let mut inventory = self.inventory.lock();
        if inventory.release(is_gone)
            && let Err(error) = self.save(&inventory)
        {
            tracing::warn!(%error, "failed to save device assignments");
        }
    }

    fn save(&self, inventory: &Inventory) -> io::Result<()> {
        // A plugin's response may hold credentials.
        write_atomically(&self.checkpoint, serde_json::to_vec(inventory)?, 0o600)
    }
}
