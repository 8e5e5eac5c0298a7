//! The kubelet and its CRI client against a mock CRI server: no containers, no API server.

mod device_plugin;
mod images;
mod lifecycle;
mod node_duties;
mod runtime_config;
mod server;

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_node::{
    cri::CriRuntime,
    kubelet::{Kubelet, Options, Parts, PodUpdate, Settings, SystemClock},
    objects::{ObjectError, ObjectSource},
    volumes::{HostVolumes, Tokens},
};
use xebec_node_core::env::Objects;
use xebec_proto::runtime::v1 as cri;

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
        Self { dir, state, objects: Objects::default() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn runtime(&self) -> CriRuntime {
        CriRuntime::connect(self.path("cri.sock").to_str().unwrap()).unwrap()
    }

    fn start(&self, options: Options) -> Agent {
        let settings = Settings {
            node_name: "n".into(),
            node_ip: [127, 0, 0, 1].into(),
            data_dir: self.path("data"),
            cgroup_root: "/n".into(),
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".into(),
            host_resolv: Default::default(),
            cpu_milli: 4000,
            memory_bytes: 4 << 30,
        };
        let volumes = HostVolumes { pods_dir: self.path("data/pods"), memory_dir: self.path("memory"), cgroups: None };
        let parts = Parts {
            settings,
            runtime: Arc::new(self.runtime()),
            volumes: Arc::new(volumes),
            objects: Arc::new(FixedObjects(self.objects.clone())),
            clock: Arc::new(SystemClock),
            client: None,
            importer: None,
            recorder: None,
            services: None,
        };
        let stop = CancellationToken::new();
        let kubelet = Kubelet::with_options(parts, options, stop.clone());
        tokio::spawn(kubelet.clone().watch_runtime(|_| None));
        Agent { kubelet, _stop: stop.drop_guard() }
    }

    fn sandbox(&self, pod: &str) -> cri::PodSandboxConfig {
        self.state.lock().sandboxes[pod].0.clone()
    }
}

/// A pod whose UID is its name; it has one container unless `spec` lists others.
fn pod(name: &str, mut spec: Value) -> Pod {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c", "image": "app:1"}]);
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
