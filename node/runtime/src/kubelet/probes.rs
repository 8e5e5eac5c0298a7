//! Probes: one task for each probe of a running container, which writes its results into the worker's state.
//!
//! A container has only its startup probe until that passes, and then its liveness and readiness probes. A terminating
//! pod keeps only readiness. A task stores each new verdict and wakes the worker; it never stops a container itself.
//!
//! A failed startup or liveness verdict is final for that container ID, while readiness may change both ways. An
//! attempt that the runtime could not run counts towards no threshold. After a restart of the agent, startup and
//! readiness resume from the pod's status.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use parking_lot::Mutex;
use tokio::{net::TcpStream, sync::Notify, task::JoinHandle};
use xebec_client::{EventType, panics};
use xebec_node_core::{
    actual::{Actual, State},
    env::expand_command,
    plan::{Intent, WorkerState},
    pod,
    probe::{KINDS, Kind, Machine},
};
use xebec_proto::grpc::health::v1 as health;

use super::{
    Kubelet,
    http_get::{self, RequestError},
};
use crate::{restart::COMPONENT, runtime::RuntimeError};

/// A result that counts towards the probe's `failureThreshold`. The texts appear in Events.
#[derive(Debug, thiserror::Error)]
enum ProbeFailure {
    /// The output of a command that exited with an error.
    #[error("{0}")]
    Command(String),
    #[error("command timed out after {0:?}")]
    CommandTimedOut(Duration),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("dial tcp {host}:{port}: {source}")]
    Dial { host: String, port: u16, source: std::io::Error },
    #[error("dial tcp {host}:{port}: no response within {limit:?}")]
    DialTimedOut { host: String, port: u16, limit: Duration },
    #[error(transparent)]
    GrpcTransport(#[from] tonic::transport::Error),
    #[error("{0}")]
    Rpc(String),
    #[error("service unhealthy (responded with status {0})")]
    NotServing(i32),
}

struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The probes of one pod. Its size is bounded by the pod's containers.
pub(super) struct Probes {
    kubelet: Arc<Kubelet>,
    state: Arc<Mutex<WorkerState>>,
    wake: Arc<Notify>,
    tasks: HashMap<(String, Kind), Task>,
    /// Only the first sync finds containers that an earlier agent started.
    has_synced: bool,
}

impl Probes {
    pub(super) fn new(kubelet: Arc<Kubelet>, state: Arc<Mutex<WorkerState>>, wake: Arc<Notify>) -> Self {
        Self { kubelet, state, wake, tasks: HashMap::new(), has_synced: false }
    }

    /// Takes the verdicts from the pod's stored status, so that a restart of the agent makes no container unready.
    pub(super) fn resume(&self, pod: &Pod) {
        let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
        for status in lists.flatten().flatten() {
            let Some((_, id)) = status.container_id.as_deref().and_then(|id| id.split_once("://")) else { continue };
            let held = [(Kind::Startup, status.started == Some(true)), (Kind::Readiness, status.ready)];
            let held = held.into_iter().filter(|(_, holds)| *holds);
            self.state.lock().verdicts.extend(held.map(|(kind, _)| ((id.to_owned(), kind), true)));
        }
    }

    /// Starts and stops probe tasks. Liveness and readiness wait for the startup probe; a terminating pod has only readiness.
    pub(super) fn sync(&mut self, pod: &Pod, actual: &Actual, intent: Intent) {
        let mut wanted = HashMap::new();
        for container in actual.containers.iter().filter(|container| container.state == State::Running) {
            let Some(spec) = pod::container(pod, &container.name) else { continue };
            let started = self.state.lock().started(spec, &container.id);
            for kind in KINDS {
                if let Some(probe) = kind.of(spec)
                    && (kind == Kind::Startup) != started
                    && (intent == Intent::Run || kind == Kind::Readiness)
                {
                    wanted.insert((container.id.clone(), kind), (container, spec, probe));
                }
            }
        }

        // Dropping a task stops it.
        self.tasks.retain(|key, _| wanted.contains_key(key));
        let is_first_sync = !std::mem::replace(&mut self.has_synced, true);

        let shared_pod = std::cell::LazyCell::new(|| Arc::new(pod.clone()));
        for (key, (container, spec, probe)) in wanted {
            if self.tasks.contains_key(&key) {
                continue;
            }
            if let Some(verdict) = self.kubelet.host.fixed_verdict() {
                let changed = self.state.lock().verdicts.insert(key.clone(), verdict) != Some(verdict);
                if changed {
                    self.wake.notify_one();
                }
                continue;
            }

            let started_at = container.started_at.unwrap_or(container.created_at);
            let sandbox = actual.sandbox();
            let pod_ip = if pod::host_network(pod) {
                self.kubelet.host_ip()
            } else {
                sandbox.and_then(|sandbox| sandbox.ips.first().cloned()).unwrap_or_default()
            };

            let mut machine = Machine::new(key.1, probe, started_at);
            if let Some(verdict) = self.state.lock().verdicts.get(&key) {
                machine.resume(*verdict);
            }
            // After its postStart hook or its startup probe, a new container must not wait a period to become ready.
            if is_first_sync || key.1 == Kind::Liveness {
                machine.keep_phase(jiff::Timestamp::now());
            }

            let task = ProbeTask {
                kubelet: self.kubelet.clone(),
                state: self.state.clone(),
                wake: self.wake.clone(),
                pod: Arc::clone(&shared_pod),
                spec: spec.clone(),
                probe: probe.clone(),
                kind: key.1,
                id: key.0.clone(),
                pod_ip,
                machine,
            };
            self.tasks.insert(key, Task(tokio::spawn(task.run())));
        }
    }
}

struct ProbeTask {
    kubelet: Arc<Kubelet>,
    state: Arc<Mutex<WorkerState>>,
    wake: Arc<Notify>,
    pod: Arc<Pod>,
    spec: Container,
    probe: Probe,
    kind: Kind,
    id: String,
    pod_ip: String,
    machine: Machine,
}

impl ProbeTask {
    async fn run(mut self) {
        while !self.machine.is_over() {
            let clock = &self.kubelet.settings.clock;
            let pause = Duration::try_from(self.machine.due().duration_since(clock.now())).unwrap_or_default();
            tokio::time::sleep(pause).await;

            let began = clock.now();
            let limit = Duration::try_from(self.machine.timeout()).unwrap_or(Duration::from_secs(1));
            let attempt = panics::catch(COMPONENT, self.attempt(limit)).await;
            let attempt = attempt.unwrap_or_else(|panic| Err(RuntimeError::Failed(panic.to_string())));
            self.count(
                attempt.as_ref().map_or("unknown", |result| if result.is_ok() { "successful" } else { "failed" }),
            );

            let result = match attempt {
                Ok(result) => result,
                Err(error) => {
                    let message = format!("{} probe errored: {error}", self.kind.name());
                    self.kubelet.event(&self.pod, Some(&self.spec.name), EventType::Warning, "Unhealthy", message);
                    self.machine.skip(self.kubelet.settings.clock.now());
                    continue;
                }
            };
            if let Err(reason) = &result {
                let message = format!("{} probe failed: {reason}", self.kind.name());
                self.kubelet.event(&self.pod, Some(&self.spec.name), EventType::Warning, "Unhealthy", message);
            }

            if let Some(verdict) = self.machine.observe(result.is_ok(), began) {
                self.state.lock().verdicts.insert((self.id.clone(), self.kind), verdict);
                self.wake.notify_one();
                // The container is being killed, and a later success must not take that back.
                if !verdict && self.kind != Kind::Readiness {
                    return;
                }
            }
        }
    }

    fn count(&self, result: &str) {
        let labels = [
            ("container", self.spec.name.as_str()),
            ("namespace", pod::namespace(&self.pod)),
            ("pod", pod::name(&self.pod)),
            ("pod_uid", pod::uid(&self.pod)),
            ("probe_type", self.kind.name()),
            ("result", result),
        ];
        self.kubelet.counters.count("prober_probe_total", &labels);
    }

    /// The outer error means that the runtime could not run the probe, which says nothing about the container.
    async fn attempt(&self, limit: Duration) -> Result<Result<(), ProbeFailure>, RuntimeError> {
        let Some(exec) = &self.probe.exec else { return Ok(self.probe_network(limit).await) };

        let variables = self.spec.env.iter().flatten();
        let known = variables.filter_map(|variable| Some((variable.name.clone(), variable.value.clone()?))).collect();
        let command =
            expand_command(exec.command.as_deref(), &known).map_err(|error| RuntimeError::Failed(error.to_string()))?;

        match self.kubelet.settings.runtime.exec(&self.id, command, limit).await {
            Ok(response) if response.exit_code == 0 => Ok(Ok(())),
            Ok(response) => Ok(Err(ProbeFailure::Command(String::from_utf8_lossy(&response.output).trim().to_owned()))),
            Err(RuntimeError::TimedOut(_)) => Ok(Err(ProbeFailure::CommandTimedOut(limit))),
            Err(error) => Err(error),
        }
    }

    async fn probe_network(&self, limit: Duration) -> Result<(), ProbeFailure> {
        if let Some(get) = &self.probe.http_get {
            if let Some(warning) =
                http_get::http_get(get, http_get::Purpose::Probe, &self.spec, &self.pod_ip, limit).await?
            {
                let message = format!("{} probe warning: {warning}", self.kind.name());
                self.kubelet.event(&self.pod, Some(&self.spec.name), EventType::Warning, "ProbeWarning", message);
            }
            return Ok(());
        }

        if let Some(socket) = &self.probe.tcp_socket {
            let port = http_get::port(&socket.port, &self.spec)?;
            let host = socket.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(&self.pod_ip);
            let dial = TcpStream::connect((host, port));
            return match tokio::time::timeout(limit, dial).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(source)) => Err(ProbeFailure::Dial { host: host.to_owned(), port, source }),
                Err(_) => Err(ProbeFailure::DialTimedOut { host: host.to_owned(), port, limit }),
            };
        }

        if let Some(grpc) = &self.probe.grpc {
            let service = grpc.service.clone().unwrap_or_default();
            let call = probe_grpc(&self.pod_ip, grpc.port, service);
            return tokio::time::timeout(limit, call).await.map_err(|_| RequestError::TimedOut(limit))?;
        }
        Ok(())
    }
}

async fn probe_grpc(ip: &str, port: i32, service: String) -> Result<(), ProbeFailure> {
    let ip = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{ip}:{port}"))?;
    let channel = endpoint.connect().await?;
    let mut client = health::health_client::HealthClient::new(channel);

    let response = client
        .check(health::HealthCheckRequest { service })
        .await
        .map_err(|error| ProbeFailure::Rpc(error.message().to_owned()))?;

    let status = response.into_inner().status;
    if status == health::health_check_response::ServingStatus::Serving as i32 {
        Ok(())
    } else {
        Err(ProbeFailure::NotServing(status))
    }
}
