//! What a kubelet does for its pods beside calling the runtime: their files, their containers' inputs, and their network.
//!
//! The workers, plans and statuses are the same on every node. `linux` does this work on a machine, and `hollow` for containers
//! that have no process.

mod hollow;
mod linux;

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Pod};
use xebec_node_core::{actual::Actual, status::Details};
use xebec_proto::cri::ContainerConfig;

use super::{
    Kubelet,
    config::ContainerInputs,
    environment::EnvironmentError,
    hooks::{Hook, HookError},
    images::ImageRequest,
    pod_volumes::ReadyVolumes,
    start::NotStarted,
    worker::{Step, Worker},
};
use crate::{kubelet::HostKind, runtime::ImageInfo};

pub(super) fn of(kind: HostKind) -> &'static dyn PodHost {
    match kind {
        HostKind::Linux => &linux::LinuxHost,
        HostKind::Hollow => &hollow::HollowHost,
    }
}

#[async_trait]
pub(super) trait PodHost: Send + Sync {
    /// Whether a pod without a worker may have left something to clean up.
    fn may_have_leftovers(&self, kubelet: &Kubelet, uid: &str) -> bool;
    /// Sets up a pod's volumes, and keeps them current.
    fn sync_volumes(&self, worker: &mut Worker, step: &Step) -> io::Result<()>;
    /// Where a worker keeps what must outlive the agent.
    fn checkpoint_dir(&self, kubelet: &Kubelet, uid: &str) -> Option<PathBuf>;
    async fn remove_pod_files(&self, kubelet: &Arc<Kubelet>, uid: &str);

    async fn prepare_sandbox(&self, kubelet: &Kubelet, pod: &Pod) -> io::Result<()>;
    /// `None` for the default runtime.
    fn runtime_class<'a>(&self, pod: &'a Pod) -> Option<&'a str>;
    async fn image(&self, worker: &Worker, request: ImageRequest<'_>) -> Result<ImageInfo, NotStarted>;
    async fn environment(
        &self,
        kubelet: &Kubelet,
        pod: &Pod,
        spec: &Container,
        pod_ips: &[String],
        volumes: &ReadyVolumes,
    ) -> Result<Vec<(String, String)>, EnvironmentError>;
    async fn configure(&self, inputs: ContainerInputs) -> Result<ContainerConfig, NotStarted>;
    /// What follows a container's start.
    async fn started(&self, worker: &Worker, step: &Step, spec: &Container, id: &str) -> Result<(), NotStarted>;

    /// Adds what the runtime does not know of a pod's containers.
    fn complete(&self, kubelet: &Kubelet, pod: &Pod, actual: Actual) -> Actual;
    /// Adds what a pod's status depends on.
    fn describe(&self, kubelet: &Kubelet, pod: &Pod, details: &mut Details);

    /// The verdict of every probe, if it is known without one.
    fn fixed_verdict(&self) -> Option<bool>;
    async fn call_http_hook(&self, hook: &Hook, get: &HTTPGetAction, limit: Duration) -> Result<(), HookError>;
    /// The address to dial for a pod's.
    fn route(&self, target: SocketAddr) -> io::Result<SocketAddr>;
}
