//! The Node object: registered once, its status written when it changes and every few minutes, its heartbeat a Lease.
//!
//! An annotation names the newest Kubernetes release that this agent supports. `kubeletVersion` follows the cluster's version, which
//! may be older and may change, since a kubelet must not be newer than its API server.

use std::{net::IpAddr, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::{Lease, LeaseSpec},
        core::v1::{
            ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
            NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeSpec, NodeStatus, Taint,
        },
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{MicroTime, OwnerReference, Time},
    },
};
use kube::api::{Api, GetParams, ObjectMeta, Patch, PatchParams, PostParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use xebec_api::{
    internal::{NEWEST_RELEASE_ANNOTATION, Release},
    typed::enums::{ConditionStatus, NodeConditionType, TaintEffect},
};
use xebec_client::{Cache, ObjectKey, failure, jitter};
use xebec_node_core::{eviction::Pressure, runtime_features::RuntimeFeatures};

use crate::{
    internal::runtime::Runtime,
    kubelet::NodeState,
    machine::{self, Machine, Resources},
    runtime_report::Reporter,
};

/// An unchanged status is written this often all the same (upstream's `nodeStatusReportFrequency`).
const STATUS_REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Time between two status checks, when ready and before.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
const CHECK_PERIOD_UNREADY: Duration = Duration::from_millis(500);
/// Pause before a failed registration or heartbeat is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// Time between two reads of the cluster's version, and after a read that failed.
const VERSION_PERIOD: Duration = Duration::from_secs(600);
const VERSION_RETRY: Duration = Duration::from_secs(30);
/// The part by which pauses vary, so that nodes that started together spread out.
const JITTER: f64 = 0.1;
/// Most images a Node lists (upstream's `nodeStatusMaxImages`).
const IMAGES_MAX: usize = 50;
/// Namespace of heartbeats.
const LEASES: &str = "kube-node-lease";

/// The annotation that tells a cloud controller the value of `--node-ip`.
const PROVIDED_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// The annotation without which no controller attaches volumes to a node.
const ATTACH_DETACH: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// The taint that a cloud controller removes from a Node that it has initialized.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized=true:NoSchedule";

/// What a Node is registered with.
#[derive(Clone)]
pub struct NodeConfig {
    /// Also the name of its Lease.
    pub name: String,
    /// The primary `InternalIP`.
    pub ip: IpAddr,
    /// Its address of the other family.
    pub secondary_ip: Option<IpAddr>,
    /// Applied at every start of the agent.
    pub labels: Vec<(String, String)>,
    /// Applied only when the Node is created.
    pub taints: Vec<Taint>,
    /// Capacity and allocatable resources.
    pub machine: Machine,
    /// Where the kubelet listens.
    pub port: u16,
    /// How long a heartbeat is good.
    pub lease_seconds: u32,
    /// Its pressure conditions and devices.
    pub state: watch::Receiver<NodeState>,
    /// Its ID at the cloud provider.
    pub provider_id: Option<String>,
    /// Whether a cloud controller initializes it and owns its addresses.
    pub external_cloud: bool,
}

/// Parses `key=value:effect`.
pub fn parse_taint(text: &str) -> Result<Taint, String> {
    let (rest, effect) = text.rsplit_once(':').ok_or_else(|| format!("{text:?} is not key=value:effect"))?;
    if TaintEffect::parse(effect).is_none() {
        return Err(format!("invalid taint effect {effect:?}; use NoSchedule, PreferNoSchedule or NoExecute"));
    }
    let (key, value) = rest.split_once('=').map_or((rest, None), |(key, value)| (key, Some(value.to_owned())));
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None })
}

/// The time between two renewals of a Lease that lasts this long.
pub(crate) fn heartbeat_period(lease_seconds: u32) -> Duration {
    Duration::from_secs(lease_seconds.into()) / 4
}

/// Keeps the Node object and its heartbeat until `stop`.
pub async fn run(
    config: NodeConfig,
    client: kube::Client,
    nodes: Cache<Node>,
    runtime: Arc<dyn Runtime>,
    stop: CancellationToken,
) {
    let updater = NodeUpdater {
        api: Api::all(client.clone()),
        config,
        nodes,
        runtime: Reporter::new(runtime),
        cluster_release: Mutex::new(None),
    };
    let work = async {
        updater.register().await;
        tokio::join!(updater.keep_status(), updater.keep_lease(client.clone()), updater.keep_newest_release());
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
        () = updater.follow_cluster_release(&client) => {}
    }
}

struct NodeUpdater {
    api: Api<Node>,
    config: NodeConfig,
    /// This node, at least.
    nodes: Cache<Node>,
    runtime: Reporter,
    /// `None` until it is read, and if this agent does not know it.
    cluster_release: Mutex<Option<Release>>,
}

impl NodeUpdater {
    async fn register(&self) {
        let labels = [
            ("kubernetes.io/hostname", self.config.name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", machine::architecture()),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", machine::architecture()),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));

        let provided = self.config.external_cloud.then(|| (PROVIDED_IP.to_owned(), self.config.ip.to_string()));
        let annotations = [
            (ATTACH_DETACH.to_owned(), "true".to_owned()),
            (NEWEST_RELEASE_ANNOTATION.to_owned(), Release::NEWEST.to_string()),
        ];
        let mut node = Node {
            metadata: ObjectMeta {
                name: Some(self.config.name.clone()),
                annotations: Some(provided.into_iter().chain(annotations).collect()),
                labels: Some(labels.into_iter().chain(self.config.labels.iter().cloned()).collect()),
                ..Default::default()
            },
            spec: Some(spec(&self.config.taints, self.config.provider_id.clone(), self.config.external_cloud)),
            status: None,
        };

        loop {
            node.status = Some(self.status(&NodeStatus::default()).await);
            match self.api.create(&PostParams::default(), &node).await {
                Ok(_) => {
                    tracing::info!(node = self.config.name, "node registered");
                    return;
                }
                Err(error) if failure::is_already_exists(&error) => {
                    let patch =
                        json!({"metadata": {"labels": node.metadata.labels, "annotations": node.metadata.annotations}});
                    match self.api.patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await {
                        Ok(_) => return,
                        Err(error) => tracing::warn!(%error, "failed to update node labels; retrying"),
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to register the node; retrying"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn keep_status(&self) {
        let mut written = match self.api.get(&self.config.name).await {
            Ok(node) => node.status.unwrap_or_default(),
            Err(_) => NodeStatus::default(),
        };
        let mut reported = None;
        let marked_unknown = self.marked_unknown();
        let mut state = self.config.state.clone();
        let key = ObjectKey::cluster(self.config.name.clone());
        let mut is_settled = false;

        loop {
            // Controllers set an unreachable node's conditions to Unknown, and only the node resets them. While all is well the
            // watch shows that, and an idle node sends nothing but its heartbeat.
            let (stored, is_answered) = match self.nodes.get(&key).filter(|_| is_settled) {
                Some(watched) => (watched.status.clone(), true),
                None => {
                    let answer = self.api.get_with(&self.config.name, &GetParams::any()).await;
                    let is_answered = answer.is_ok();
                    (answer.ok().and_then(|node| node.status), is_answered)
                }
            };
            if let Some(stored) = stored.filter(|stored| contradicts(stored, &written)) {
                written = stored;
            }

            let status = self.status(&written).await;
            let ready = status
                .conditions
                .iter()
                .flatten()
                .any(|found| NodeConditionType::Ready.is(&found.type_) && ConditionStatus::True.is(&found.status));
            let due = reported.is_none_or(|at: tokio::time::Instant| at.elapsed() >= STATUS_REPORT_PERIOD);
            let must_write = due || without_heartbeats(&status) != without_heartbeats(&written);
            // The watch may lag behind a write, or have failed with it.
            is_settled = ready && is_answered && !must_write;
            if must_write {
                let mut patch = json!({"status": status});
                if self.config.external_cloud {
                    patch["status"].as_object_mut().map(|status| status.remove("addresses"));
                } else if let Some(addresses) = patch["status"]["addresses"].as_array_mut() {
                    // The list's merge key is the type, which a dual-stack node has twice.
                    addresses.push(json!({"$patch": "replace"}));
                }
                for name in self.withdrawn() {
                    patch["status"]["allocatable"][name] = Value::Null;
                }

                match self.api.patch_status(&self.config.name, &PatchParams::default(), &Patch::Strategic(patch)).await
                {
                    Ok(_) => {
                        written = status;
                        reported = Some(tokio::time::Instant::now());
                    }
                    // Registering again would undo the deletion, and lose the Node's cordon.
                    Err(error) if failure::is_not_found(&error) => {
                        tracing::error!("the Node was deleted; restart the agent to register it again");
                        tokio::time::sleep(CHECK_PERIOD).await;
                    }
                    Err(error) => tracing::warn!(%error, "failed to update node status; retrying"),
                }
            }

            let pause = if ready && is_answered { CHECK_PERIOD } else { CHECK_PERIOD_UNREADY };
            tokio::select! {
                () = tokio::time::sleep(jitter(pause, JITTER)) => {}
                () = marked_unknown.notified() => {}
                Ok(()) = state.changed() => {}
            }
        }
    }

    /// Restores the annotation if the watch shows the Node without it, or with another value.
    async fn keep_newest_release(&self) {
        let key = ObjectKey::cluster(self.config.name.clone());
        let newest = Release::NEWEST.to_string();
        loop {
            tokio::time::sleep(jitter(CHECK_PERIOD, JITTER)).await;
            let Some(node) = self.nodes.get(&key) else { continue };
            let stored = node.metadata.annotations.as_ref().and_then(|all| all.get(NEWEST_RELEASE_ANNOTATION));
            if stored == Some(&newest) {
                continue;
            }

            let patch = json!({"metadata": {"annotations": {NEWEST_RELEASE_ANNOTATION: newest}}});
            if let Err(error) = self.api.patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await {
                tracing::warn!(%error, "failed to update node annotations; retrying");
            }
        }
    }

    /// Runs beside the registration, so that it cannot delay it. A failed read keeps the release that was last read.
    async fn follow_cluster_release(&self, client: &kube::Client) {
        loop {
            let pause = match client.apiserver_version().await {
                Ok(version) => {
                    // Distributions report a minor version such as "36+".
                    let minor = version.minor.trim_end_matches('+').parse::<u32>().ok();
                    *self.cluster_release.lock() = minor.and_then(Release::of_minor);
                    VERSION_PERIOD
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to read the cluster's version; retrying");
                    VERSION_RETRY
                }
            };
            tokio::time::sleep(jitter(pause, JITTER)).await;
        }
    }

    fn kubelet_version(&self) -> String {
        let release = *self.cluster_release.lock();
        release.map_or_else(|| machine::KUBELET_VERSION.to_owned(), |release| release.version())
    }

    /// Notified when the node lifecycle controller sets this node's conditions to Unknown.
    fn marked_unknown(&self) -> Arc<Notify> {
        let marked = Arc::new(Notify::new());
        let wake = Arc::clone(&marked);
        let name = self.config.name.clone();
        self.nodes.on_change(move |change| {
            if change.key.name != name {
                return;
            }

            let status = change.new.as_ref().and_then(|node| node.status.as_ref());
            if status.is_some_and(|status| {
                status.conditions.iter().flatten().any(|found| ConditionStatus::Unknown.is(&found.status))
            }) {
                wake.notify_one();
            }
        });
        marked
    }

    /// The Node's capacity and allocatable resources.
    fn stored_resources(&self) -> (Resources, Resources) {
        let node = self.nodes.get(&ObjectKey::cluster(self.config.name.clone()));
        let status = node.and_then(|node| node.status.clone()).unwrap_or_default();
        (status.capacity.unwrap_or_default(), status.allocatable.unwrap_or_default())
    }

    /// Extended resources that an operator has written into the Node's capacity: pods may use all of them.
    fn extended(&self) -> Resources {
        let (mut capacity, _) = self.stored_resources();
        capacity.retain(|name, _| !self.config.machine.capacity.contains_key(name));
        capacity
    }

    /// Resources that were taken out of the Node's capacity again.
    fn withdrawn(&self) -> Vec<String> {
        let (capacity, allocatable) = self.stored_resources();
        let own = &self.config.machine.allocatable;
        let state = self.config.state.borrow();
        let is_kept =
            |name: &String| capacity.contains_key(name) || own.contains_key(name) || state.devices.contains_key(name);
        allocatable.into_keys().filter(|name| !is_kept(name)).collect()
    }

    async fn status(&self, old: &NodeStatus) -> NodeStatus {
        let config = &self.config;
        let runtime = self.runtime.report().await;
        let state = config.state.borrow().clone();

        let ready = match runtime.not_ready.as_deref().or(state.is_shutting_down.then_some("node is shutting down")) {
            None => {
                (NodeConditionType::Ready.as_str(), true, "KubeletReady", "kubelet is posting ready status".to_owned())
            }
            Some(reason) => (NodeConditionType::Ready.as_str(), false, "KubeletNotReady", reason.to_owned()),
        };
        let pressures = [Pressure::Memory, Pressure::Disk, Pressure::Pid].map(|pressure| {
            let holds = state.pressure.contains(&pressure);
            let (reason, message) = pressure_text(pressure, holds);
            (pressure.condition(), holds, reason, format!("kubelet has {message}"))
        });
        let conditions = pressures.into_iter().chain([ready]);

        let now = Time(Timestamp::from_second(Timestamp::now().as_second()).unwrap_or_default());
        let conditions = conditions
            .map(|(type_, holds, reason, message)| condition(old, type_, holds, reason, message, &now))
            .collect();

        // The runtime's order varies, and each change would be a write.
        let mut images = runtime.images;
        images.sort_by(|a, b| (b.size_bytes, &a.names).cmp(&(a.size_bytes, &b.names)));
        let images = images
            .into_iter()
            .take(IMAGES_MAX)
            .map(|image| ContainerImage { names: Some(image.names), size_bytes: i64::try_from(image.size_bytes).ok() })
            .collect();

        let ips = [config.ip].into_iter().chain(config.secondary_ip);
        let addresses = ips.map(|ip| NodeAddress { type_: "InternalIP".into(), address: ip.to_string() });

        let devices = |count: fn(&(usize, usize)) -> usize| {
            state.devices.iter().map(move |(name, counts)| (name.clone(), Quantity(count(counts).to_string())))
        };
        NodeStatus {
            addresses: Some(
                addresses.chain([NodeAddress { type_: "Hostname".into(), address: config.name.clone() }]).collect(),
            ),
            capacity: Some(config.machine.capacity.clone().into_iter().chain(devices(|counts| counts.0)).collect()),
            allocatable: Some(
                config
                    .machine
                    .allocatable
                    .clone()
                    .into_iter()
                    .chain(self.extended())
                    .chain(devices(|counts| counts.1))
                    .collect(),
            ),
            conditions: Some(conditions),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(config.port) }),
            }),
            images: Some(images),
            runtime_handlers: Some(runtime_handlers(&runtime.features)),
            features: Some(NodeFeatures {
                supplemental_groups_policy: Some(runtime.features.supplemental_groups_policy),
            }),
            node_info: Some(machine::system_info(&config.name, runtime.version, self.kubelet_version())),
            ..Default::default()
        }
    }

    async fn keep_lease(&self, client: kube::Client) {
        let api = Api::<Lease>::namespaced(client, LEASES);
        let period = heartbeat_period(self.config.lease_seconds);
        let mut failing = false;
        loop {
            let outcome = self.renew(&api).await;
            match &outcome {
                Ok(()) if failing => tracing::info!(node = self.config.name, "node lease renewed again"),
                Err(error) if !failing => {
                    tracing::warn!(node = self.config.name, %error, "failed to renew the node lease")
                }
                _ => {}
            }

            failing = outcome.is_err();
            tokio::time::sleep(jitter(if failing { RETRY.min(period) } else { period }, JITTER)).await;
        }
    }

    async fn renew(&self, api: &Api<Lease>) -> Result<(), kube::Error> {
        let now = MicroTime(Timestamp::now());
        let patch = json!({"spec": {"renewTime": now, "holderIdentity": self.config.name,
            "leaseDurationSeconds": self.config.lease_seconds}});
        match api.patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if failure::is_not_found(&error) => {}
            outcome => return outcome.map(drop),
        }

        // The Node owns its Lease, so that both are deleted together.
        let node = self.api.get(&self.config.name).await?;
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.config.name.clone()),
                namespace: Some(LEASES.into()),
                owner_references: Some(vec![OwnerReference {
                    api_version: "v1".into(),
                    kind: "Node".into(),
                    name: self.config.name.clone(),
                    uid: node.metadata.uid.unwrap_or_default(),
                    ..Default::default()
                }]),
                ..Default::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.config.name.clone()),
                lease_duration_seconds: i32::try_from(self.config.lease_seconds).ok(),
                renew_time: Some(now),
                ..Default::default()
            }),
        };
        api.create(&PostParams::default(), &lease).await.map(drop)
    }
}

fn runtime_handlers(features: &RuntimeFeatures) -> Vec<NodeRuntimeHandler> {
    let handlers = features.handlers.iter().map(|(name, own)| NodeRuntimeHandler {
        name: Some(name.clone()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(own.recursive_read_only),
            user_namespaces: Some(own.user_namespaces),
        }),
    });
    handlers.collect()
}

/// A pressure condition's reason, and the end of its message.
fn pressure_text(pressure: Pressure, holds: bool) -> (&'static str, &'static str) {
    match (pressure, holds) {
        (Pressure::Memory, true) => ("KubeletHasInsufficientMemory", "insufficient memory available"),
        (Pressure::Memory, false) => ("KubeletHasSufficientMemory", "sufficient memory available"),
        (Pressure::Disk, true) => ("KubeletHasDiskPressure", "disk pressure"),
        (Pressure::Disk, false) => ("KubeletHasNoDiskPressure", "no disk pressure"),
        (Pressure::Pid, true) => ("KubeletHasInsufficientPID", "insufficient PID available"),
        (Pressure::Pid, false) => ("KubeletHasSufficientPID", "sufficient PID available"),
    }
}

fn spec(taints: &[Taint], provider_id: Option<String>, external_cloud: bool) -> NodeSpec {
    let uninitialized = if external_cloud { parse_taint(UNINITIALIZED).ok() } else { None };
    let taints: Vec<Taint> = taints.iter().cloned().chain(uninitialized).collect();
    NodeSpec { taints: Some(taints).filter(|taints| !taints.is_empty()), provider_id, ..Default::default() }
}

fn condition(old: &NodeStatus, type_: &str, holds: bool, reason: &str, message: String, now: &Time) -> NodeCondition {
    let status = ConditionStatus::from(holds).as_str();
    let before = old.conditions.iter().flatten().find(|found| found.type_ == type_ && found.status == status);
    NodeCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_heartbeat_time: Some(now.clone()),
        last_transition_time: before.and_then(|found| found.last_transition_time.clone()).or_else(|| Some(now.clone())),
    }
}

/// Whether the Node's conditions differ from those that this agent wrote.
fn contradicts(stored: &NodeStatus, written: &NodeStatus) -> bool {
    let stored = |type_: &str| stored.conditions.iter().flatten().find(|condition| condition.type_ == type_);
    let is_other = |ours: &NodeCondition| stored(&ours.type_).is_some_and(|theirs| theirs.status != ours.status);
    written.conditions.iter().flatten().any(is_other)
}

/// The status for comparison: without heartbeat times and other writers' fields.
fn without_heartbeats(status: &NodeStatus) -> NodeStatus {
    let mut status = NodeStatus {
        volumes_attached: None,
        volumes_in_use: None,
        config: None,
        declared_features: None,
        ..status.clone()
    };
    for condition in status.conditions.iter_mut().flatten() {
        condition.last_heartbeat_time = None;
    }
    status
}

#[cfg(test)]
mod tests {
    use xebec_node_core::cgroup::Limits;

    use super::*;
    use crate::{fake_api::FakeApi, hollow::HollowRuntime};

    #[test]
    fn a_node_notices_that_it_was_called_silent() {
        let status = |ready: &str| {
            let ready = NodeCondition { type_: "Ready".into(), status: ready.into(), ..Default::default() };
            NodeStatus { conditions: Some(vec![ready]), ..Default::default() }
        };
        assert!(contradicts(&status("Unknown"), &status("True")));
        assert!(!contradicts(&status("True"), &status("True")));
        assert!(!contradicts(&NodeStatus::default(), &status("True")));
    }

    #[test]
    fn taints_are_parsed() {
        let taint = parse_taint("a/b=c:NoSchedule").unwrap();
        assert_eq!(
            (taint.key.as_str(), taint.value.as_deref(), taint.effect.as_str()),
            ("a/b", Some("c"), "NoSchedule")
        );
        assert_eq!(parse_taint("k:NoExecute").unwrap().value, None);
        assert!(parse_taint("k=v").is_err() && parse_taint("k:Never").is_err());
    }

    #[test]
    fn a_node_of_an_external_cloud_registers_as_uninitialized() {
        let taint =
            json!({"key": "node.cloudprovider.kubernetes.io/uninitialized", "value": "true", "effect": "NoSchedule"});
        assert_eq!(json!(spec(&[], Some("c://1".into()), true)), json!({"providerID": "c://1", "taints": [taint]}));
        assert_eq!(spec(&[], None, false), NodeSpec::default());
    }

    fn config() -> NodeConfig {
        NodeConfig {
            name: "n".into(),
            ip: IpAddr::from([127, 0, 0, 1]),
            secondary_ip: None,
            labels: Vec::new(),
            taints: Vec::new(),
            machine: Machine {
                capacity: Resources::new(),
                allocatable: Resources::new(),
                all_pods: Limits::weighted(0),
            },
            port: 0,
            lease_seconds: 40,
            state: watch::channel(NodeState::default()).1,
            provider_id: None,
            external_cloud: false,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_follows_the_clusters_version_and_restores_its_annotation() {
        let (api, client) = FakeApi::start();
        let bare = json!({"metadata": {"name": "n"}});
        api.lock().objects.insert("/api/v1/nodes".into(), bare.clone());
        api.lock().objects.insert("/api/v1/nodes/n".into(), bare.clone());
        let nodes = Cache::<Node>::fixed([serde_json::from_value::<Node>(bare).unwrap()]);
        let runtime = Arc::new(HollowRuntime::default());
        let mut running = Box::pin(run(config(), client, nodes, runtime, CancellationToken::new()));
        let last_patched =
            |pointer: &str| api.lock().patches.iter().rev().find_map(|patch| patch.pointer(pointer).cloned());

        for release in [Release::OLDEST, Release::NEWEST] {
            api.lock().objects.insert("/version".into(), json!({"minor": release.minor().to_string()}));
            assert!(tokio::time::timeout(VERSION_PERIOD * 2, &mut running).await.is_err());
            assert_eq!(last_patched("/status/nodeInfo/kubeletVersion"), Some(json!(release.version())));
        }

        let newest = json!(Release::NEWEST.to_string());
        assert_eq!(api.lock().writes[0]["metadata"]["annotations"][NEWEST_RELEASE_ANNOTATION], newest);
        assert_eq!(last_patched("/metadata/annotations").unwrap()[NEWEST_RELEASE_ANNOTATION], newest);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deleted_node_is_not_registered_again() {
        // The creation succeeds, and every later request finds no Node.
        let (api, client) = FakeApi::start();
        api.lock().objects.insert("/api/v1/nodes".into(), json!({}));

        let nodes = Cache::fixed(Vec::<Node>::new());
        let running = run(config(), client, nodes, Arc::new(HollowRuntime::default()), CancellationToken::new());
        assert!(tokio::time::timeout(STATUS_REPORT_PERIOD * 2, running).await.is_err());

        assert!(api.lock().patches.iter().any(|patch| patch["status"].is_object()));
        assert_eq!(api.lock().writes.len(), 1);
    }
}
