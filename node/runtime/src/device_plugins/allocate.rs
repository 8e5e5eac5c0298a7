//! Gives a container its devices.

use std::time::Duration;

use k8s_openapi::{
    ByteString,
    api::core::v1::{Container, Pod},
};
use prost::Message as _;
use xebec_node_core::{
    devices::{Allocated, Choice},
    extended_resources, pod,
};
use xebec_proto::{
    cri,
    device_plugin::{
        AllocateRequest, ContainerAllocateRequest, ContainerAllocateResponse, ContainerPreferredAllocationRequest,
        PreStartContainerRequest, PreferredAllocationRequest,
    },
};

use super::{DevicePlugins, Plugin};

/// Time for a plugin to respond (upstream's `KubeletPreStartContainerRPCTimeoutInSecs`).
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

/// A container did not get its devices; its start is retried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AllocateError {
    #[error("the device plugin of {0} has not registered")]
    NotRegistered(String),
    /// Too few healthy devices are free.
    #[error("{0}")]
    Unavailable(String),
    #[error("failed to save device assignments: {0}")]
    Save(#[source] std::io::Error),
    #[error("the device plugin of {resource} failed: {message}")]
    Rpc { resource: String, message: String },
    #[error("the device plugin of {resource} did not respond within {limit:?}")]
    TimedOut { resource: String, limit: Duration },
    #[error("the device plugin of {0} returned no allocation")]
    EmptyResponse(String),
    #[error("a saved device allocation is corrupt; delete the pod: {0}")]
    Corrupt(#[from] prost::DecodeError),
}

impl DevicePlugins {
    /// Assigns the devices that a container asks for, and adds what their plugins return to its configuration. A restarted
    /// container gets the same devices and the same response, also while the plugin is away.
    ///
    /// `align` narrows the choice of a resource's devices to those that the container's placement allows.
    pub(crate) async fn allocate(
        &self,
        align: &impl Fn(&str, Choice) -> Result<Choice, String>,
        pod: &Pod,
        spec: &Container,
        sandbox_id: &str,
        config: &mut cri::ContainerConfig,
    ) -> Result<(), AllocateError> {
        let mut requests = self.inventory.lock().requests(spec);
        requests.retain(|(resource, _)| !extended_resources::is_claimed(pod, resource));
        for (resource, count) in requests {
            let saved = self.inventory.lock().allocated(pod::uid(pod), &spec.name, &resource).cloned();
            let allocated = match saved {
                Some(saved) if saved.sandbox_id == sandbox_id => saved,
                _ => self.ask_plugin(align, pod, &spec.name, &resource, count, sandbox_id).await?,
            };
            extend(config, ContainerAllocateResponse::decode(allocated.response.0.as_slice())?);

            if allocated.needs_pre_start {
                let assigned = self.inventory.lock().assigned(pod::uid(pod), &spec.name).remove(&resource);
                let request = PreStartContainerRequest { devices_ids: assigned.into_iter().flatten().collect() };
                call(&resource, self.plugin(&resource)?.client.pre_start_container(request)).await?;
            }
        }
        Ok(())
    }

    fn plugin(&self, resource: &str) -> Result<Plugin, AllocateError> {
        self.plugins.lock().get(resource).cloned().ok_or_else(|| AllocateError::NotRegistered(resource.to_owned()))
    }

    async fn ask_plugin(
        &self,
        align: &impl Fn(&str, Choice) -> Result<Choice, String>,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
        sandbox_id: &str,
    ) -> Result<Allocated, AllocateError> {
        let mut plugin = self.plugin(resource)?;
        let devices_ids = self.assign(align, &mut plugin, pod, container, resource, count).await?;

        let container_requests = vec![ContainerAllocateRequest { devices_ids }];
        let responses = call(resource, plugin.client.allocate(AllocateRequest { container_requests })).await?;
        let response = responses.container_responses.first();
        let response = response.ok_or_else(|| AllocateError::EmptyResponse(resource.to_owned()))?;

        let allocated = Allocated {
            sandbox_id: sandbox_id.to_owned(),
            response: ByteString(response.encode_to_vec()),
            needs_pre_start: plugin.options.pre_start_required,
        };
        let mut inventory = self.inventory.lock();
        inventory.set_allocated(pod::uid(pod), container, resource, allocated.clone());
        self.save(&inventory).map_err(AllocateError::Save)?;
        Ok(allocated)
    }

    async fn assign(
        &self,
        align: &impl Fn(&str, Choice) -> Result<Choice, String>,
        plugin: &mut Plugin,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
    ) -> Result<Vec<String>, AllocateError> {
        let turn = self.turns.lock().entry(resource.to_owned()).or_default().clone();
        let _exclusive = turn.lock().await;
        let choice =
            self.inventory.lock().choice(pod, container, resource, count).map_err(AllocateError::Unavailable)?;
        let choice = align(resource, choice).map_err(AllocateError::Unavailable)?;
        let picked = choice.pick(&preferred(plugin, resource, &choice).await?);

        let mut inventory = self.inventory.lock();
        inventory.assign(pod::uid(pod), container, resource, picked.clone());
        self.save(&inventory).map_err(AllocateError::Save)?;
        Ok(picked.into_iter().collect())
    }
}

async fn preferred(plugin: &mut Plugin, resource: &str, choice: &Choice) -> Result<Vec<String>, AllocateError> {
    if !plugin.options.get_preferred_allocation_available || choice.required.len() >= choice.count {
        return Ok(Vec::new());
    }

    let container_requests = vec![ContainerPreferredAllocationRequest {
        available_device_ids: choice.required.union(&choice.free).cloned().collect(),
        must_include_device_ids: choice.required.iter().cloned().collect(),
        allocation_size: i32::try_from(choice.count).unwrap_or(i32::MAX),
    }];
    let response =
        call(resource, plugin.client.get_preferred_allocation(PreferredAllocationRequest { container_requests }));
    Ok(response.await?.container_responses.into_iter().flat_map(|each| each.device_ids).collect())
}

async fn call<T>(
    resource: &str,
    rpc: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Result<T, AllocateError> {
    match tokio::time::timeout(RPC_TIMEOUT, rpc).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => {
            Err(AllocateError::Rpc { resource: resource.to_owned(), message: status.message().to_owned() })
        }
        Err(_) => Err(AllocateError::TimedOut { resource: resource.to_owned(), limit: RPC_TIMEOUT }),
    }
}

/// The pod's own variables, and the agent's annotations, win over a plugin's.
fn extend(config: &mut cri::ContainerConfig, allocation: ContainerAllocateResponse) {
    let variables =
        allocation.envs.into_iter().map(|(key, value)| cri::KeyValue { key, value: value.into_bytes().into() });
    let variables: Vec<_> = variables.filter(|new| config.envs.iter().all(|old| old.key != new.key)).collect();
    config.envs.extend(variables);
    config.annotations = allocation.annotations.into_iter().chain(std::mem::take(&mut config.annotations)).collect();

    config.mounts.extend(allocation.mounts.into_iter().map(|mount| cri::Mount {
        container_path: mount.container_path,
        host_path: mount.host_path,
        readonly: mount.read_only,
        ..Default::default()
    }));
    config.devices.extend(allocation.devices.into_iter().map(|device| cri::Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    }));
    config.cdi_devices.extend(allocation.cdi_devices.into_iter().map(|device| cri::CdiDevice { name: device.name }));
}
