//! CRI v1 over a unix socket.

mod convert;
pub mod user_namespace;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    path::PathBuf,
    time::Duration,
};

use async_trait::async_trait;
use tonic::Code;
use xebec_node_core::{
    actual::Actual,
    labels,
    runtime_features::{RuntimeFeatures, semantic_version},
};
use xebec_proto::cri::{self, image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient};

use crate::{
    grpc_socket::unix_channel,
    metrics,
    runtime::{
        ContainerDetails, ContainerStats, ExecOutput, Fingerprint, ImageInfo, Runtime, RuntimeError, RuntimeInfo,
        StreamRequest,
    },
    traces::TracedChannel,
};

/// Bound on ordinary calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Bound on making a sandbox or a container: the network plugin and the snapshotter work here.
const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Bound on pulling an image. It only frees the slot of a stalled pull: a large image on a slow link takes hours.
const PULL_TIMEOUT: Duration = Duration::from_hours(6);
/// What a stop may take beyond the container's grace, as upstream's `--runtime-request-timeout`.
const STOP_EXTRA: Duration = Duration::from_secs(120);
/// What an exec may take beyond its own timeout. After that its probe has failed, so a slow runtime must not reach it.
const EXEC_EXTRA: Duration = Duration::from_secs(120);
/// Largest response, as in upstream's kubelet.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// A runtime behind a CRI socket.
pub struct CriRuntime {
    runtime: RuntimeServiceClient<TracedChannel>,
    images: ImageServiceClient<TracedChannel>,
}

impl CriRuntime {
    /// Prepares a connection to `endpoint` (`unix:///path` or a path). It is dialled on the first call, and again after
    /// the runtime restarted.
    ///
    /// # Errors
    /// The endpoint is not a unix socket.
    pub fn connect(endpoint: &str) -> Result<Self, String> {
        let path = endpoint.strip_prefix("unix://").unwrap_or(endpoint);
        if !path.starts_with('/') {
            return Err(format!("{endpoint:?} is not a unix socket"));
        }
        let channel = TracedChannel(unix_channel(path.into()));
        Ok(Self {
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            images: ImageServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX),
        })
    }

    async fn sandboxes(&self, pod_uid: Option<&str>) -> Result<Vec<cri::PodSandbox>, RuntimeError> {
        let filter = cri::PodSandboxFilter { label_selector: by_pod(pod_uid), ..Default::default() };
        let request = cri::ListPodSandboxRequest { filter: Some(filter) };
        Ok(operation("list_podsandbox", CALL_TIMEOUT, self.runtime.clone().list_pod_sandbox(request)).await?.items)
    }

    async fn containers(&self, pod_uid: Option<&str>) -> Result<Vec<cri::Container>, RuntimeError> {
        let filter = cri::ContainerFilter { label_selector: by_pod(pod_uid), ..Default::default() };
        let request = cri::ListContainersRequest { filter: Some(filter) };
        Ok(operation("list_containers", CALL_TIMEOUT, self.runtime.clone().list_containers(request)).await?.containers)
    }
}

fn by_pod(pod_uid: Option<&str>) -> std::collections::HashMap<String, String> {
    pod_uid.map(|uid| (labels::POD_UID.to_owned(), uid.to_owned())).into_iter().collect()
}

pub(crate) async fn bounded<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RuntimeError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(convert::error(&status)),
        Err(_) => Err(RuntimeError::TimedOut(limit)),
    }
}

/// A CRI call, counted under `name`.
async fn operation<T>(
    name: &str,
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RuntimeError> {
    let labels = [("operation_type", name)];
    let _timer = metrics::RUNTIME_DURATION.start(&labels);
    metrics::RUNTIME_OPERATIONS.inc(&labels);
    bounded(limit, call).await.inspect_err(|_| metrics::RUNTIME_ERRORS.inc(&labels))
}

/// What is gone already counts as stopped and removed.
fn gone_is_fine<T>(result: Result<T, RuntimeError>) -> Result<(), RuntimeError> {
    match result {
        Ok(_) | Err(RuntimeError::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

#[async_trait]
impl Runtime for CriRuntime {
    fn name(&self) -> &'static str {
        "containerd"
    }

    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        let version =
            operation("version", CALL_TIMEOUT, self.runtime.clone().version(cri::VersionRequest::default())).await?;
        let status =
            operation("status", CALL_TIMEOUT, self.runtime.clone().status(cri::StatusRequest { verbose: true }))
                .await?;

        let config = async {
            match self.runtime.clone().runtime_config(cri::RuntimeConfigRequest {}).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(tonic::Response::new(Default::default())),
                response => response,
            }
        };
        Ok(convert::info(version.runtime_name, &status, bounded(CALL_TIMEOUT, config).await?))
    }

    async fn features(&self) -> Result<RuntimeFeatures, RuntimeError> {
        let version =
            operation("version", CALL_TIMEOUT, self.runtime.clone().version(cri::VersionRequest::default())).await?;
        let status =
            operation("status", CALL_TIMEOUT, self.runtime.clone().status(cri::StatusRequest::default())).await?;
        Ok(convert::features(&version, status))
    }

    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        let status =
            operation("status", CALL_TIMEOUT, self.runtime.clone().status(cri::StatusRequest { verbose: true }))
                .await?;
        match convert::verbose_config(&status)["enableCDI"].as_bool() {
            Some(is_enabled) => Ok(is_enabled),
            // containerd has the setting since 1.7.
            None => Ok(!self.version().await?.starts_with("containerd://1.")),
        }
    }

    async fn version(&self) -> Result<String, RuntimeError> {
        let response =
            operation("version", CALL_TIMEOUT, self.runtime.clone().version(cri::VersionRequest::default())).await?;
        Ok(format!("{}://{}", response.runtime_name, semantic_version(&response.runtime_version)))
    }

    async fn not_ready(&self) -> Result<Option<String>, RuntimeError> {
        let response =
            operation("status", CALL_TIMEOUT, self.runtime.clone().status(cri::StatusRequest::default())).await?;
        Ok(convert::not_ready(&response.status.unwrap_or_default().conditions))
    }

    async fn relist(&self) -> Result<Vec<Fingerprint>, RuntimeError> {
        let (sandboxes, containers) = tokio::try_join!(self.sandboxes(None), self.containers(None))?;
        let mut pods: BTreeMap<String, Fingerprint> = BTreeMap::new();
        let sandboxes = sandboxes.into_iter().map(|found| (found.labels, found.id, found.state));
        let containers = containers.into_iter().map(|found| (found.labels, found.id, found.state));
        for (found_labels, id, state) in sandboxes.chain(containers) {
            let Some(pod) = convert::pod_ref(&found_labels) else { continue };
            let entry = pods.entry(pod.uid.clone()).or_insert_with(|| Fingerprint { pod, states: Default::default() });
            entry.states.insert((id, state));
        }
        Ok(pods.into_values().collect())
    }

    async fn observe(&self, pod_uid: &str) -> Result<Actual, RuntimeError> {
        let (listed_sandboxes, listed) =
            tokio::try_join!(self.sandboxes(Some(pod_uid)), self.containers(Some(pod_uid)))?;

        let mut sandboxes = Vec::with_capacity(listed_sandboxes.len());
        for sandbox in listed_sandboxes {
            let request = cri::PodSandboxStatusRequest { pod_sandbox_id: sandbox.id, verbose: false };
            match operation("podsandbox_status", CALL_TIMEOUT, self.runtime.clone().pod_sandbox_status(request)).await {
                Ok(response) => sandboxes.extend(response.status.map(convert::sandbox)),
                Err(RuntimeError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }

        let mut containers = Vec::with_capacity(listed.len());
        for container in listed {
            let request = cri::ContainerStatusRequest { container_id: container.id, verbose: false };
            match operation("container_status", CALL_TIMEOUT, self.runtime.clone().container_status(request)).await {
                Ok(response) => {
                    containers
                        .extend(response.status.map(|status| convert::container(status, &container.pod_sandbox_id)));
                }
                Err(RuntimeError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }

        Ok(Actual::new(sandboxes, containers))
    }

    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError> {
        let request = cri::RunPodSandboxRequest { config: Some(config), runtime_handler: handler.to_owned() };
        let response =
            operation("run_podsandbox", CREATE_TIMEOUT, self.runtime.clone().run_pod_sandbox(request)).await?;
        Ok(response.pod_sandbox_id)
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        gone_is_fine(operation("stop_podsandbox", CREATE_TIMEOUT, self.runtime.clone().stop_pod_sandbox(request)).await)
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        gone_is_fine(
            operation("remove_podsandbox", CREATE_TIMEOUT, self.runtime.clone().remove_pod_sandbox(request)).await,
        )
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: cri::ContainerConfig,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: sandbox_id.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox),
        };
        let response =
            operation("create_container", CREATE_TIMEOUT, self.runtime.clone().create_container(request)).await?;
        Ok(response.container_id)
    }

    async fn container_details(&self, id: &str) -> Result<ContainerDetails, RuntimeError> {
        let request = cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        operation("container_status", CALL_TIMEOUT, self.runtime.clone().container_status(request))
            .await
            .map(convert::details)
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::StartContainerRequest { container_id: id.to_owned() };
        operation("start_container", CREATE_TIMEOUT, self.runtime.clone().start_container(request)).await.map(drop)
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        let request = cri::StopContainerRequest { container_id: id.to_owned(), timeout };
        gone_is_fine(
            operation("stop_container", grace + STOP_EXTRA, self.runtime.clone().stop_container(request)).await,
        )
    }

    async fn update_container(&self, id: &str, resources: cri::LinuxContainerResources) -> Result<(), RuntimeError> {
        let request = cri::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(resources),
            ..Default::default()
        };
        operation("update_container_resources", CALL_TIMEOUT, self.runtime.clone().update_container_resources(request))
            .await
            .map(drop)
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::RemoveContainerRequest { container_id: id.to_owned() };
        gone_is_fine(operation("remove_container", CALL_TIMEOUT, self.runtime.clone().remove_container(request)).await)
    }

    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::ReopenContainerLogRequest { container_id: id.to_owned() };
        operation("reopen_container_log", CALL_TIMEOUT, self.runtime.clone().reopen_container_log(request))
            .await
            .map(drop)
    }

    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<ExecOutput, RuntimeError> {
        let seconds = i64::try_from(timeout.as_secs().max(1)).unwrap_or(i64::MAX);
        let request = cri::ExecSyncRequest { container_id: id.to_owned(), cmd: command, timeout: seconds };
        let call = async {
            match self.runtime.clone().exec_sync(request).await {
                Err(status) if status.code() == Code::DeadlineExceeded => Ok(tonic::Response::new(None)),
                response => response.map(|response| response.map(Some)),
            }
        };

        let response =
            operation("exec_sync", timeout + EXEC_EXTRA, call).await?.ok_or(RuntimeError::TimedOut(timeout))?;
        let output = [response.stdout, response.stderr].concat();
        Ok(ExecOutput { output, exit_code: response.exit_code })
    }

    async fn stream_url(&self, request: StreamRequest) -> Result<String, RuntimeError> {
        let mut client = self.runtime.clone();
        Ok(match request {
            StreamRequest::Exec(request) => operation("exec", CALL_TIMEOUT, client.exec(request)).await?.url,
            StreamRequest::Attach(request) => operation("attach", CALL_TIMEOUT, client.attach(request)).await?.url,
            StreamRequest::PortForward(request) => {
                operation("port_forward", CALL_TIMEOUT, client.port_forward(request)).await?.url
            }
        })
    }

    async fn image(&self, name: &str) -> Result<Option<ImageInfo>, RuntimeError> {
        let image = Some(cri::ImageSpec { image: name.to_owned(), ..Default::default() });
        let request = cri::ImageStatusRequest { image, verbose: false };
        Ok(operation("image_status", CALL_TIMEOUT, self.images.clone().image_status(request))
            .await?
            .image
            .map(convert::image))
    }

    async fn pull(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox: Option<&cri::PodSandboxConfig>,
    ) -> Result<(), RuntimeError> {
        let annotations = sandbox.map(|sandbox| sandbox.annotations.clone()).unwrap_or_default();
        let image = cri::ImageSpec { image: name.to_owned(), annotations, ..Default::default() };
        let request = cri::PullImageRequest { image: Some(image), auth, sandbox_config: sandbox.cloned() };
        operation("pull_image", PULL_TIMEOUT, self.images.clone().pull_image(request)).await.map(drop)
    }

    async fn images_in_use(&self) -> Result<BTreeSet<String>, RuntimeError> {
        let mut images = BTreeSet::new();
        for container in self.containers(None).await? {
            let mounted = container.annotations.get(labels::MOUNTED_IMAGES).into_iter().flat_map(|ids| ids.split(','));
            images.extend(mounted.map(str::to_owned));
            images.insert(container.image_ref);
        }
        Ok(images)
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, RuntimeError> {
        let response =
            operation("list_images", CALL_TIMEOUT, self.images.clone().list_images(cri::ListImagesRequest::default()))
                .await?;
        Ok(response.images.into_iter().map(convert::image).collect())
    }

    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError> {
        let image = Some(cri::ImageSpec { image: id.to_owned(), ..Default::default() });
        gone_is_fine(
            operation(
                "remove_image",
                CALL_TIMEOUT,
                self.images.clone().remove_image(cri::RemoveImageRequest { image }),
            )
            .await,
        )
    }

    async fn image_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        let response =
            operation("image_fs_info", CALL_TIMEOUT, self.images.clone().image_fs_info(cri::ImageFsInfoRequest {}))
                .await?;
        let mountpoint = response.image_filesystems.into_iter().find_map(|found| found.fs_id).map(|id| id.mountpoint);
        Ok(mountpoint.map(PathBuf::from))
    }

    async fn container_stats(&self, pod_uid: Option<&str>) -> Result<Vec<ContainerStats>, RuntimeError> {
        let filter = Some(cri::ContainerStatsFilter { label_selector: by_pod(pod_uid), ..Default::default() });
        let request = cri::ListContainerStatsRequest { filter };
        let stats = operation("list_container_stats", CALL_TIMEOUT, self.runtime.clone().list_container_stats(request))
            .await?
            .stats;
        Ok(stats.into_iter().filter_map(convert::stats).collect())
    }
}
