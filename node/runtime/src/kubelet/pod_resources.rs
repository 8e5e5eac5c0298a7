//! The PodResources API (KEP-606), from which monitoring agents and network plugins learn each container's devices, CPUs
//! and memory.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::Arc,
    task::{Context, Poll},
};

use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::net::UnixListener;
use tonic::{Request, Response, Status, server::NamedService, service::Routes};
use tower::Service;
use xebec_node_core::{
    cpu_policy::StaticPolicy,
    cpu_set::CpuSet,
    devices::DeviceIds,
    pod,
    resource_claims::Device,
    resource_managers::{DeviceNodes, Devices, MemoryPolicy, NumaMask},
    resources::Amounts,
};

use super::Kubelet;
use crate::{
    grpc_socket,
    proto::v1::{
        self as api,
        pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer},
    },
};

/// Serves the API below the kubelet's directory until the kubelet stops.
pub(super) async fn serve(kubelet: Arc<Kubelet>, kubelet_dir: PathBuf) -> io::Result<()> {
    let socket = kubelet_dir.join("pod-resources/kubelet.sock");
    grpc_socket::vacate(&socket).await?;

    let server = PodResourcesListerServer::new(Lister(kubelet.clone()));
    let routes = Routes::new(server.clone()).add_service(V1Alpha1(server));
    kubelet.stop.run_until_cancelled(grpc_socket::serve(UnixListener::bind(socket)?, routes)).await;
    Ok(())
}

/// The API's first version, which older GPU exporters call. It has only `List`, with a subset of the fields.
#[derive(Clone)]
struct V1Alpha1<S>(S);

impl<S> NamedService for V1Alpha1<S> {
    const NAME: &'static str = "v1alpha1.PodResourcesLister";
}

impl<S: Service<http::Request<B>>, B> Service<http::Request<B>> for V1Alpha1<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> S::Future {
        if request.uri().path().ends_with("/List") {
            *request.uri_mut() = http::Uri::from_static("/v1.PodResourcesLister/List");
        }
        self.0.call(request)
    }
}

struct Lister(Arc<Kubelet>);

impl Lister {
    fn memory(&self, uid: &str, container: &str) -> Vec<api::ContainerMemory> {
        let allocations = self.0.settings.allocations.read();
        allocations.memory_block(uid, container).map(|block| memory(&block.bytes, block.nodes)).unwrap_or_default()
    }

    fn claims(&self, pod: &Pod, container: &Container) -> Vec<api::DynamicResource> {
        let by_claim =
            self.0.settings.dynamic_resources.as_ref().and_then(|resources| resources.devices(pod, container));
        let claims = by_claim.into_iter().flatten().map(|(claim_name, devices)| api::DynamicResource {
            claim_name,
            claim_namespace: pod::namespace(pod).into(),
            claim_resources: devices.into_iter().map(claim_resource).collect(),
        });
        claims.collect()
    }

    fn describe(&self, pod: &Pod, all: &Devices) -> api::PodResources {
        let uid = pod::uid(pod);
        let running = pod::containers(pod).filter(|container| !pod::runs_to_completion(pod, container));
        let containers = running.map(|container| api::ContainerResources {
            name: container.name.clone(),
            dynamic_resources: self.claims(pod, container),
            devices: devices(&all.inventory.assigned(uid, &container.name), &all.nodes),
            memory: self.memory(uid, &container.name),
            cpu_ids: cpu_ids(self.0.settings.allocations.read().exclusive_cpus(uid, &container.name)),
        });

        api::PodResources {
            name: pod::name(pod).into(),
            namespace: pod::namespace(pod).into(),
            containers: containers.collect(),
        }
    }
}

fn devices(by_resource: &BTreeMap<String, DeviceIds>, nodes: &DeviceNodes) -> Vec<api::ContainerDevices> {
    let entries = by_resource.iter().flat_map(|(resource, ids)| {
        ids.iter().map(move |id| api::ContainerDevices {
            resource_name: resource.clone(),
            device_ids: vec![id.clone()],
            topology: nodes.get(resource).and_then(|by_id| by_id.get(id)).copied().map(topology),
        })
    });
    entries.collect()
}

fn memory(amounts: &Amounts, nodes: NumaMask) -> Vec<api::ContainerMemory> {
    let entries = amounts.iter().map(|(resource, bytes)| api::ContainerMemory {
        memory_type: resource.clone(),
        size: bytes.unsigned_abs(),
        topology: Some(topology(nodes)),
    });
    entries.collect()
}

fn topology(nodes: NumaMask) -> api::TopologyInfo {
    api::TopologyInfo { nodes: nodes.ids().map(|id| api::NumaNode { id: id.into() }).collect() }
}

fn claim_resource(device: Device) -> api::ClaimResource {
    api::ClaimResource {
        cdi_devices: device.cdi_ids.into_iter().map(|name| api::CdiDevice { name }).collect(),
        driver_name: device.driver,
        pool_name: device.pool,
        device_name: device.name,
        share_id: device.share_id,
    }
}

fn cpu_ids(cpus: Option<&CpuSet>) -> Vec<i64> {
    cpus.into_iter().flat_map(CpuSet::iter).map(i64::from).collect()
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<api::ListPodResourcesRequest>,
    ) -> tonic::Result<Response<api::ListPodResourcesResponse>> {
        let all = self.0.devices();
        let active = self.0.pods().into_iter().filter(|pod| !pod::has_ended(pod));
        let pod_resources = active.map(|pod| self.describe(&pod, &all)).collect();
        Ok(Response::new(api::ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<api::AllocatableResourcesRequest>,
    ) -> tonic::Result<Response<api::AllocatableResourcesResponse>> {
        let all = self.0.devices();
        let by_node = self.0.settings.memory_policy.iter().flat_map(MemoryPolicy::allocatable);
        Ok(Response::new(api::AllocatableResourcesResponse {
            devices: devices(all.inventory.allocatable(), &all.nodes),
            memory: by_node.flat_map(|(id, amounts)| memory(amounts, NumaMask::from_iter([*id]))).collect(),
            cpu_ids: cpu_ids(self.0.settings.cpu_policy.as_ref().map(StaticPolicy::allocatable).as_ref()),
        }))
    }

    async fn get(
        &self,
        request: Request<api::GetPodResourcesRequest>,
    ) -> tonic::Result<Response<api::GetPodResourcesResponse>> {
        let api::GetPodResourcesRequest { pod_name, pod_namespace } = request.into_inner();
        let Some(pod) = self.0.pod(&pod_namespace, &pod_name) else {
            return Err(Status::not_found(format!("pod {pod_name} in namespace {pod_namespace} not found")));
        };
        Ok(Response::new(api::GetPodResourcesResponse { pod_resources: Some(self.describe(&pod, &self.0.devices())) }))
    }
}
