//! The container runtime's interface. [`live::cri::CriRuntime`] is a CRI v1 client, and [`live::hollow::HollowRuntime`] a
//! fake.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use async_trait::async_trait;
use released_proto::runtime::v1 as cri;
use xebec_node_core::{actual::Actual, runtime_features::RuntimeFeatures};

pub use live::runtime::{
    ContainerDetails, ContainerStats, ExecOutput, Fingerprint, ImageInfo, PodRef, RuntimeError, RuntimeInfo, Usage,
};

/// A stream into a container, to be opened at the runtime.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone)]
pub enum StreamRequest {
    /// Run a command.
    Exec(cri::ExecRequest),
    /// Attach to the main process.
    Attach(cri::AttachRequest),
    /// Forward connections to ports of the pod.
    PortForward(cri::PortForwardRequest),
}

/// A sandbox's configuration, with what [`cri::PodSandboxConfig`] has no field for.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct SandboxSpec {
    /// The CRI configuration.
    pub config: cri::PodSandboxConfig,
    /// The handler of its RuntimeClass; empty for the default runtime.
    pub handler: String,
    /// The host's ID of root in its user namespace, if it has one.
    pub first_host_id: Option<u32>,
}

/// A container's configuration, with what [`cri::ContainerConfig`] has no field for.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct ContainerSpec {
    /// The CRI configuration.
    pub config: cri::ContainerConfig,
    /// The sources of the mounts without a host path, by their path in the container.
    pub image_mounts: BTreeMap<String, ImageMount>,
}

/// An image as the source of a mount.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImageMount {
    /// The image's ID in the runtime.
    pub id: String,
    /// Its name in the pod.
    pub reference: String,
    /// The directory of it that is mounted; empty for all.
    pub sub_path: String,
}

/// A container runtime.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// The runtime's name, where [`Self::info`] gives no other.
    fn name(&self) -> &'static str;
    /// How the runtime is configured.
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        Ok(RuntimeInfo { name: self.name().to_owned(), ..RuntimeInfo::default() })
    }
    /// The runtime's version.
    async fn version(&self) -> Result<String, RuntimeError>;
    /// Why the runtime or its network is not ready; `None` if both are.
    async fn not_ready(&self) -> Result<Option<String>, RuntimeError>;
    /// All pods' fingerprints, cheaply.
    async fn relist(&self) -> Result<Vec<Fingerprint>, RuntimeError>;
    /// All there is of one pod.
    async fn observe(&self, pod_uid: &str) -> Result<Actual, RuntimeError>;
    /// Makes and starts a sandbox.
    async fn run_sandbox(&self, config: cri::PodSandboxConfig) -> Result<String, RuntimeError>;
    /// Creates and starts a sandbox under a RuntimeClass's handler; an empty one is the default runtime.
    async fn run_sandbox_with_handler(
        &self,
        config: cri::PodSandboxConfig,
        handler: &str,
    ) -> Result<String, RuntimeError> {
        if !handler.is_empty() {
            return Err(RuntimeError::Failed(format!("spec.runtimeClassName: no runtime handler {handler:?}")));
        }
        self.run_sandbox(config).await
    }
    /// Stops a sandbox.
    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError>;
    /// Removes a sandbox.
    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError>;
    /// Creates a container without starting it, and returns its ID.
    async fn create_container(
        &self,
        sandbox_id: &str,
        config: cri::ContainerConfig,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<String, RuntimeError>;
    /// Starts a container.
    async fn start_container(&self, id: &str) -> Result<(), RuntimeError>;
    /// Sends the stop signal, and SIGKILL after `grace`.
    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;
    /// Gives a running container other resources.
    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), RuntimeError>;
    /// Removes a container.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError>;
    /// Reopens a container's log after a rotation.
    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError>;
    /// Runs a command in a container.
    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<ExecOutput, RuntimeError>;
    /// Where to open a stream.
    async fn stream_url(&self, request: StreamRequest) -> Result<String, RuntimeError>;
    /// The image of this name, if it is here.
    async fn image(&self, name: &str) -> Result<Option<ImageInfo>, RuntimeError>;
    /// Pulls an image.
    async fn pull(&self, name: &str, auth: Option<cri::AuthConfig>) -> Result<(), RuntimeError>;
    /// All images.
    async fn images(&self) -> Result<Vec<ImageInfo>, RuntimeError>;
    /// Removes an image.
    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError>;
    /// A directory of the file system that images lie on, if they lie on any.
    async fn image_dir(&self) -> Result<Option<PathBuf>, RuntimeError>;
    /// The CPU time and memory of running containers.
    async fn usage(&self) -> Result<Vec<Usage>, RuntimeError>;
    /// The detailed usage of running containers: at least those of the pod with this UID, or all.
    async fn container_stats(&self, _pod_uid: Option<&str>) -> Result<Vec<ContainerStats>, RuntimeError> {
        Ok(self.usage().await?.into_iter().map(|usage| ContainerStats { usage, ..ContainerStats::default() }).collect())
    }
    /// The optional features. A runtime that has any implements [`Self::run_sandbox_from`] and [`Self::create_container_from`].
    async fn features(&self) -> Result<RuntimeFeatures, RuntimeError> {
        Ok(RuntimeFeatures::default())
    }
    /// Whether it injects a container's CDI devices. One that does not would ignore them.
    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        Ok(true)
    }
    /// Creates and starts a sandbox that may use optional features.
    async fn run_sandbox_from(&self, sandbox: SandboxSpec) -> Result<String, RuntimeError> {
        self.run_sandbox_with_handler(sandbox.config, &sandbox.handler).await
    }
    /// Creates a container that may use optional features.
    async fn create_container_from(
        &self,
        sandbox_id: &str,
        container: ContainerSpec,
        sandbox: SandboxSpec,
    ) -> Result<String, RuntimeError> {
        self.create_container(sandbox_id, container.config, sandbox.config).await
    }
    /// Pulls an image for a sandbox, from which CRI-O takes the pull's namespace and cgroup.
    async fn pull_for(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        _sandbox: &SandboxSpec,
    ) -> Result<(), RuntimeError> {
        self.pull(name, auth).await
    }
    /// See [`ContainerDetails`].
    async fn container_details(&self, _id: &str) -> Result<ContainerDetails, RuntimeError> {
        Ok(ContainerDetails::default())
    }
    /// The names or IDs of the images that containers were created from, or have mounted.
    async fn images_in_use(&self) -> Result<BTreeSet<String>, RuntimeError> {
        Ok(BTreeSet::new())
    }
    /// Whether probes and hooks can reach into containers; a hollow runtime's pods are ready by themselves.
    fn is_real(&self) -> bool {
        true
    }
}
