//! A device plugin that registers with the kubelet and gives its devices to containers.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, StreamExt, stream};
use prost::Message as _;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Result, Status, transport};
use xebec_h2_authority::frames::{self, DATA, END_HEADERS, HEADERS, frame};
use xebec_node::{DevicePlugins, kubelet::Settings};
use xebec_proto::device_plugin::{
    self as api, Empty,
    device_plugin_server::{DevicePlugin, DevicePluginServer},
    registration_client::RegistrationClient,
};

use crate::mock_cri::{Agent, Machine, pod, wait};

const RESOURCE: &str = "example.com/gpu";

struct TwoDevices;

#[tonic::async_trait]
impl DevicePlugin for TwoDevices {
    type ListAndWatchStream = Pin<Box<dyn Stream<Item = Result<api::ListAndWatchResponse>> + Send>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<api::DevicePluginOptions>> {
        Ok(api::DevicePluginOptions { pre_start_required: false, get_preferred_allocation_available: true }.into())
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>> {
        let devices =
            ["a", "b"].map(|id| api::Device { id: id.into(), health: "Healthy".into(), topology: None }).into();
        Ok(Response::new(stream::iter([Ok(api::ListAndWatchResponse { devices })]).chain(stream::pending()).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<api::PreferredAllocationRequest>,
    ) -> Result<Response<api::PreferredAllocationResponse>> {
        let container_responses = vec![api::ContainerPreferredAllocationResponse { device_ids: vec!["b".into()] }];
        Ok(api::PreferredAllocationResponse { container_responses }.into())
    }

    async fn allocate(&self, request: Request<api::AllocateRequest>) -> Result<Response<api::AllocateResponse>> {
        let device = |id: &String| api::DeviceSpec { host_path: format!("/dev/{id}"), ..Default::default() };
        let devices = request.get_ref().container_requests[0].devices_ids.iter().map(device).collect();
        Ok(api::AllocateResponse {
            container_responses: vec![api::ContainerAllocateResponse { devices, ..Default::default() }],
        }
        .into())
    }

    async fn pre_start_container(
        &self,
        _: Request<api::PreStartContainerRequest>,
    ) -> Result<Response<api::PreStartContainerResponse>> {
        Err(Status::unimplemented("not asked for"))
    }
}

/// A registration as grpc-go sends it after dialing a bare path, with that path as the authority.
fn as_grpc_go(request: &api::RegisterRequest) -> Vec<u8> {
    const END_STREAM: u8 = 1;
    let with_length = |bytes: &[u8]| [&[u8::try_from(bytes.len()).unwrap()], bytes].concat();
    // POST and http, then literals for the static table's `:path` and `:authority`.
    let fields = [
        vec![0x83, 0x86, 0x44],
        with_length(b"/v1beta1.Registration/Register"),
        vec![0x41],
        with_length(b"%2Fvar%2Flib%2Fkubelet%2Fdevice-plugins%2Fkubelet.sock"),
    ];
    let message = [vec![0; 4], with_length(&request.encode_to_vec())].concat();
    frames::connection(&[frame(HEADERS, END_HEADERS, 1, &fields.concat()), frame(DATA, END_STREAM, 1, &message)])
}

/// Starts a kubelet and then the plugin, and waits until its devices are allocatable.
async fn start(machine: &Machine) -> Agent {
    let dir = machine.path("plugins");
    let socket = machine.path("plugins/kubelet.sock");
    std::fs::remove_file(&socket).ok();
    let devices = Arc::new(DevicePlugins::open(&dir, machine.dir.path()).unwrap());
    let agent = machine.start_with(Settings { device_plugins: Some(devices), ..machine.settings() });
    wait("the kubelet listens", || socket.exists()).await;
    let incoming = UnixListenerStream::new(UnixListener::bind(dir.join("gpu.sock")).unwrap());
    tokio::spawn(
        transport::Server::builder().add_service(DevicePluginServer::new(TwoDevices)).serve_with_incoming(incoming),
    );
    let mut kubelet = RegistrationClient::new(machine.dial("plugins/kubelet.sock").await);
    let request = |resource: &str, endpoint: &str| api::RegisterRequest {
        version: "v1beta1".into(),
        endpoint: endpoint.into(),
        resource_name: resource.into(),
        options: None,
    };
    for invalid in [request("cpu", "gpu.sock"), request(RESOURCE, "../cri.sock")] {
        assert_eq!(kubelet.register(invalid).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    }
    let mut connection = UnixStream::connect(socket).await.unwrap();
    connection.write_all(&as_grpc_go(&request(RESOURCE, "gpu.sock"))).await.unwrap();
    let state = agent.kubelet.node_state();
    wait("the devices are listed", || state.borrow().devices.get(RESOURCE) == Some(&(2, 2))).await;
    agent
}

#[tokio::test]
async fn a_device_has_one_container_even_across_a_restart_of_the_agent() {
    let machine = Machine::new();
    let pod = |name| {
        pod(name, json!({"containers": [{"name": "c", "image": "app:1", "resources": {"limits": {RESOURCE: "1"}}}]}))
    };
    let device = |id: &str| machine.state.lock().containers[id].0.config.as_ref().unwrap().devices[0].host_path.clone();
    start(&machine).await.run(&pod("first")).await;

    let agent = start(&machine).await;
    agent.run(&pod("second")).await;
    assert_eq!([device("c1"), device("c2")], ["/dev/b", "/dev/a"]);
    agent.send(&pod("third"));
    let message = format!("requested number of devices unavailable for {RESOURCE}. Requested: 1, Available: 0");
    agent.expect("third", "/containerStatuses/0/state/waiting/message", message).await;
    agent.delete(&pod("second")).await;
    agent.expect("third", "/phase", "Running").await;
    assert_eq!(device("c3"), "/dev/a");
}

#[tokio::test]
async fn a_resource_that_a_claim_provides_is_not_asked_of_its_plugin() {
    let machine = Machine::new();
    let mut pod = pod("p", json!({"containers": [{"resources": {"limits": {RESOURCE: "3"}}}]}));
    let mapping = json!({"containerName": "c", "resourceName": RESOURCE, "requestName": "r"});
    let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": [mapping]}});
    pod.status = serde_json::from_value(status).unwrap();

    start(&machine).await.run(&pod).await;
    assert!(machine.container("p").devices.is_empty());
}

#[tokio::test]
async fn a_containers_status_has_the_health_of_its_devices() {
    let machine = Machine::new();
    let agent = start(&machine).await;
    agent.run(&pod("p", json!({"containers": [{"resources": {"limits": {RESOURCE: "1"}}}]}))).await;

    let expected = json!([{"name": RESOURCE, "resources": [{"resourceID": "b", "health": "Healthy"}]}]);
    assert_eq!(agent.status("p", "/containerStatuses/0/allocatedResourcesStatus"), expected);
}

#[tokio::test]
async fn a_container_restarts_with_its_device_while_the_plugin_is_away() {
    let machine = Machine::new();
    let pod = pod("p", json!({"containers": [{"resources": {"limits": {RESOURCE: "1"}}}]}));
    start(&machine).await.run(&pod).await;

    let devices = Arc::new(DevicePlugins::open(&machine.path("no-plugins"), machine.dir.path()).unwrap());
    let agent = machine.start_with(Settings { device_plugins: Some(devices), ..machine.settings() });
    agent.run(&pod).await;
    machine.exit("c1");

    agent.expect("p", "/containerStatuses/0/restartCount", 1).await;
    assert_eq!(machine.state.lock().containers["c2"].0.config.as_ref().unwrap().devices[0].host_path, "/dev/b");
}
