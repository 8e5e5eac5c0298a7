//! Questions about a pod's specification.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, ContainerStatus, Pod, PodSpec, Volume};
use xebec_api::typed::enums::{PodPhase, QosClass};

use crate::restart_all;

/// The priority of `system-cluster-critical`.
pub(crate) const SYSTEM_CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// What happens when a container ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    /// It starts again.
    Always,
    /// It starts again unless it exited with 0.
    OnFailure,
    /// It stays as it is.
    Never,
}

impl RestartPolicy {
    /// The policy of this name; `Always`, the default, for any other.
    pub fn parse(name: Option<&str>) -> Self {
        match name {
            Some("OnFailure") => Self::OnFailure,
            Some("Never") => Self::Never,
            _ => Self::Always,
        }
    }

    /// Whether a container that ended with this status starts again.
    pub fn restarts(self, exit_code: i32) -> bool {
        match self {
            Self::Always => true,
            Self::OnFailure => exit_code != 0,
            Self::Never => false,
        }
    }
}

/// Whether an init container keeps running beside the others (KEP-753).
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// The pod's specification; an object without one is an empty pod.
pub fn spec(pod: &Pod) -> &PodSpec {
    static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&EMPTY)
}

/// The pod's UID.
pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// The pod's name.
pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

/// The pod's namespace.
pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

/// The pod's ServiceAccount. A static pod has none.
pub fn service_account_name(pod: &Pod) -> Option<&str> {
    spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty())
}

/// The pod's init containers.
pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

/// The pod's ephemeral containers (`kubectl debug`), which never restart.
pub fn ephemeral_containers(pod: &Pod) -> Vec<Container> {
    let convert = |ephemeral| {
        // The same fields, except `targetContainerName`.
        let value = serde_json::to_value(ephemeral).ok()?;
        let container: Container = serde_json::from_value(value).ok()?;
        Some(Container { restart_policy: Some("Never".to_owned()), ..container })
    };
    spec(pod).ephemeral_containers.iter().flatten().filter_map(convert).collect()
}

/// The container whose processes an ephemeral container sees.
pub fn target_container<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let found = spec(pod).ephemeral_containers.iter().flatten().find(|container| container.name == name)?;
    found.target_container_name.as_deref().filter(|target| !target.is_empty())
}

/// The pod's restart policy.
pub fn restart_policy(pod: &Pod) -> RestartPolicy {
    RestartPolicy::parse(spec(pod).restart_policy.as_deref())
}

/// The restart policy of one container, which may have its own (KEP-5307).
pub fn container_restart_policy(pod: &Pod, container: &Container) -> RestartPolicy {
    match container.restart_policy.as_deref() {
        Some(own) => RestartPolicy::parse(Some(own)),
        None => restart_policy(pod),
    }
}

/// Whether a container that exited with this code starts again, by its `restartPolicyRules` or else its policy.
pub fn restarts(pod: &Pod, container: &Container, exit_code: i32) -> bool {
    restart_rule(container, exit_code)
        .is_some_and(|rule| rule.action == "Restart" || rule.action == restart_all::ACTION)
        || container_restart_policy(pod, container).restarts(exit_code)
}

/// The first of a container's `restartPolicyRules` that matches this exit code.
pub(crate) fn restart_rule(container: &Container, exit_code: i32) -> Option<&ContainerRestartRule> {
    container.restart_policy_rules.iter().flatten().find(|rule| {
        let Some(codes) = &rule.exit_codes else { return false };
        codes.values.iter().flatten().any(|code| *code == exit_code) == (codes.operator == "In")
    })
}

/// Whether the agent has evicted the pod.
pub fn is_evicted(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Evicted"))
}

/// Whether the pod uses the host's network.
pub fn host_network(pod: &Pod) -> bool {
    spec(pod).host_network.unwrap_or(false)
}

/// The pod's phase as the API server has it.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Seconds of grace the specification gives, 30 by default.
pub fn grace_seconds(pod: &Pod) -> i64 {
    spec(pod).termination_grace_period_seconds.unwrap_or(30)
}

/// The container of this name, init containers included.
pub fn container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    let spec = spec(pod);
    spec.containers.iter().chain(init_containers(pod)).find(|container| container.name == name)
}

/// The pod's QoS class: the one in its status, or else the one of its resources. Kubernetes' rules differ between releases, and the
/// class is part of the path of the pod's cgroup.
pub fn qos_class(pod: &Pod) -> &'static str {
    let stored = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    match stored.and_then(QosClass::parse) {
        Some(class) => class.as_str(),
        None => xebec_api::pod_resources::qos_class(&crate::resources::resource_fields(pod)),
    }
}

/// Whether the pod comes from a manifest file, not from the API server.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, crate::labels::CONFIG_SOURCE) == Some("file") && crate::labels::is_static_uid(uid(pod))
}

/// An annotation of the pod.
pub fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Whether the pod is static or has a system priority. Such a pod is never evicted, and is the last to stop at shutdown.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || spec(pod).priority.is_some_and(|priority| priority >= SYSTEM_CRITICAL_PRIORITY)
}

/// Whether the pod is of the class `system-node-critical`, which the OOM killer spares.
pub fn is_node_critical(pod: &Pod) -> bool {
    spec(pod).priority_class_name.as_deref() == Some("system-node-critical")
}

/// Whether the pod's phase is `Succeeded` or `Failed`.
pub fn has_ended(pod: &Pod) -> bool {
    PodPhase::of(pod).is_some_and(PodPhase::is_terminal)
}

/// The regular containers and sidecars: those that run for as long as the pod does.
pub fn long_running_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    spec(pod).containers.iter().chain(init_containers(pod).iter().filter(|container| is_sidecar(container)))
}

/// The name of the claim behind a volume.
pub fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", name(pod), volume.name)),
        (None, None) => None,
    }
}

/// The init containers, then the regular ones: the order in which they start.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    init_containers(pod).iter().chain(&spec(pod).containers)
}

/// Whether a container is an init container that must exit before the next one starts.
pub fn runs_to_completion(pod: &Pod, container: &Container) -> bool {
    !is_sidecar(container) && init_containers(pod).iter().any(|init| init.name == container.name)
}

/// The statuses of all containers, of any kind.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses]
    });
    lists.flatten().flatten()
}

/// The status of the container of this name.
pub fn container_status<'a>(pod: &'a Pod, name: &str) -> Option<&'a ContainerStatus> {
    container_statuses(pod).find(|status| status.name == name)
}

/// The names of the volumes that a container mounts, has as devices, or reads variables from.
pub fn volume_names(container: &Container) -> impl Iterator<Item = &str> {
    let mounts = container.volume_mounts.iter().flatten().map(|mount| &mount.name);
    let devices = container.volume_devices.iter().flatten().map(|device| &device.name);
    let files =
        container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref());
    mounts.chain(devices).chain(files.map(|file| &file.volume_name)).map(String::as_str)
}

/// The volumes that some container uses. No other is set up.
pub fn used_volumes(pod: &Pod) -> Vec<&Volume> {
    let ephemeral = ephemeral_containers(pod);
    let used: BTreeSet<&str> = containers(pod).chain(&ephemeral).flat_map(volume_names).collect();
    spec(pod).volumes.iter().flatten().filter(|volume| used.contains(volume.name.as_str())).collect()
}

/// Names of the ConfigMaps and Secrets a pod uses: `(is_secret, name)`.
pub fn references(pod: &Pod) -> BTreeSet<(bool, String)> {
    let mut found = named(spec(pod).image_pull_secrets.iter().flatten().map(|secret| (true, &secret.name)).collect());
    found.extend(containers(pod).chain(&ephemeral_containers(pod)).flat_map(container_references));
    found.extend(spec(pod).volumes.iter().flatten().flat_map(volume_references));
    found
}

/// The [`references`] of a container's environment.
pub fn container_references(container: &Container) -> BTreeSet<(bool, String)> {
    let mut found = Vec::new();
    for source in container.env_from.iter().flatten() {
        found.extend(source.config_map_ref.iter().map(|source| (false, &source.name)));
        found.extend(source.secret_ref.iter().map(|source| (true, &source.name)));
    }
    for source in container.env.iter().flatten().filter_map(|env| env.value_from.as_ref()) {
        found.extend(source.config_map_key_ref.iter().map(|source| (false, &source.name)));
        found.extend(source.secret_key_ref.iter().map(|source| (true, &source.name)));
    }
    named(found)
}

/// The [`references`] of a volume.
pub fn volume_references(volume: &Volume) -> BTreeSet<(bool, String)> {
    let mut found = Vec::new();
    found.extend(volume.config_map.iter().map(|source| (false, &source.name)));
    found.extend(volume.secret.iter().flat_map(|source| &source.secret_name).map(|name| (true, name)));
    for source in volume.projected.iter().flat_map(|volume| volume.sources.iter().flatten()) {
        found.extend(source.config_map.iter().map(|source| (false, &source.name)));
        found.extend(source.secret.iter().map(|source| (true, &source.name)));
    }
    named(found)
}

fn named(references: Vec<(bool, &String)>) -> BTreeSet<(bool, String)> {
    references
        .into_iter()
        .filter(|(_, name)| !name.is_empty())
        .map(|(is_secret, name)| (is_secret, name.clone()))
        .collect()
}
