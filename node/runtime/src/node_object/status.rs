//! The Node's status, from the machine, the runtime and the kubelet.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
        NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus,
    },
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time},
};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_client::ObjectKey;
use xebec_node_core::{eviction::Pressure, runtime_features::RuntimeFeatures};

use super::NodeUpdater;
use crate::machine::{self, Resources};

/// Most images a Node lists (upstream's `nodeStatusMaxImages`).
const IMAGES_MAX: usize = 50;

impl NodeUpdater {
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
    pub(super) fn withdrawn(&self) -> Vec<String> {
        let (capacity, allocatable) = self.stored_resources();
        let own = &self.config.machine.allocatable;
        let state = self.config.state.borrow();
        let is_kept =
            |name: &String| capacity.contains_key(name) || own.contains_key(name) || state.devices.contains_key(name);
        allocatable.into_keys().filter(|name| !is_kept(name)).collect()
    }

    pub(super) async fn status(&self, old: &NodeStatus) -> NodeStatus {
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
            declared_features: Some(config.declared_features.clone()),
            images: Some(images),
            runtime_handlers: Some(runtime_handlers(&runtime.features)),
            features: Some(NodeFeatures {
                supplemental_groups_policy: Some(runtime.features.supplemental_groups_policy),
            }),
            node_info: Some(machine::system_info(&config.name, runtime.version, self.kubelet_version())),
            ..Default::default()
        }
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
