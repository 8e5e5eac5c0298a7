//! The kubelet and its CRI client against a mock CRI server: no containers, no API server.

mod device_plugin;
mod features;
mod images;
mod lifecycle;
mod node_duties;
mod pod_fields;
mod resource_managers;
mod resources;
mod runtime_config;
mod server;
mod volumes;

use std::{convert::Infallible, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::TryFutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::Recorder;
use xebec_node::{
    cri::CriRuntime,
    kubelet::{AllocationStore, Kubelet, PodUpdate, Settings},
    objects::{ObjectError, ObjectSource, Tokens},
    volumes::{HostVolumes, PodDirVolumes},
};
use xebec_node_core::env::Objects;
use xebec_proto::cri;

const WAIT_MAX: Duration = Duration::from_secs(60);

async fn wait(what: &str, holds: impl Fn() -> bool) {
    let found = tokio::time::timeout(WAIT_MAX, async {
        let mut tick = tokio::time::interval(Duration::from_millis(10));
        while !holds() {
            tick.tick().await;
        }
    });
    assert!(found.await.is_ok(), "never: {what}");
}

/// A recorder, and the Events that it has created.
fn recorder() -> (Recorder, Arc<Mutex<Vec<Value>>>) {
    let events = Arc::<Mutex<Vec<Value>>>::default();
    let created = events.clone();
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let created = created.clone();
        async move {
            let body = request.into_body().collect_bytes().await.unwrap();
            created.lock().push(serde_json::from_slice(&body).unwrap());
            Ok::<_, Infallible>(http::Response::new(axum::body::Body::from(body)))
        }
    });
    (Recorder::start(kube::Client::new(service, "default"), "kubelet", "n", CancellationToken::new()), events)
}

struct FixedObjects(Objects);

#[async_trait]
impl ObjectSource for FixedObjects {
    async fn objects(&self, _: &Pod) -> Result<Objects, ObjectError> {
        Ok(self.0.clone())
    }

    async fn tokens(&self, _: &Pod) -> Result<Tokens, ObjectError> {
        Ok(Tokens::new())
    }
}

/// A runtime and a directory, which outlive the kubelets that are started on them.
struct Machine {
    dir: tempfile::TempDir,
    state: Arc<Mutex<server::State>>,
    objects: Objects,
    /// In place of `objects`.
    source: Option<Arc<dyn ObjectSource>>,
    /// Whether the API server has the pods that the kubelet was not sent.
    knows_other_pods: Option<bool>,
}

struct Agent {
    kubelet: Arc<Kubelet>,
    _stop: DropGuard,
}

impl Machine {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = Arc::new(Mutex::new(server::State { name: "mock".into(), ..Default::default() }));
        server::serve(&dir.path().join("cri.sock"), state.clone());
        Self { dir, state, objects: Objects::default(), source: None, knows_other_pods: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn runtime(&self) -> CriRuntime {
        CriRuntime::connect(self.path("cri.sock").to_str().unwrap()).unwrap()
    }

    /// The layout of earlier releases.
    fn host_volumes(&self) -> HostVolumes {
        HostVolumes { pods_dir: self.path("data/pods"), memory_dir: self.path("memory"), cgroups: None }
    }

    fn settings(&self) -> Settings {
        let runtime = Arc::new(self.runtime());
        let volumes = Arc::new(PodDirVolumes::new(&self.path("kubelet"), self.host_volumes()));
        let objects = self.source.clone().unwrap_or_else(|| Arc::new(FixedObjects(self.objects.clone())));
        Settings {
            cgroup_root: "/n".into(),
            cpu_milli: 4000,
            memory_bytes: 4 << 30,
            kubelet_dir: Some(self.path("kubelet")),
            allocations: AllocationStore::open(self.dir.path()).unwrap(),
            ..Settings::new("n".into(), [127, 0, 0, 1].into(), self.path("data"), runtime, volumes, objects)
        }
    }

    fn start(&self) -> Agent {
        self.start_with(self.settings())
    }

    fn start_with(&self, settings: Settings) -> Agent {
        let stop = CancellationToken::new();
        let kubelet = Kubelet::start(settings, stop.clone());
        let known = self.knows_other_pods;
        tokio::spawn(kubelet.clone().watch_runtime(move |_| known));
        Agent { kubelet, _stop: stop.drop_guard() }
    }

    /// The configuration of the newest container that was created for a pod.
    fn container(&self, pod: &str) -> cri::ContainerConfig {
        let sent = self.state.lock().sent::<cri::CreateContainerRequest>("CreateContainer");
        sent.into_iter().rfind(|request| request.pod_sandbox_id == pod).unwrap().config.unwrap()
    }

    fn exit(&self, id: &str) {
        self.state.lock().containers.get_mut(id).unwrap().1 = cri::ContainerState::ContainerExited;
    }

    async fn stalls_in(&self, method: &str) {
        wait(method, || self.state.lock().waiting.iter().any(|waiting| waiting == method)).await;
    }

    async fn dial(&self, socket: &str) -> tonic::transport::Channel {
        let socket = self.path(socket);
        wait("the kubelet listens", || socket.exists()).await;
        let dial = tower::service_fn(move |_| {
            tokio::net::UnixStream::connect(socket.clone()).map_ok(hyper_util::rt::TokioIo::new)
        });
        tonic::transport::Endpoint::from_static("http://localhost").connect_with_connector_lazy(dial)
    }

    fn sandbox(&self, pod: &str) -> cri::PodSandboxConfig {
        self.state.lock().sandboxes[pod].0.clone()
    }
}

/// A pod whose UID is its name; it has one container unless `spec` lists others. Containers get a name and an image.
fn pod(name: &str, mut spec: Value) -> Pod {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{}]);
    }
    for container in spec["containers"].as_array_mut().unwrap().iter_mut().filter_map(Value::as_object_mut) {
        container.entry("name").or_insert("c".into());
        container.entry("image").or_insert("app:1".into());
    }
    serde_json::from_value(json!({"metadata": {"name": name, "namespace": "d", "uid": name}, "spec": spec})).unwrap()
}

impl Agent {
    fn send(&self, pod: &Pod) {
        self.kubelet.update(PodUpdate { pod: Arc::new(pod.clone()), gone: false });
    }

    /// Sends a pod and waits until it runs.
    async fn run(&self, pod: &Pod) {
        self.send(pod);
        self.expect(pod.metadata.name.as_deref().unwrap(), "/phase", "Running").await;
    }

    async fn delete(&self, pod: &Pod) {
        self.kubelet.update(PodUpdate { pod: Arc::new(pod.clone()), gone: true });
        wait("the pod is gone", || self.kubelet.pod("d", pod.metadata.name.as_deref().unwrap()).is_none()).await;
    }

    /// The value at a JSON pointer in a pod's status.
    fn status(&self, name: &str, pointer: &str) -> Value {
        let status = json!(self.kubelet.pod("d", name).and_then(|pod| pod.status.clone()));
        status.pointer(pointer).cloned().unwrap_or_default()
    }

    async fn expect(&self, name: &str, pointer: &str, expected: impl Into<Value>) {
        let expected = expected.into();
        wait(&format!("{name}: {pointer} is {expected}"), || self.status(name, pointer) == expected).await;
    }
}
