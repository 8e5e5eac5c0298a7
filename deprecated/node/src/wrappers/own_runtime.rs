//! The released interface of Xebec's own runtimes.

use std::{any::TypeId, collections::BTreeSet, path::PathBuf, time::Duration};

use async_trait::async_trait;
use released_proto::runtime::v1 as cri;
use xebec_node_core::{actual::Actual, runtime_features::RuntimeFeatures};
use xebec_proto::cri as complete;

use super::{
    runtime::{self as released, ContainerSpec, SandboxSpec},
    transcode,
};
use live::{
    cri::user_namespace,
    hollow::HollowRuntime,
    runtime::{
        ContainerDetails, ContainerStats, ExecOutput, Fingerprint, ImageInfo, Runtime, RuntimeError, RuntimeInfo,
        StreamRequest, Usage,
    },
};

pub(super) fn sandbox_config(sandbox: &SandboxSpec) -> complete::PodSandboxConfig {
    let mut config = transcode(&sandbox.config);
    if let Some(first_host_id) = sandbox.first_host_id {
        user_namespace::assign(&mut config, first_host_id);
    }
    config
}

pub(super) fn container_config(
    mut container: ContainerSpec,
    sandbox: &complete::PodSandboxConfig,
) -> complete::ContainerConfig {
    let mut config: complete::ContainerConfig = transcode(&container.config);
    for mount in &mut config.mounts {
        if let Some(image) = container.image_mounts.remove(&mount.container_path) {
            mount.image = Some(complete::ImageSpec {
                image: image.id,
                user_specified_image: image.reference,
                ..Default::default()
            });
            mount.image_sub_path = image.sub_path;
        }
    }

    user_namespace::join(&mut config, sandbox);
    config
}

#[async_trait]
impl<R: Runtime> released::Runtime for R {
    async fn run_sandbox(&self, config: cri::PodSandboxConfig) -> Result<String, RuntimeError> {
        Runtime::run_sandbox(self, transcode(&config), "").await
    }

    async fn run_sandbox_with_handler(
        &self,
        config: cri::PodSandboxConfig,
        handler: &str,
    ) -> Result<String, RuntimeError> {
        Runtime::run_sandbox(self, transcode(&config), handler).await
    }

    async fn run_sandbox_from(&self, sandbox: SandboxSpec) -> Result<String, RuntimeError> {
        Runtime::run_sandbox(self, sandbox_config(&sandbox), &sandbox.handler).await
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: cri::ContainerConfig,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        Runtime::create_container(self, sandbox_id, transcode(&config), transcode(&sandbox)).await
    }

    async fn create_container_from(
        &self,
        sandbox_id: &str,
        container: ContainerSpec,
        sandbox: SandboxSpec,
    ) -> Result<String, RuntimeError> {
        let sandbox = sandbox_config(&sandbox);
        Runtime::create_container(self, sandbox_id, container_config(container, &sandbox), sandbox).await
    }

    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), RuntimeError> {
        Runtime::update_container(self, id, transcode(&resources)).await
    }

    async fn pull(&self, name: &str, auth: Option<cri::AuthConfig>) -> Result<(), RuntimeError> {
        Runtime::pull(self, name, auth.as_ref().map(transcode), None).await
    }

    async fn pull_for(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox: &SandboxSpec,
    ) -> Result<(), RuntimeError> {
        Runtime::pull(self, name, auth.as_ref().map(transcode), Some(&sandbox_config(sandbox))).await
    }

    async fn stream_url(&self, request: released::StreamRequest) -> Result<String, RuntimeError> {
        let request = match request {
            released::StreamRequest::Exec(request) => StreamRequest::Exec(transcode(&request)),
            released::StreamRequest::Attach(request) => StreamRequest::Attach(transcode(&request)),
            released::StreamRequest::PortForward(request) => StreamRequest::PortForward(transcode(&request)),
        };
        Runtime::stream_url(self, request).await
    }

    async fn usage(&self) -> Result<Vec<Usage>, RuntimeError> {
        Ok(Runtime::container_stats(self, None).await?.into_iter().map(|stats| stats.usage).collect())
    }

    fn name(&self) -> &'static str {
        Runtime::name(self)
    }

    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        Runtime::info(self).await
    }

    async fn version(&self) -> Result<String, RuntimeError> {
        Runtime::version(self).await
    }

    async fn not_ready(&self) -> Result<Option<String>, RuntimeError> {
        Runtime::not_ready(self).await
    }

    async fn relist(&self) -> Result<Vec<Fingerprint>, RuntimeError> {
        Runtime::relist(self).await
    }

    async fn observe(&self, pod_uid: &str) -> Result<Actual, RuntimeError> {
        Runtime::observe(self, pod_uid).await
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::stop_sandbox(self, id).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::remove_sandbox(self, id).await
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::start_container(self, id).await
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        Runtime::stop_container(self, id, grace).await
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::remove_container(self, id).await
    }

    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::reopen_log(self, id).await
    }

    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<ExecOutput, RuntimeError> {
        Runtime::exec(self, id, command, timeout).await
    }

    async fn image(&self, name: &str) -> Result<Option<ImageInfo>, RuntimeError> {
        Runtime::image(self, name).await
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, RuntimeError> {
        Runtime::images(self).await
    }

    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError> {
        Runtime::remove_image(self, id).await
    }

    async fn image_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        Runtime::image_dir(self).await
    }

    async fn container_stats(&self, pod_uid: Option<&str>) -> Result<Vec<ContainerStats>, RuntimeError> {
        Runtime::container_stats(self, pod_uid).await
    }

    async fn features(&self) -> Result<RuntimeFeatures, RuntimeError> {
        Runtime::features(self).await
    }

    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        Runtime::supports_cdi(self).await
    }

    async fn container_details(&self, id: &str) -> Result<ContainerDetails, RuntimeError> {
        Runtime::container_details(self, id).await
    }

    async fn images_in_use(&self) -> Result<BTreeSet<String>, RuntimeError> {
        Runtime::images_in_use(self).await
    }

    fn is_real(&self) -> bool {
        TypeId::of::<R>() != TypeId::of::<HollowRuntime>()
    }
}
