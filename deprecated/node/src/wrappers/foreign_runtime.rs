//! A runtime that implements the released interface, as the kubelet needs it.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use xebec_node_core::{actual::Actual, runtime_features::RuntimeFeatures};
use xebec_proto::cri;

use super::{
    runtime::{self as released, ContainerSpec, ImageMount, SandboxSpec},
    transcode,
};
use live::{
    cri::user_namespace,
    runtime::{
        ContainerDetails, ContainerStats, ExecOutput, Fingerprint, ImageInfo, Runtime, RuntimeError, RuntimeInfo,
        StreamRequest,
    },
};

pub(super) struct ForeignRuntime(pub(super) Arc<dyn released::Runtime>);

pub(super) fn sandbox_spec(config: &cri::PodSandboxConfig, handler: &str) -> SandboxSpec {
    let first_host_id = user_namespace::of(config).and_then(|namespace| namespace.uids.first()).map(|ids| ids.host_id);
    SandboxSpec { config: transcode(config), handler: handler.to_owned(), first_host_id }
}

pub(super) fn container_spec(config: cri::ContainerConfig) -> ContainerSpec {
    let mut container = ContainerSpec { config: transcode(&config), ..ContainerSpec::default() };
    for mount in config.mounts {
        if let Some(image) = mount.image {
            let source =
                ImageMount { id: image.image, reference: image.user_specified_image, sub_path: mount.image_sub_path };
            container.image_mounts.insert(mount.container_path, source);
        }
    }
    container
}

#[async_trait]
impl Runtime for ForeignRuntime {
    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError> {
        self.0.run_sandbox_from(sandbox_spec(&config, handler)).await
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: cri::ContainerConfig,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        self.0.create_container_from(sandbox_id, container_spec(config), sandbox_spec(&sandbox, "")).await
    }

    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), RuntimeError> {
        self.0.update_container(id, transcode(&resources)).await
    }

    async fn pull(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox: Option<&cri::PodSandboxConfig>,
    ) -> Result<(), RuntimeError> {
        let auth = auth.as_ref().map(transcode);
        match sandbox {
            Some(sandbox) => self.0.pull_for(name, auth, &sandbox_spec(sandbox, "")).await,
            None => self.0.pull(name, auth).await,
        }
    }

    async fn stream_url(&self, request: StreamRequest) -> Result<String, RuntimeError> {
        let request = match request {
            StreamRequest::Exec(request) => released::StreamRequest::Exec(transcode(&request)),
            StreamRequest::Attach(request) => released::StreamRequest::Attach(transcode(&request)),
            StreamRequest::PortForward(request) => released::StreamRequest::PortForward(transcode(&request)),
        };
        self.0.stream_url(request).await
    }

    fn name(&self) -> &'static str {
        self.0.name()
    }

    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        self.0.info().await
    }

    async fn version(&self) -> Result<String, RuntimeError> {
        self.0.version().await
    }

    async fn not_ready(&self) -> Result<Option<String>, RuntimeError> {
        self.0.not_ready().await
    }

    async fn relist(&self) -> Result<Vec<Fingerprint>, RuntimeError> {
        self.0.relist().await
    }

    async fn observe(&self, pod_uid: &str) -> Result<Actual, RuntimeError> {
        self.0.observe(pod_uid).await
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.stop_sandbox(id).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.remove_sandbox(id).await
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.start_container(id).await
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.0.stop_container(id, grace).await
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.remove_container(id).await
    }

    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.reopen_log(id).await
    }

    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<ExecOutput, RuntimeError> {
        self.0.exec(id, command, timeout).await
    }

    async fn image(&self, name: &str) -> Result<Option<ImageInfo>, RuntimeError> {
        self.0.image(name).await
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, RuntimeError> {
        self.0.images().await
    }

    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError> {
        self.0.remove_image(id).await
    }

    async fn image_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        self.0.image_dir().await
    }

    async fn container_stats(&self, pod_uid: Option<&str>) -> Result<Vec<ContainerStats>, RuntimeError> {
        self.0.container_stats(pod_uid).await
    }

    async fn features(&self) -> Result<RuntimeFeatures, RuntimeError> {
        self.0.features().await
    }

    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        self.0.supports_cdi().await
    }

    async fn container_details(&self, id: &str) -> Result<ContainerDetails, RuntimeError> {
        self.0.container_details(id).await
    }

    async fn images_in_use(&self) -> Result<BTreeSet<String>, RuntimeError> {
        self.0.images_in_use().await
    }
}
