//! CRI messages to the kubelet's own types.

use std::collections::HashMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerUser, LinuxContainerUser};
use tonic::Code;
use xebec_node_core::{
    actual::{Container, Sandbox, State},
    cgroup::Driver,
    labels,
    runtime_features::RuntimeFeatures,
};
use xebec_proto::cri;

use crate::runtime::{ContainerDetails, ContainerStats, ImageInfo, PodRef, RuntimeError, RuntimeInfo, Usage};

pub(super) fn error(status: &tonic::Status) -> RuntimeError {
    let message = status.message().to_owned();
    match status.code() {
        Code::NotFound => RuntimeError::NotFound(message),
        Code::Unavailable => RuntimeError::Unavailable(message),
        _ => RuntimeError::Failed(message),
    }
}

/// Only two conditions decide readiness. Runtimes add others, such as containerd's deprecation warning.
pub(super) fn not_ready(conditions: &[cri::RuntimeCondition]) -> Option<String> {
    ["RuntimeReady", "NetworkReady"].into_iter().find_map(|required| {
        let detail = match conditions.iter().find(|condition| condition.r#type == required) {
            Some(condition) if condition.status => return None,
            Some(condition) => format!("=false reason:{} message:{}", condition.reason, condition.message),
            None => " is not reported".to_owned(),
        };
        Some(format!("container runtime not ready: {required}{detail}"))
    })
}

/// containerd's verbose status holds its configuration as JSON.
pub(super) fn info(name: String, status: &cri::StatusResponse, reported: cri::RuntimeConfigResponse) -> RuntimeInfo {
    let driver = |is_systemd: bool| if is_systemd { Driver::Systemd } else { Driver::Cgroupfs };
    let config = verbose_config(status);
    let default_runtime = config["containerd"]["defaultRuntimeName"].as_str().unwrap_or("runc");
    let is_systemd = config["containerd"]["runtimes"][default_runtime]["options"]["SystemdCgroup"].as_bool();
    let bin_dirs = config["cni"]["binDirs"].as_array().into_iter().flatten().chain([&config["cni"]["binDir"]]);

    RuntimeInfo {
        cgroup_driver: reported.linux.map(|linux| driver(linux.cgroup_driver == cri::CgroupDriver::Systemd as i32)),
        // CRI-O does not tell; systemd is its default.
        likely_cgroup_driver: is_systemd.or((name == "cri-o").then_some(true)).map(driver),
        sandbox_image: config["sandboxImage"].as_str().map(str::to_owned),
        cni_bin_dirs: bin_dirs.filter_map(|dir| dir.as_str()).filter(|dir| !dir.is_empty()).map(Into::into).collect(),
        name,
    }
}

pub(super) fn features(version: &cri::VersionResponse, status: cri::StatusResponse) -> RuntimeFeatures {
    let mut features = RuntimeFeatures::of_version(&version.runtime_name, &version.runtime_version);
    features.supplemental_groups_policy = status.features.unwrap_or_default().supplemental_groups_policy;
    for handler in status.runtime_handlers {
        let reported = handler.features.unwrap_or_default();
        let own = features.handlers.entry(handler.name).or_default();
        own.recursive_read_only = reported.recursive_read_only_mounts;
        own.user_namespaces = reported.user_namespaces;
    }
    features
}

pub(super) fn details(response: cri::ContainerStatusResponse) -> ContainerDetails {
    let status = response.status.unwrap_or_default();
    let linux = status.user.and_then(|user| user.linux).map(|user| LinuxContainerUser {
        uid: user.uid,
        gid: user.gid,
        supplemental_groups: Some(user.supplemental_groups).filter(|groups| !groups.is_empty()),
    });
    ContainerDetails {
        user: linux.map(|linux| ContainerUser { linux: Some(linux) }),
        annotations: status.annotations.into_iter().collect(),
    }
}

/// containerd's configuration; null for other runtimes.
pub(super) fn verbose_config(status: &cri::StatusResponse) -> serde_json::Value {
    status.info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

pub(super) fn pod_ref(found: &HashMap<String, String>) -> Option<PodRef> {
    Some(PodRef {
        uid: found.get(labels::POD_UID)?.clone(),
        namespace: found.get(labels::POD_NAMESPACE)?.clone(),
        name: found.get(labels::POD_NAME)?.clone(),
    })
}

fn time(nanoseconds: i64) -> Option<Timestamp> {
    // Kubernetes writes times in whole seconds; more digits would differ from what the API server gives back.
    (nanoseconds > 0).then(|| Timestamp::from_second(nanoseconds / 1_000_000_000).ok()).flatten()
}

fn exact_time(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(i128::from(nanoseconds)).unwrap_or(Timestamp::UNIX_EPOCH)
}

pub(super) fn sandbox(status: cri::PodSandboxStatus) -> Sandbox {
    let network = status.network.unwrap_or_default();
    // `status.podIPs` takes one address per family, however many the network plugin assigned.
    let mut ips: Vec<String> = Vec::new();
    for ip in std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|more| more.ip)) {
        if !ip.is_empty() && !ips.iter().any(|taken| taken.contains(':') == ip.contains(':')) {
            ips.push(ip);
        }
    }

    Sandbox {
        id: status.id,
        attempt: status.metadata.unwrap_or_default().attempt,
        ready: status.state == cri::PodSandboxState::SandboxReady as i32,
        created_at: exact_time(status.created_at),
        ips,
    }
}

pub(super) fn container(status: cri::ContainerStatus, sandbox_id: &str) -> Container {
    let metadata = status.metadata.unwrap_or_default();
    let restart_count =
        status.annotations.get(labels::RESTART_COUNT).and_then(|count| count.parse().ok()).unwrap_or(metadata.attempt);
    Container {
        name: status.labels.get(labels::CONTAINER_NAME).cloned().unwrap_or(metadata.name),
        id: status.id,
        sandbox_id: sandbox_id.to_owned(),
        restart_count,
        hash: status.annotations.get(labels::CONTAINER_HASH).cloned().unwrap_or_default(),
        resources: status.annotations.get(labels::RESOURCES).cloned().unwrap_or_default(),
        state: match cri::ContainerState::try_from(status.state) {
            Ok(cri::ContainerState::ContainerCreated) => State::Created,
            Ok(cri::ContainerState::ContainerRunning) => State::Running,
            Ok(cri::ContainerState::ContainerExited) => State::Exited,
            _ => State::Unknown,
        },
        created_at: exact_time(status.created_at),
        started_at: time(status.started_at),
        finished_at: time(status.finished_at),
        exit_code: status.exit_code,
        reason: status.reason,
        message: status.message,
        image: status.image.unwrap_or_default().image,
        image_id: if status.image_ref.is_empty() { status.image_id } else { status.image_ref },
    }
}

pub(super) fn image(found: cri::Image) -> ImageInfo {
    ImageInfo {
        id: found.id,
        names: found.repo_digests.into_iter().chain(found.repo_tags).collect(),
        size_bytes: found.size,
        uid: found.uid.map(|uid| uid.value),
        user: found.username,
        pinned: found.pinned,
    }
}

pub(super) fn stats(stats: cri::ContainerStats) -> Option<ContainerStats> {
    let attributes = stats.attributes?;
    let memory = stats.memory.unwrap_or_default();
    let layer = stats.writable_layer.unwrap_or_default();
    let of = |value: Option<cri::UInt64Value>| value.map_or(0, |value| value.value);

    let usage = Usage {
        pod_uid: attributes.labels.get(labels::POD_UID)?.clone(),
        container: attributes.labels.get(labels::CONTAINER_NAME)?.clone(),
        // containerd lists exited containers too, without CPU stats.
        cpu_nanoseconds: of(stats.cpu?.usage_core_nano_seconds),
        memory_bytes: of(memory.working_set_bytes),
    };
    Some(ContainerStats {
        id: attributes.id,
        usage,
        memory_usage_bytes: of(memory.usage_bytes),
        rss_bytes: of(memory.rss_bytes),
        page_faults: of(memory.page_faults),
        major_page_faults: of(memory.major_page_faults),
        layer_bytes: of(layer.used_bytes),
        layer_inodes: of(layer.inodes_used),
    })
}
