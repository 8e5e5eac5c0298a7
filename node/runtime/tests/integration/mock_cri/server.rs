//! A CRI server on a unix socket that records its requests and keeps sandboxes, containers and images in memory.

use std::{collections::BTreeMap, convert::Infallible, path::Path, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use xebec_proto::cri::{self, ContainerState};

/// What the runtime holds, what it was asked, and how it behaves.
#[derive(Default)]
pub struct State {
    pub name: String,
    /// The response to `RuntimeConfig`; without one, the RPC is unimplemented.
    pub cgroup_driver: Option<cri::CgroupDriver>,
    pub verbose_config: String,
    pub conditions: Vec<(&'static str, bool)>,
    /// The password of each image that needs one.
    pub passwords: BTreeMap<String, String>,
    pub images: Vec<String>,
    pub pulls: Vec<cri::PullImageRequest>,
    pub sandboxes: BTreeMap<String, (cri::PodSandboxConfig, cri::PodSandboxState)>,
    pub containers: BTreeMap<String, (cri::CreateContainerRequest, ContainerState, i32)>,
    pub created: usize,
    /// Container names and timeouts of `StopContainer`, in order.
    pub stops: Vec<(String, i64)>,
    /// Commands of `ExecSync`, and its result: an exit code or an error.
    pub execs: Vec<Vec<String>>,
    pub exec_result: Option<Result<i32, Status>>,
    /// RPCs that do not respond for as long as they are listed, and those that have arrived since.
    pub stalled: Vec<&'static str>,
    pub waiting: Vec<String>,
    pub writable_layer_bytes: u64,
    pub memory_usage_bytes: u64,
    pub runtime_handlers: Vec<cri::RuntimeHandler>,
    pub features: Option<cri::RuntimeFeatures>,
    /// The method and the message of each request.
    pub requests: Vec<(String, Bytes)>,
}

pub fn serve(socket: &Path, state: Arc<Mutex<State>>) {
    let listener = tokio::net::UnixListener::bind(socket).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let state = state.clone();
            let service = hyper::service::service_fn(move |request| respond(request, state.clone()));
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
}

async fn respond(
    request: http::Request<hyper::body::Incoming>,
    state: Arc<Mutex<State>>,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes().slice(5..);
    if state.lock().stalled.contains(&method.as_str()) {
        state.lock().waiting.push(method.clone());
        crate::mock_cri::wait("the RPC is released", || !state.lock().stalled.contains(&method.as_str())).await;
    }
    let message = match state.lock().call(&method, body) {
        Ok(message) => message,
        Err(status) => return Ok(status.into_http()),
    };
    let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let trailers = http::HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
    let body = Full::new(Bytes::from(frame)).with_trailers(async { Some(Ok(trailers)) });
    Ok(http::Response::builder().header("content-type", "application/grpc").body(tonic::body::Body::new(body)).unwrap())
}

fn read<M: Message + Default>(body: Bytes) -> M {
    M::decode(body).unwrap()
}

/// Encodes a response with these fields.
macro_rules! reply {
    ($kind:ident { $($fields:tt)* }) => {{
        #[allow(clippy::needless_update)]
        let response = cri::$kind { $($fields)*, ..Default::default() };
        Ok(response.encode_to_vec())
    }};
}

impl State {
    /// The requests of one method, in order.
    pub fn sent<M: Message + Default>(&self, method: &str) -> Vec<M> {
        self.requests.iter().filter(|(name, _)| name == method).map(|(_, body)| read(body.clone())).collect()
    }

    fn call(&mut self, method: &str, body: Bytes) -> Result<Vec<u8>, Status> {
        self.requests.push((method.to_owned(), body.clone()));
        match method {
            "Version" => reply!(VersionResponse { runtime_name: self.name.clone() }),
            "Status" => {
                let condition = |(name, status): &(&str, bool)| cri::RuntimeCondition {
                    r#type: (*name).to_owned(),
                    status: *status,
                    ..Default::default()
                };
                let status = Some(cri::RuntimeStatus { conditions: self.conditions.iter().map(condition).collect() });
                let info = [("config".to_owned(), self.verbose_config.clone())].into();
                let runtime_handlers = self.runtime_handlers.clone();
                reply!(StatusResponse { status, info, runtime_handlers, features: self.features })
            }
            "RuntimeConfig" => {
                let cgroup_driver = self.cgroup_driver.ok_or_else(|| Status::unimplemented(method))? as i32;
                reply!(RuntimeConfigResponse { linux: Some(cri::LinuxRuntimeConfiguration { cgroup_driver }) })
            }
            "ImageStatus" => {
                let name = read::<cri::ImageStatusRequest>(body).image.unwrap().image;
                let image =
                    cri::Image { id: format!("id-{name}"), repo_tags: vec![name.clone()], ..Default::default() };
                reply!(ImageStatusResponse { image: self.images.contains(&name).then_some(image) })
            }
            "PullImage" => {
                let request: cri::PullImageRequest = read(body);
                self.pulls.push(request.clone());
                let name = request.image.unwrap().image;
                let auth = request.auth.unwrap_or_default();
                // As containerd does, credentials with an address that is no URL are dropped.
                let given = auth.server_address.is_empty().then_some(&auth.password);
                if self.passwords.get(&name).is_some_and(|password| Some(password) != given) {
                    return Err(Status::unknown("401 Unauthorized"));
                }
                self.images.push(name);
                Ok(Vec::new())
            }
            "ListImages" => {
                let image = |name| cri::Image { id: format!("id-{name}"), ..Default::default() };
                reply!(ListImagesResponse { images: self.images.iter().map(image).collect() })
            }
            "ImageFsInfo" | "RemoveImage" | "ReopenContainerLog" | "UpdateContainerResources" => Ok(Vec::new()),
            _ if method.contains("Sandbox") => self.sandbox_call(method, body),
            _ => self.container_call(method, body),
        }
    }

    fn sandbox_call(&mut self, method: &str, body: Bytes) -> Result<Vec<u8>, Status> {
        if method == "RunPodSandbox" {
            let config = read::<cri::RunPodSandboxRequest>(body).config.unwrap();
            let id = config.metadata.as_ref().unwrap().uid.clone();
            self.sandboxes.insert(id.clone(), (config, cri::PodSandboxState::SandboxReady));
            return reply!(RunPodSandboxResponse { pod_sandbox_id: id });
        }
        if method == "ListPodSandbox" {
            let wanted = read::<cri::ListPodSandboxRequest>(body).filter.unwrap().label_selector;
            let found = self.sandboxes.iter().filter(|(id, _)| wanted.values().all(|uid| uid == *id));
            let items = found.map(|(id, (config, state))| cri::PodSandbox {
                id: id.clone(),
                state: *state as i32,
                labels: config.labels.clone(),
                ..Default::default()
            });
            return reply!(ListPodSandboxResponse { items: items.collect() });
        }
        let id = read::<cri::StopPodSandboxRequest>(body).pod_sandbox_id;
        let (_, state) = self.sandboxes.get_mut(&id).ok_or_else(|| Status::not_found(&id))?;
        match method {
            "StopPodSandbox" => *state = cri::PodSandboxState::SandboxNotready,
            "RemovePodSandbox" => drop(self.sandboxes.remove(&id)),
            _ => {
                let additional_ips = ["127.0.0.2", "::1"].map(|ip| cri::PodIp { ip: ip.into() }).into();
                let network = Some(cri::PodSandboxNetworkStatus { ip: "127.0.0.1".into(), additional_ips });
                let status = cri::PodSandboxStatus { id, state: *state as i32, network, ..Default::default() };
                return reply!(PodSandboxStatusResponse { status: Some(status) });
            }
        }
        Ok(Vec::new())
    }

    fn container_call(&mut self, method: &str, body: Bytes) -> Result<Vec<u8>, Status> {
        match method {
            "CreateContainer" => {
                self.created += 1;
                let id = format!("c{}", self.created);
                self.containers.insert(id.clone(), (read(body), ContainerState::ContainerCreated, 0));
                reply!(CreateContainerResponse { container_id: id })
            }
            "ListContainers" => {
                let wanted = read::<cri::ListContainersRequest>(body).filter.unwrap().label_selector;
                let all = self.containers.iter().map(|(id, (request, state, _))| cri::Container {
                    id: id.clone(),
                    image_ref: request.config.clone().unwrap().image.unwrap().user_specified_image,
                    pod_sandbox_id: request.pod_sandbox_id.clone(),
                    state: *state as i32,
                    labels: request.config.clone().unwrap().labels,
                    ..Default::default()
                });
                let containers = all.filter(|each| wanted.values().all(|uid| *uid == each.pod_sandbox_id)).collect();
                reply!(ListContainersResponse { containers })
            }
            "ListContainerStats" => {
                let value = |value| Some(cri::UInt64Value { value });
                let stats = self.containers.iter().map(|(id, (request, ..))| cri::ContainerStats {
                    attributes: Some(cri::ContainerAttributes {
                        id: id.clone(),
                        labels: request.config.clone().unwrap().labels,
                        ..Default::default()
                    }),
                    cpu: Some(cri::CpuUsage { usage_core_nano_seconds: value(1_500_000_000), ..Default::default() }),
                    memory: Some(cri::MemoryUsage {
                        working_set_bytes: value(4096),
                        usage_bytes: value(self.memory_usage_bytes),
                        ..Default::default()
                    }),
                    writable_layer: Some(cri::FilesystemUsage {
                        used_bytes: value(self.writable_layer_bytes),
                        ..Default::default()
                    }),
                });
                reply!(ListContainerStatsResponse { stats: stats.collect() })
            }
            "ExecSync" => {
                self.execs.push(read::<cri::ExecSyncRequest>(body).cmd);
                reply!(ExecSyncResponse { exit_code: self.exec_result.clone().unwrap_or(Ok(0))? })
            }
            _ => self.one_container_call(method, body),
        }
    }

    fn one_container_call(&mut self, method: &str, body: Bytes) -> Result<Vec<u8>, Status> {
        let id = read::<cri::StartContainerRequest>(body.clone()).container_id;
        let (request, state, exit_code) = self.containers.get_mut(&id).ok_or_else(|| Status::not_found(&id))?;
        let config = request.config.clone().unwrap();
        match method {
            "StartContainer" if config.command == ["missing"] => {
                (*state, *exit_code) = (ContainerState::ContainerExited, 128);
                return Err(Status::unknown("executable file not found"));
            }
            "StartContainer" => *state = ContainerState::ContainerRunning,
            "StopContainer" => {
                *state = ContainerState::ContainerExited;
                self.stops.push((config.metadata.unwrap().name, read::<cri::StopContainerRequest>(body).timeout));
            }
            "RemoveContainer" => drop(self.containers.remove(&id)),
            "ContainerStatus" => {
                let now = i64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap();
                let status = cri::ContainerStatus {
                    id,
                    state: *state as i32,
                    exit_code: *exit_code,
                    started_at: 1_000_000_000,
                    finished_at: if *state == ContainerState::ContainerExited { now } else { 0 },
                    labels: config.labels,
                    annotations: config.annotations,
                    ..Default::default()
                };
                return reply!(ContainerStatusResponse { status: Some(status) });
            }
            _ => return Err(Status::unimplemented(method)),
        }
        Ok(Vec::new())
    }
}
