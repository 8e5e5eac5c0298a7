//! The container runtime's interface. [`crate::cri::CriRuntime`] is a CRI v1 client, and [`crate::hollow::HollowRuntime`] a
//! fake.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::ContainerUser;
use xebec_node_core::{actual::Actual, cgroup::Driver, runtime_features::RuntimeFeatures};
use xebec_proto::cri;

/// Why a runtime call failed.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The sandbox, container or image does not exist.
    #[error("not found: {0}")]
    NotFound(String),
    /// The runtime rejected or failed.
    #[error("{0}")]
    Failed(String),
    /// The runtime is unreachable.
    #[error("container runtime unavailable: {0}")]
    Unavailable(String),
    /// The call took longer than it may.
    #[error("timed out after {0:?}")]
    TimedOut(Duration),
}

/// Whose pod something in the runtime is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRef {
    /// The pod's UID.
    pub uid: String,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// One pod's fingerprint in a relist: when it differs from the last one, something happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// Whose.
    pub pod: PodRef,
    /// Ids with their states, in order.
    pub states: BTreeSet<(String, i32)>,
}

/// An image in the runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageInfo {
    /// The runtime's image ID, which all names of the image share.
    pub id: String,
    /// Names and digests it goes by.
    pub names: Vec<String>,
    /// Its size.
    pub size_bytes: u64,
    /// User it runs as, if numeric.
    pub uid: Option<i64>,
    /// User it runs as, if named.
    pub user: String,
    /// Whether the runtime wants it kept.
    pub pinned: bool,
}

/// The output of a command in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecOutput {
    /// Standard output, then standard error.
    pub output: Vec<u8>,
    /// Its exit status.
    pub exit_code: i32,
}

/// What a container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Its pod.
    pub pod_uid: String,
    /// Its name in the pod.
    pub container: String,
    /// CPU time used so far, in nanoseconds.
    pub cpu_nanoseconds: u64,
    /// Memory in its working set.
    pub memory_bytes: u64,
}

/// A container's usage in detail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerStats {
    /// Its ID in the runtime.
    pub id: String,
    /// Its CPU time and working set.
    pub usage: Usage,
    /// All its memory, the page cache included.
    pub memory_usage_bytes: u64,
    /// Its anonymous memory.
    pub rss_bytes: u64,
    /// Its page faults so far.
    pub page_faults: u64,
    /// Those of them that read from disk.
    pub major_page_faults: u64,
    /// The size of its writable layer.
    pub layer_bytes: u64,
    /// The inodes of its writable layer.
    pub layer_inodes: u64,
}

/// How a runtime is configured, as far as it tells.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeInfo {
    /// What stands before `://` in container IDs.
    pub name: String,
    /// The cgroup driver that its `RuntimeConfig` RPC reports.
    pub cgroup_driver: Option<Driver>,
    /// The cgroup driver that its verbose status suggests, for a runtime without that RPC.
    pub likely_cgroup_driver: Option<Driver>,
    /// The image of its sandbox containers.
    pub sandbox_image: Option<String>,
    /// Where it looks for CNI plugins.
    pub cni_bin_dirs: Vec<PathBuf>,
}

/// A stream into a container, to be opened at the runtime.
#[derive(Debug, Clone)]
pub enum StreamRequest {
    /// Run a command.
    Exec(cri::ExecRequest),
    /// Attach to the main process.
    Attach(cri::AttachRequest),
    /// Forward connections to ports of the pod.
    PortForward(cri::PortForwardRequest),
}

/// What never changes about a container, and is seldom needed.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ContainerDetails {
    /// The identity of its first process.
    pub user: Option<ContainerUser>,
    /// The annotations that it was created with.
    pub annotations: BTreeMap<String, String>,
}

/// A container runtime.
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
    /// Creates and starts a sandbox under a RuntimeClass's handler; an empty one is the default runtime.
    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError>;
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
    /// Pulls an image. CRI-O takes the pull's namespace and cgroup from the sandbox that it is for.
    async fn pull(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox: Option<&cri::PodSandboxConfig>,
    ) -> Result<(), RuntimeError>;
    /// All images.
    async fn images(&self) -> Result<Vec<ImageInfo>, RuntimeError>;
    /// Removes an image.
    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError>;
    /// A directory of the file system that images lie on, if they lie on any.
    async fn image_dir(&self) -> Result<Option<PathBuf>, RuntimeError>;
    /// The usage of running containers: at least those of the pod with this UID, or all.
    async fn container_stats(&self, pod_uid: Option<&str>) -> Result<Vec<ContainerStats>, RuntimeError>;
    /// The optional features.
    async fn features(&self) -> Result<RuntimeFeatures, RuntimeError> {
        Ok(RuntimeFeatures::default())
    }
    /// Whether it injects a container's CDI devices. One that does not would ignore them.
    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        Ok(true)
    }
    /// See [`ContainerDetails`].
    async fn container_details(&self, _id: &str) -> Result<ContainerDetails, RuntimeError> {
        Ok(ContainerDetails::default())
    }
    /// The names or IDs of the images that containers were created from, or have mounted.
    async fn images_in_use(&self) -> Result<BTreeSet<String>, RuntimeError> {
        Ok(BTreeSet::new())
    }
}
