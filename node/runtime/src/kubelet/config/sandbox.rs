//! The configuration of a sandbox.

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    pod,
    resolv::{self, Resolv},
    resources,
    security::sysctl_name,
};
use xebec_proto::cri;

use super::{ConfigError, limits, pod_labels, security};
use crate::{
    cri::user_namespace,
    kubelet::{Kubelet, pod_volumes::ReadyVolumes},
};

/// The kernel's limit.
const HOST_NAME_BYTES_MAX: usize = 64;

/// A sandbox's configuration. The same for each of its containers, as the runtime compares them.
pub(in crate::kubelet) fn sandbox(
    kubelet: &Kubelet,
    pod: &Pod,
    attempt: u32,
    volumes: &ReadyVolumes,
) -> Result<cri::PodSandboxConfig, ConfigError> {
    let (Resolv { servers, searches, options }, _) = resolver(kubelet, pod);
    let mut config = cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: pod::name(pod).to_owned(),
            uid: pod::uid(pod).to_owned(),
            namespace: pod::namespace(pod).to_owned(),
            attempt,
        }),
        hostname: host_name(pod, &kubelet.settings.cluster_domain)?,
        log_directory: kubelet.pod_logs_dir(pod).display().to_string(),
        dns_config: Some(cri::DnsConfig { servers, searches, options }),
        port_mappings: port_mappings(pod),
        // The agent's labels come last and win: they are how it finds the sandbox again.
        labels: pod.metadata.labels.clone().unwrap_or_default().into_iter().chain(pod_labels(pod)).collect(),
        annotations: pod.metadata.annotations.clone().unwrap_or_default().into_iter().collect(),
        linux: Some(linux(kubelet, pod, volumes)),
    };

    if let Some(first_host_id) = first_host_id(kubelet, pod)? {
        user_namespace::assign(&mut config, first_host_id);
    }
    Ok(config)
}

/// The pod's `resolv.conf`, and the warnings about it.
pub(in crate::kubelet) fn resolver(kubelet: &Kubelet, pod: &Pod) -> (Resolv, Vec<(&'static str, String)>) {
    let settings = &kubelet.settings;
    resolv::for_pod(pod, &settings.cluster_dns, &settings.cluster_domain, &kubelet.host_resolv(pod))
}

fn first_host_id(kubelet: &Kubelet, pod: &Pod) -> Result<Option<u32>, ConfigError> {
    if pod::spec(pod).host_users != Some(false) {
        return Ok(None);
    }
    let settings = &kubelet.settings;
    let assigned = settings
        .allocations
        .update(|all| all.assign_host_ids(pod::uid(pod), settings.id_pool))
        .map_err(ConfigError::new)?;
    assigned
        .map(Some)
        .ok_or_else(|| ConfigError::new("spec.hostUsers: the range of the user kubelet in /etc/subuid is exhausted"))
}

fn host_name(pod: &Pod, domain: &str) -> Result<String, ConfigError> {
    let name = match resolv::host_name(pod, domain) {
        _ if pod::host_network(pod) => String::new(),
        (_, Some(full)) if pod::spec(pod).set_hostname_as_fqdn == Some(true) => full,
        (short, _) => short,
    };
    if name.len() > HOST_NAME_BYTES_MAX {
        return Err(ConfigError(format!(
            "FQDN {name} is too long ({HOST_NAME_BYTES_MAX} characters is the max, {} characters requested)",
            name.len()
        )));
    }
    Ok(name)
}

fn linux(kubelet: &Kubelet, pod: &Pod, volumes: &ReadyVolumes) -> cri::LinuxPodSandboxConfig {
    let mut own = Pod { spec: pod.spec.clone(), ..Pod::default() };
    let overhead = own.spec.get_or_insert_default().overhead.take().map(|overhead| resources::amounts(&overhead));
    let sysctls = pod::spec(pod).security_context.iter().flat_map(|context| context.sysctls.iter().flatten());

    cri::LinuxPodSandboxConfig {
        cgroup_parent: kubelet.cgroup_parent(pod),
        security_context: Some(security::of_sandbox(kubelet, pod, volumes)),
        sysctls: sysctls.map(|sysctl| (sysctl_name(&sysctl.name), sysctl.value.clone())).collect(),
        // A runtime that starts a virtual machine sizes it by these two.
        overhead: Some(
            overhead.map(|amounts| limits::of_amounts(&kubelet.settings, &amounts, &amounts)).unwrap_or_default(),
        ),
        resources: Some(limits::of_amounts(
            &kubelet.settings,
            &resources::pod_requests(&own),
            &resources::pod_limits(&own),
        )),
    }
}

fn port_mappings(pod: &Pod) -> Vec<cri::PortMapping> {
    let ports = pod::long_running_containers(pod).flat_map(|container| container.ports.iter().flatten());
    let mappings = ports.map(|port| cri::PortMapping {
        protocol: port.protocol.as_deref().and_then(cri::Protocol::from_str_name).unwrap_or(cri::Protocol::Tcp) as i32,
        container_port: port.container_port,
        host_port: port.host_port.unwrap_or(0),
        host_ip: port.host_ip.clone().unwrap_or_default(),
    });
    mappings.collect()
}
