use std::{fs, mem, sync::Arc};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{from_value, json};
use tokio::{net::UnixListener, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;
use xebec_node_core::{
    device_health::{DeviceHealth, Health},
    pod,
};
use xebec_proto::pluginregistration::PluginInfo;

use super::{
    DraError, DynamicResources,
    slices::{ABSENCE_MAX, Wiper},
};
use crate::{
    fake_api::FakeApi,
    grpc_socket,
    proto::{dra as api, dra_health},
};

const DRIVER: &str = "gpu.test";
const PREPARE: &str = "v1.DRAPlugin/NodePrepareResources";
const UNPREPARE: &str = "v1.DRAPlugin/NodeUnprepareResources";

#[derive(Default)]
struct Driver {
    calls: Vec<String>,
    error: String,
    /// Ends the health stream.
    exit: CancellationToken,
}

async fn respond<R>(request: axum::extract::Request, response: R) -> http::Response<tonic::body::Body>
where
    R: prost::Message + Clone + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<api::Request>| {
        assert_eq!(
            request.get_ref().claims,
            [api::Claim { namespace: "ns".into(), name: "c".into(), uid: "1".into() }]
        );
        std::future::ready(Ok(tonic::Response::new(response.clone())))
    });
    Grpc::new(ProstCodec::default()).unary(service, request).await
}

/// Reports the prepared device, whose names are empty, as unhealthy.
async fn report_health(request: axum::extract::Request, exit: CancellationToken) -> http::Response<tonic::body::Body> {
    let service = tower::service_fn(move |_: tonic::Request<dra_health::Request>| {
        let health = dra_health::HealthStatus::Unhealthy.into();
        let device = dra_health::DeviceHealth { health, message: "too hot".into(), ..Default::default() };
        let first = Ok::<_, tonic::Status>(dra_health::Response { devices: vec![device] });
        let responses = futures::stream::iter([first]).chain(futures::stream::pending());
        let responses = responses.take_until(exit.clone().cancelled_owned()).boxed();
        std::future::ready(Ok::<_, tonic::Status>(tonic::Response::new(responses)))
    });
    Grpc::new(ProstCodec::<dra_health::Response, dra_health::Request>::default())
        .server_streaming(service, request)
        .await
}

async fn handle(driver: Arc<Mutex<Driver>>, request: axum::extract::Request) -> http::Response<tonic::body::Body> {
    let rpc = request.uri().path().trim_start_matches("/k8s.io.kubelet.pkg.apis.dra.").to_owned();
    if rpc == "/v1alpha1.DRAResourceHealth/NodeWatchResources" {
        let exit = driver.lock().exit.clone();
        return report_health(request, exit).await;
    }

    let error = driver.lock().error.clone();
    driver.lock().calls.push(rpc.clone());

    if rpc.ends_with("/NodeUnprepareResources") {
        let claims = [("1".into(), api::Unprepared { error })].into();
        return respond(request, api::NodeUnprepareResourcesResponse { claims }).await;
    }
    let devices = vec![api::Device { cdi_device_ids: vec!["gpu.test/gpu=0".into()], ..Default::default() }];
    respond(
        request,
        api::NodePrepareResourcesResponse { claims: [("1".into(), api::Prepared { devices, error })].into() },
    )
    .await
}

/// A driver, and a claim that is reserved for the pods `a` and `b`.
struct Bench {
    dir: tempfile::TempDir,
    api: Arc<Mutex<FakeApi>>,
    client: kube::Client,
    driver: Arc<Mutex<Driver>>,
}

impl Bench {
    fn new() -> Self {
        let (api, client) = FakeApi::start();
        let allocation = json!({"devices": {"results": [{"driver": DRIVER, "pool": "n", "device": "0"}]}});
        let status = json!({"allocation": allocation, "reservedFor": [{"uid": "a"}, {"uid": "b"}]});
        let path = "/apis/resource.k8s.io/v1/namespaces/ns/resourceclaims/c";
        api.lock().objects.insert(path.into(), json!({"metadata": {"uid": "1"}, "status": status}));

        let dir = tempfile::tempdir().unwrap();
        let driver = Arc::<Mutex<Driver>>::default();
        let served = driver.clone();
        let router = axum::Router::new().fallback(move |request| handle(served.clone(), request));
        tokio::spawn(grpc_socket::serve(UnixListener::bind(dir.path().join("dra.sock")).unwrap(), router.into()));
        Self { dir, api, client, driver }
    }

    fn agent(&self) -> Arc<DynamicResources> {
        Arc::new(DynamicResources::open(self.dir.path(), self.client.clone()).unwrap())
    }

    fn register(&self, agent: &DynamicResources, socket: &str, service: &str) -> std::io::Result<()> {
        let info = PluginInfo { name: DRIVER.into(), supported_versions: vec![service.into()], ..Default::default() };
        let socket = self.dir.path().join(socket);
        agent.drivers.register(&info, &socket, socket.clone())
    }

    fn agent_with_driver(&self) -> Arc<DynamicResources> {
        let agent = self.agent();
        self.register(&agent, "dra.sock", "v1.DRAPlugin").unwrap();
        agent
    }

    fn take_calls(&self) -> Vec<String> {
        mem::take(&mut self.driver.lock().calls)
    }
}

fn user(uid: &str) -> Pod {
    let spec = json!({
        "containers": [{"name": "c", "resources": {"claims": [{"name": "gpu"}]}}],
        "resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}],
    });
    from_value(json!({"metadata": {"namespace": "ns", "uid": uid}, "spec": spec})).unwrap()
}

#[tokio::test]
async fn a_shared_claim_is_prepared_for_its_first_pod_and_unprepared_after_its_last() {
    let bench = Bench::new();
    let agent = bench.agent_with_driver();
    futures::future::try_join(agent.prepare(&user("a")), agent.prepare(&user("b"))).await.unwrap();
    agent.unprepare("a").await.unwrap();
    assert_eq!(bench.take_calls(), [PREPARE]);

    agent.unprepare("b").await.unwrap();
    assert_eq!(bench.take_calls(), [UNPREPARE]);
    assert!(bench.agent().users().is_empty());
}

#[tokio::test]
async fn a_restarted_agent_knows_its_claims_without_a_master() {
    let bench = Bench::new();
    let pod = user("a");
    bench.agent_with_driver().prepare(&pod).await.unwrap();
    bench.api.lock().forbids_all = true;

    let without_driver = bench.agent();
    assert_eq!(without_driver.cdi_ids(&pod, &pod::spec(&pod).containers[0]).await.unwrap(), ["gpu.test/gpu=0"]);
    assert!(matches!(without_driver.unprepare("a").await, Err(DraError::NotRegistered(_))));

    let rebooted = bench.agent_with_driver();
    rebooted.prepare(&pod).await.unwrap();
    rebooted.unprepare("a").await.unwrap();
    assert_eq!(bench.take_calls(), [PREPARE, PREPARE, UNPREPARE]);
}

#[tokio::test]
async fn a_claim_is_unprepared_exactly_if_a_driver_was_asked_to_prepare_it() {
    let bench = Bench::new();
    let without_driver = bench.agent();
    without_driver.prepare(&user("a")).await.unwrap_err();
    without_driver.unprepare("a").await.unwrap();

    bench.driver.lock().error = "the device is resetting".into();
    let error = bench.agent_with_driver().prepare(&user("a")).await.unwrap_err();
    assert!(error.to_string().ends_with("the device is resetting"), "{error}");

    let agent = bench.agent_with_driver();
    agent.unprepare("a").await.unwrap_err();
    bench.driver.lock().error.clear();
    agent.unprepare("a").await.unwrap();
    assert_eq!(bench.take_calls(), [PREPARE, UNPREPARE, UNPREPARE]);
}

#[tokio::test]
async fn an_older_instance_serves_while_the_newest_is_dead() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.register(&agent, "dra.sock", "v1alpha4.Node").unwrap_err();
    bench.register(&agent, "dra.sock", "v1beta1.DRAPlugin").unwrap();
    fs::write(bench.dir.path().join("dead.sock"), "").unwrap();
    bench.register(&agent, "dead.sock", "v1.DRAPlugin").unwrap();

    agent.prepare(&user("a")).await.unwrap();
    assert_eq!(bench.take_calls(), ["v1beta1.DRAPlugin/NodePrepareResources"]);
}

#[tokio::test]
async fn slices_are_deleted_once_after_their_driver_has_stayed_away() {
    let bench = Bench::new();
    let slice = json!({"spec": {"driver": "removed.test"}});
    bench.api.lock().objects.insert("/apis/resource.k8s.io/v1/resourceslices/s".into(), slice);
    let mut wiper = Wiper::new(bench.agent_with_driver(), "n1");
    let start = Instant::now();
    let mut deleted_after = async |periods: f32| {
        wiper.check(start + ABSENCE_MAX.mul_f32(periods)).await.unwrap();
        let uris = mem::take(&mut bench.api.lock().deletions);
        uris.iter().map(|uri| uri.split_once("nodeName%3Dn1%2Cspec.driver%3D").unwrap().1).collect::<String>()
    };

    assert_eq!(deleted_after(0.0).await, "");
    assert_eq!(deleted_after(1.0).await, "removed.test");

    fs::remove_file(bench.dir.path().join("dra.sock")).unwrap();
    assert_eq!(deleted_after(1.5).await, "");
    assert_eq!(deleted_after(2.0).await, DRIVER);
    assert_eq!(deleted_after(9.0).await, "");
}

#[tokio::test]
async fn the_claim_of_a_pods_extended_resources_is_prepared_like_any_other() {
    let bench = Bench::new();
    let mapping = json!({"containerName": "c", "resourceName": "gpu.test/gpu", "requestName": "r"});
    let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": [mapping]}});
    let spec = json!({"containers": [{"name": "c"}]});
    let pod: Pod =
        from_value(json!({"metadata": {"namespace": "ns", "uid": "a"}, "spec": spec, "status": status})).unwrap();

    let agent = bench.agent_with_driver();
    assert_eq!(agent.cdi_ids(&pod, &pod::spec(&pod).containers[0]).await.unwrap(), ["gpu.test/gpu=0"]);
    agent.unprepare("a").await.unwrap();
    assert_eq!(bench.take_calls(), [PREPARE, UNPREPARE]);
}

#[tokio::test]
async fn a_device_has_the_health_that_its_driver_streams_and_none_when_the_stream_ends() {
    let bench = Bench::new();
    let agent = bench.agent();
    let mut changes = agent.drivers.health_changes();
    let supported_versions = vec!["v1.DRAPlugin".into(), "v1alpha1.DRAResourceHealth".into()];
    let info = PluginInfo { name: DRIVER.into(), supported_versions, ..Default::default() };
    let socket = bench.dir.path().join("dra.sock");
    agent.drivers.register(&info, &socket, socket.clone()).unwrap();

    let pod = user("a");
    agent.prepare(&pod).await.unwrap();
    let health = || agent.health(&pod, &pod::spec(&pod).containers[0])["claim:gpu"]["gpu.test/gpu=0"].clone();

    changes.changed().await.unwrap();
    assert_eq!(health(), DeviceHealth { health: Health::Unhealthy, message: "too hot".into() });

    bench.driver.lock().exit.cancel();
    changes.changed().await.unwrap();
    assert_eq!(health(), DeviceHealth::default());
}
