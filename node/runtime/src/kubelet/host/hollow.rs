//! Pods whose containers are simulated. They have no files and no network, and pass every probe and hook.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Pod};
use xebec_node_core::{actual::Actual, pod, status::Details};
use xebec_proto::cri::ContainerConfig;

use super::PodHost;
use crate::{
    kubelet::{
        Kubelet,
        config::{self, ContainerInputs},
        environment::EnvironmentError,
        hooks::{Hook, HookError},
        images::ImageRequest,
        pod_volumes::ReadyVolumes,
        start::{NotStarted, RUN_ERROR},
        worker::{Step, Worker},
    },
    runtime::ImageInfo,
};

pub(super) struct HollowHost;

#[async_trait]
impl PodHost for HollowHost {
    /// Only the runtime can tell.
    fn may_have_leftovers(&self, _: &Kubelet, _uid: &str) -> bool {
        true
    }

    /// Only to give the API server a real node's load.
    fn sync_volumes(&self, worker: &mut Worker, _: &Step) -> io::Result<()> {
        if worker.kubelet.settings.objects.reads_api() {
            // No file is written, so the cache's pod is enough. The step's would be a second copy in memory.
            let cached = worker.updates.borrow().pod.clone();
            worker.volumes.sync(&cached);
        }
        Ok(())
    }

    /// The containers end with the agent.
    fn checkpoint_dir(&self, _: &Kubelet, _uid: &str) -> Option<PathBuf> {
        None
    }

    async fn remove_pod_files(&self, _: &Arc<Kubelet>, _uid: &str) {}

    async fn prepare_sandbox(&self, _: &Kubelet, _: &Pod) -> io::Result<()> {
        Ok(())
    }

    fn runtime_class<'a>(&self, _: &'a Pod) -> Option<&'a str> {
        None
    }

    /// Whatever its name, policy and pull secrets.
    async fn image(&self, worker: &Worker, request: ImageRequest<'_>) -> Result<ImageInfo, NotStarted> {
        let Ok(Some(image)) = worker.kubelet.settings.runtime.image(request.name).await else {
            return worker.ensure_image(request).await;
        };
        request.report_present(&worker.kubelet);
        Ok(image)
    }

    async fn environment(
        &self,
        _: &Kubelet,
        _: &Pod,
        _: &Container,
        _pod_ips: &[String],
        _: &ReadyVolumes,
    ) -> Result<Vec<(String, String)>, EnvironmentError> {
        Ok(Vec::new())
    }

    async fn configure(&self, inputs: ContainerInputs) -> Result<ContainerConfig, NotStarted> {
        config::container_without_mounts(&inputs).map_err(NotStarted::config)
    }

    /// An init container completes at once.
    async fn started(&self, worker: &Worker, step: &Step, spec: &Container, id: &str) -> Result<(), NotStarted> {
        if !pod::runs_to_completion(&step.pod, spec) {
            return worker.post_start(step, &spec.name, id).await;
        }
        let stopped = worker.kubelet.settings.runtime.stop_container(id, Duration::ZERO).await;
        stopped.map_err(|error| NotStarted::new(RUN_ERROR, error))
    }

    /// All containers are lost with each restart of the agent, which must not fail their pods.
    fn complete(&self, _: &Kubelet, _: &Pod, actual: Actual) -> Actual {
        actual
    }

    fn describe(&self, _: &Kubelet, _: &Pod, details: &mut Details) {
        details.is_hollow = true;
    }

    fn fixed_verdict(&self) -> Option<bool> {
        Some(true)
    }

    async fn call_http_hook(&self, _: &Hook, _: &HTTPGetAction, _limit: Duration) -> Result<(), HookError> {
        Ok(())
    }

    fn route(&self, _target: SocketAddr) -> io::Result<SocketAddr> {
        Err(io::Error::other("the pods of a hollow node have no network"))
    }
}
