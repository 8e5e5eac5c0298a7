//! The `Registration` service, and the stream of devices from each plugin.

use std::{collections::BTreeSet, fs, io, os::unix::fs::FileTypeExt, path::PathBuf, sync::Arc, time::Duration};

use tokio::{net::UnixListener, sync::watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, service::Routes};
use xebec_node_core::devices::{self, Inventory};
use xebec_proto::{
    device_plugin::{
        DevicePluginOptions, Empty, RegisterRequest,
        device_plugin_client::DevicePluginClient,
        registration_server::{Registration, RegistrationServer},
    },
    pluginregistration::PluginInfo,
};

use super::{DevicePlugins, Plugin};
use crate::{
    grpc_socket::{self, unix_channel},
    node_state::SharedNodeState,
};

/// The socket's name, which plugins have built in.
const SOCKET: &str = "kubelet.sock";
const API_VERSION: &str = "v1beta1";
/// Time for a plugin that has registered to serve its own socket, and the pause between attempts to reach it.
const CONNECT_MAX: Duration = Duration::from_secs(10);
const CONNECT_RETRY: Duration = Duration::from_millis(200);
/// Time for a plugin to return before its devices leave the Node's capacity (upstream's `endpointStopGracePeriod`).
const RETURN_MAX: Duration = Duration::from_secs(300);
/// The most resources that plugins may register.
const RESOURCES_MAX: usize = 256;

/// Takes the registrations of plugins, and keeps the inventory and the node's state current with their devices.
#[derive(Clone)]
pub(crate) struct DeviceRegistry {
    devices: Arc<DevicePlugins>,
    node_state: SharedNodeState,
    /// The UIDs that [`Self::next_affected_pods`] has yet to return.
    affected_pods: watch::Sender<BTreeSet<String>>,
    stop: CancellationToken,
}

#[tonic::async_trait]
impl Registration for DeviceRegistry {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let RegisterRequest { version, endpoint, resource_name, options } = request.into_inner();
        if version != API_VERSION {
            return Err(Status::invalid_argument(format!(
                "requested API version {version:?} is not supported; use {API_VERSION}"
            )));
        }
        if endpoint.is_empty() || endpoint.contains('/') {
            return Err(Status::invalid_argument(format!("the endpoint {endpoint:?} is not a file name")));
        }

        self.add(resource_name, self.devices.dir.join(endpoint), options.unwrap_or_default())?;
        Ok(Response::new(Empty {}))
    }
}

impl DeviceRegistry {
    pub(crate) fn new(devices: Arc<DevicePlugins>, node_state: SharedNodeState, stop: CancellationToken) -> Self {
        Self { devices, node_state, affected_pods: watch::Sender::default(), stop }
    }

    /// Takes registrations until the kubelet stops.
    pub(crate) async fn serve(self) -> io::Result<()> {
        self.publish(|_| {});
        let dir = &self.devices.dir;
        grpc_socket::vacate(&dir.join(SOCKET)).await?;

        // A plugin learns of the kubelet's restart from the deletion of its socket, and registers again.
        for entry in fs::read_dir(dir)?.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket())) {
            fs::remove_file(entry.path())?;
        }

        let listener = UnixListener::bind(dir.join(SOCKET))?;
        let stop = self.stop.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(self.clone().expire_saved()));
        stop.run_until_cancelled(grpc_socket::serve(listener, Routes::new(RegistrationServer::new(self)))).await;
        Ok(())
    }

    /// Takes a plugin that has put its socket into `plugins_registry`, as the SR-IOV plugin does wherever that directory exists.
    pub(crate) fn add_discovered(&self, info: &PluginInfo, socket: PathBuf) -> io::Result<()> {
        if !info.supported_versions.iter().any(|version| version == API_VERSION) {
            return Err(io::Error::other(format!("a device plugin must support {API_VERSION}")));
        }
        self.add(info.name.clone(), socket, DevicePluginOptions::default()).map_err(io::Error::other)
    }

    /// Waits until the health of a resource in use has changed, and returns the UIDs of the pods that use it.
    pub(crate) async fn next_affected_pods(&self) -> BTreeSet<String> {
        self.affected_pods.subscribe().wait_for(|uids| !uids.is_empty()).await.expect("`self` holds a sender");
        self.affected_pods.send_replace(BTreeSet::new())
    }

    fn add(&self, resource_name: String, socket: PathBuf, options: DevicePluginOptions) -> Result<(), Status> {
        if !devices::is_extended_resource(&resource_name) {
            return Err(Status::invalid_argument(format!("the ResourceName {resource_name:?} is invalid")));
        }

        let plugin = Plugin {
            client: DevicePluginClient::new(unix_channel(socket)),
            options,
            replaced: self.stop.child_token(),
        };

        let mut plugins = self.devices.plugins.lock();
        if plugins.len() >= RESOURCES_MAX && !plugins.contains_key(&resource_name) {
            return Err(Status::resource_exhausted(format!("a node has at most {RESOURCES_MAX} device plugins")));
        }
        if let Some(old) = plugins.insert(resource_name.clone(), plugin.clone()) {
            old.replaced.cancel();
        }

        tracing::info!(resource = resource_name, "device plugin registered");
        tokio::spawn(self.clone().follow(resource_name, plugin));
        Ok(())
    }

    async fn follow(self, resource: String, plugin: Plugin) {
        let Some(result) = plugin.replaced.run_until_cancelled(self.list_and_watch(&resource, &plugin)).await else {
            return;
        };
        tracing::warn!(resource, error = result.err().as_ref().map(Status::message), "device plugin disconnected");
        self.change_health(&resource, |inventory| inventory.disconnect(&resource));

        if plugin.replaced.run_until_cancelled(tokio::time::sleep(RETURN_MAX)).await.is_some() {
            self.set_devices(&resource, &[]);
        }
    }

    /// Withdraws the saved devices whose plugins do not register after a start of the agent.
    async fn expire_saved(self) {
        tokio::time::sleep(RETURN_MAX).await;
        for resource in self.devices.inventory().counts().into_keys() {
            if !self.devices.plugins.lock().contains_key(&resource) {
                self.set_devices(&resource, &[]);
            }
        }
    }

    fn set_devices(&self, resource: &str, devices: &[(String, bool)]) {
        self.change_health(resource, |inventory| {
            inventory.update(resource, devices);
            if let Err(error) = self.devices.save(inventory) {
                tracing::warn!(%error, "failed to save the device list");
            }
        });
    }

    async fn list_and_watch(&self, resource: &str, plugin: &Plugin) -> Result<(), Status> {
        let mut client = plugin.client.clone();
        let deadline = tokio::time::Instant::now() + CONNECT_MAX;
        let options = loop {
            match tokio::time::timeout_at(deadline, client.get_device_plugin_options(Empty {})).await {
                Ok(Ok(options)) => break options.into_inner(),
                Ok(Err(error)) if tokio::time::Instant::now() + CONNECT_RETRY >= deadline => return Err(error),
                Ok(Err(_)) => tokio::time::sleep(CONNECT_RETRY).await,
                Err(_) => return Err(Status::deadline_exceeded("GetDevicePluginOptions timed out")),
            }
        };
        self.devices.plugins.lock().entry(resource.to_owned()).and_modify(|plugin| plugin.options = options);

        let mut lists = client.list_and_watch(Empty {}).await?.into_inner();
        while let Some(list) = lists.message().await? {
            self.devices.set_numa_nodes(resource, &list.devices);
            let devices: Vec<_> =
                list.devices.into_iter().map(|device| (device.id, device.health == "Healthy")).collect();
            self.set_devices(resource, &devices);
        }
        Ok(())
    }

    /// Also records the pods whose status may show the change.
    fn change_health(&self, resource: &str, change: impl FnOnce(&mut Inventory)) {
        let mut users = BTreeSet::new();
        self.publish(|inventory| {
            let before = inventory.allocatable().get(resource).cloned();
            change(inventory);
            if inventory.allocatable().get(resource) != before.as_ref() {
                users = inventory.users(resource);
            }
        });

        self.affected_pods.send_modify(|uids| uids.extend(users));
    }

    fn publish(&self, change: impl FnOnce(&mut Inventory)) {
        let mut inventory = self.devices.inventory.lock();
        change(&mut inventory);
        self.node_state.update(|state| state.devices = inventory.counts());
    }
}
