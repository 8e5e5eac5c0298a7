//! The volumes of a node against a driver that records its calls.

use std::{fs, sync::Arc};

use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use tonic::{Code, Request, Response, Result, Status, service::Routes};
use xebec_node_core::csi::capability::{EXPAND_VOLUME, STAGE_UNSTAGE};
use xebec_proto::{
    csi::v1::{
        self as rpc, Empty,
        node_get_capabilities_response::{Capability, capability::Rpc},
        node_server::{Node, NodeServer},
    },
    pluginregistration::PluginInfo,
};

use crate::{
    fake_api::FakeApi,
    objects::VolumeObjects,
    volumes::{HostVolumes, NodeVolumes, VolumeRequest, Volumes as _},
};

const NODE: &str = "/api/v1/nodes/n";
const CLAIM: &str = "/api/v1/namespaces/d/persistentvolumeclaims/claim";

#[derive(Default)]
struct Driver {
    calls: Mutex<Vec<&'static str>>,
    failing: Mutex<Option<(&'static str, Code)>>,
    volumes_max: Mutex<i64>,
    published: Mutex<rpc::NodePublishVolumeRequest>,
}

impl Driver {
    fn record(&self, call: &'static str) -> Result<Response<Empty>> {
        self.calls.lock().push(call);
        match *self.failing.lock() {
            Some((failing, code)) if failing == call => Err(Status::new(code, "as told")),
            _ => Ok(Empty {}.into()),
        }
    }

    fn take_calls(&self) -> String {
        std::mem::take(&mut *self.calls.lock()).join(" ")
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_stage_volume(&self, _: Request<rpc::NodeStageVolumeRequest>) -> Result<Response<Empty>> {
        self.record("stage")
    }

    async fn node_unstage_volume(&self, _: Request<rpc::NodeUnstageVolumeRequest>) -> Result<Response<Empty>> {
        self.record("unstage")
    }

    async fn node_unpublish_volume(&self, _: Request<rpc::NodeUnpublishVolumeRequest>) -> Result<Response<Empty>> {
        self.record("unpublish")
    }

    async fn node_expand_volume(&self, _: Request<rpc::NodeExpandVolumeRequest>) -> Result<Response<Empty>> {
        self.record("expand")
    }

    async fn node_publish_volume(&self, request: Request<rpc::NodePublishVolumeRequest>) -> Result<Response<Empty>> {
        *self.published.lock() = request.into_inner();
        self.record("publish")
    }

    async fn node_get_volume_stats(
        &self,
        _: Request<rpc::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<rpc::NodeGetVolumeStatsResponse>> {
        Err(tonic::Status::unimplemented("the driver lacks GET_VOLUME_STATS"))
    }

    async fn node_get_capabilities(&self, _: Request<Empty>) -> Result<Response<rpc::NodeGetCapabilitiesResponse>> {
        let capabilities = [STAGE_UNSTAGE, EXPAND_VOLUME].map(|r#type| Capability { rpc: Some(Rpc { r#type }) }).into();
        Ok(rpc::NodeGetCapabilitiesResponse { capabilities }.into())
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Result<Response<rpc::NodeGetInfoResponse>> {
        let accessible_topology =
            Some(rpc::node_get_info_response::Topology { segments: [("zone".into(), "a".into())].into() });
        let max_volumes_per_node = *self.volumes_max.lock();
        Ok(rpc::NodeGetInfoResponse { accessible_topology, max_volumes_per_node, ..Default::default() }.into())
    }
}

struct Bench {
    dir: tempfile::TempDir,
    api: Arc<Mutex<FakeApi>>,
    driver: Arc<Driver>,
    volumes: NodeVolumes,
}

impl Bench {
    /// `records` is the content of `mounts.json`, with `DIR` for the kubelet directory.
    async fn new(records: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::write(root.join("mounts.json"), records.to_string().replace("DIR", root.to_str().unwrap())).unwrap();

        let (api, client) = FakeApi::start();
        let spec = json!({"attachRequired": false, "volumeLifecycleModes": ["Persistent", "Ephemeral"]});
        api.lock().objects.insert("/apis/storage.k8s.io/v1/csidrivers/driver".into(), json!({"spec": spec}));
        api.lock()
            .objects
            .extend([NODE, CLAIM, "/apis/storage.k8s.io/v1/csinodes/n"].map(|path| (path.into(), json!({}))));

        let driver = Arc::<Driver>::default();
        let listener = tokio::net::UnixListener::bind(root.join("csi.sock")).unwrap();
        tokio::spawn(crate::grpc_socket::serve(listener, Routes::new(NodeServer::from_arc(driver.clone()))));

        let earlier = HostVolumes { pods_dir: root.join("pods"), memory_dir: root.join("memory"), cgroups: None };
        let bench = Self {
            volumes: NodeVolumes::open(earlier, root, root, "n", client, std::time::Duration::ZERO).unwrap(),
            dir,
            api,
            driver,
        };
        bench.register().await.unwrap();
        bench
    }

    async fn register(&self) -> std::io::Result<()> {
        let info = PluginInfo {
            r#type: "CSIPlugin".into(),
            name: "driver".into(),
            supported_versions: vec!["1.0.0".into()],
            ..Default::default()
        };
        self.volumes.csi.add_driver(&info, &self.dir.path().join("csi.sock")).await
    }

    /// Returns the path below the kubelet directory.
    async fn set_up(&self, request: &Arc<VolumeRequest>) -> String {
        let mounted = self.volumes.set_up(request.clone()).await.unwrap().unwrap();
        mounted.path.strip_prefix(self.dir.path()).unwrap().display().to_string()
    }
}

fn request(uid: &str, volume: Value, persistent: Value) -> Arc<VolumeRequest> {
    let pod = from_value(json!({"metadata": {"namespace": "d", "uid": uid}, "spec": {"volumes": [volume]}})).unwrap();
    let sources = VolumeObjects { persistent: from_value(persistent).unwrap(), ..Default::default() };
    Arc::new(VolumeRequest::new(Arc::new(pod), from_value(volume).unwrap(), sources, Default::default()))
}

fn claimed(uid: &str, mode: &str) -> Arc<VolumeRequest> {
    let spec = json!({"volumeMode": mode, "csi": {"driver": "driver", "volumeHandle": "h"}});
    request(
        uid,
        json!({"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}),
        json!({"metadata": {"name": "pv"}, "spec": spec}),
    )
}

#[tokio::test]
async fn a_volume_is_where_tools_look_and_its_last_pod_unstages_only_it() {
    let bench = Bench::new(json!({})).await;
    let [first, second] = ["a", "b"].map(|uid| claimed(uid, "Filesystem"));
    assert_eq!(bench.set_up(&first).await, "pods/a/volumes/kubernetes.io~csi/pv/mount");
    let data = fs::read_to_string(bench.dir.path().join("pods/a/volumes/kubernetes.io~csi/pv/vol_data.json")).unwrap();
    assert!(data.contains(r#""specVolID":"pv""#));
    bench.set_up(&second).await;

    for request in [first, second] {
        bench.volumes.unmount(&request.pod).await.unwrap();
    }
    assert_eq!(bench.driver.take_calls(), "stage publish publish unpublish unpublish unstage");
    assert_eq!(fs::read_dir(bench.dir.path().join("plugins/kubernetes.io/csi/driver")).unwrap().count(), 0);

    assert_eq!(bench.set_up(&claimed("c", "Block")).await, "plugins/kubernetes.io/csi/volumeDevices/publish/pv/c");
    assert!(bench.dir.path().join("pods/c/volumeDevices/kubernetes.io~csi/pv").is_symlink());
}

#[tokio::test]
async fn an_inline_volume_is_published_with_its_fields() {
    let bench = Bench::new(json!({})).await;
    bench.api.lock().objects.insert("/api/v1/namespaces/d/secrets/s".into(), json!({"data": {"key": "eA=="}}));
    let source = json!({"driver": "driver", "fsType": "xfs", "readOnly": true, "volumeAttributes": {"a": "b"}, "nodePublishSecretRef": {"name": "s"}});
    bench.set_up(&request("p", json!({"name": "v", "csi": source}), Value::Null)).await;

    let published = bench.driver.published.lock();
    assert_eq!(
        json!([published.readonly, published.volume_context, published.secrets]),
        json!([true, {"a": "b"}, {"key": "x"}])
    );
    assert!(format!("{:?}", published.volume_capability).contains("xfs"));
}

#[tokio::test]
async fn a_volume_that_an_earlier_release_published_keeps_its_paths() {
    let kind = |driver| json!({"csi": {"driver": driver, "handle": "h", "staging": "DIR/staged/globalmount", "isAttachable": false}});
    let record =
        |driver| json!({"target": "DIR/old/mount", "readOnly": false, "isComplete": true, "kind": kind(driver)});
    let bench = Bench::new(json!({"p": {"before": record("uninstalled"), "data": record("driver")}})).await;
    let request = claimed("p", "Filesystem");
    assert_eq!(bench.set_up(&request).await, "old/mount");

    assert!(bench.volumes.unmount(&request.pod).await.is_err());
    assert_eq!(
        bench.driver.take_calls(),
        "stage publish unpublish unstage",
        "although another volume's driver is away"
    );
}

#[tokio::test]
async fn only_calls_that_may_have_taken_effect_are_undone() {
    let bench = Bench::new(json!({})).await;
    let request = claimed("p", "Filesystem");
    for (call, code, expected) in [
        ("stage", Code::NotFound, "stage"),
        ("stage", Code::Aborted, "stage unstage"),
        ("publish", Code::Internal, "stage publish unstage"),
        ("publish", Code::DeadlineExceeded, "stage publish unpublish unstage"),
    ] {
        *bench.driver.failing.lock() = Some((call, code));
        assert!(bench.volumes.set_up(request.clone()).await.is_err());
        bench.volumes.unmount(&request.pod).await.unwrap();
        assert_eq!(bench.driver.take_calls(), expected);
    }
}

#[tokio::test]
async fn an_expansion_reaches_every_node_and_its_failure_leaves_the_volume_usable() {
    let bench = Bench::new(json!({})).await;
    let request = claimed("p", "Filesystem");
    let status = json!({"allocatedResources": {"storage": "2Ki"}, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
    bench.api.lock().objects.insert(CLAIM.into(), json!({"spec": {"resources": {}}, "status": status}));
    *bench.driver.failing.lock() = Some(("expand", Code::OutOfRange));
    bench.set_up(&request).await;
    let reported = bench.api.lock().patches.pop().unwrap()["status"].take();
    assert_eq!(
        [&reported["allocatedResourceStatuses"]["storage"], &reported["conditions"][0]["type"]],
        ["NodeResizeInfeasible", "NodeResizeError"]
    );

    *bench.driver.failing.lock() = None;
    bench.api.lock().objects.insert(CLAIM.into(), json!({"status": {"capacity": {"storage": "2Ki"}}}));
    bench.set_up(&request).await;
    bench.set_up(&request).await;
    assert_eq!(bench.driver.take_calls(), "stage publish expand expand");
}

#[tokio::test]
async fn a_driver_cannot_move_its_node_to_another_zone() {
    let bench = Bench::new(json!({})).await;
    bench.api.lock().objects.insert(NODE.into(), json!({"metadata": {"labels": {"zone": "b"}}}));
    assert!(bench.register().await.unwrap_err().to_string().starts_with("detected topology value collision"));
}

#[tokio::test]
async fn the_attach_limit_is_updated_only_for_a_driver_with_a_period() {
    let bench = Bench::new(json!({})).await;
    let csi = &bench.volumes.csi;
    *bench.driver.volumes_max.lock() = 7;
    bench.api.lock().writes.clear();

    csi.update_attach_limit("driver", csi.driver("driver").unwrap()).await;
    assert!(bench.api.lock().writes.is_empty());

    let object = json!({"spec": {"nodeAllocatableUpdatePeriodSeconds": 10}});
    bench.api.lock().objects.insert("/apis/storage.k8s.io/v1/csidrivers/driver".into(), object);
    let pause = csi.update_attach_limit("driver", csi.driver("driver").unwrap()).await;

    let csi_node = bench.api.lock().writes.pop().unwrap();
    assert_eq!(csi_node["spec"]["drivers"][0]["allocatable"]["count"], 7);
    assert_eq!(pause.as_secs(), 10);
}

#[tokio::test]
async fn the_volumes_in_use_are_reported_again_after_another_writer_has_changed_them() {
    let bench = Bench::new(json!({})).await;
    let csi = &bench.volumes.csi;
    csi.report_in_use().await.unwrap();

    for (listed, patches) in [(json!([]), 0), (json!(["other"]), 1)] {
        bench.api.lock().patches.clear();
        csi.check_in_use(&from_value(json!({"status": {"volumesInUse": listed}})).unwrap()).await;
        csi.report_in_use().await.unwrap();
        assert_eq!(bench.api.lock().patches.len(), patches);
    }
}
