//! Pods and containers as CRI configurations. Building the mounts of a container also creates the files they need.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
};

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Capabilities, Container, Pod, PodSpec, ResourceRequirements, SELinuxOptions, SeccompProfile,
    SecurityContext, Volume, VolumeMount,
};
use xebec_node_core::{
    byte_budget::ByteBudget,
    cgroup,
    env::{expand_command, expand_within},
    labels, pod, resize, resolv, resources,
    security::{self, HostSecurity},
    validate::path_component,
};
use xebec_proto::runtime::v1 as cri;

use super::{Kubelet, Settings};
use crate::{runtime::ImageInfo, volumes::Mounts};

/// Paths that unprivileged containers do not see, or only read (`pkg/securitycontext/util.go`).
const MASKED_PATHS: [&str; 11] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
];
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

fn pod_labels(pod: &Pod) -> HashMap<String, String> {
    let own = [
        (labels::POD_NAME, pod::name(pod)),
        (labels::POD_NAMESPACE, pod::namespace(pod)),
        (labels::POD_UID, pod::uid(pod)),
    ];
    own.into_iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect()
}

fn namespaces(pod: &Pod) -> cri::NamespaceOption {
    let spec = pod::spec(pod);
    let node = cri::NamespaceMode::Node as i32;
    let own = cri::NamespaceMode::Pod as i32;
    let pid = if spec.host_pid.unwrap_or(false) {
        node
    } else if spec.share_process_namespace.unwrap_or(false) {
        own
    } else {
        cri::NamespaceMode::Container as i32
    };
    cri::NamespaceOption {
        network: if pod::host_network(pod) { node } else { own },
        pid,
        ipc: if spec.host_ipc.unwrap_or(false) { node } else { own },
        target_id: String::new(),
    }
}

fn seccomp(profile: Option<&SeccompProfile>) -> cri::SecurityProfile {
    use cri::security_profile::ProfileType;
    let (profile_type, localhost_ref) = match profile.map(|profile| profile.type_.as_str()) {
        Some("RuntimeDefault") => (ProfileType::RuntimeDefault, String::new()),
        Some("Localhost") => {
            let name = profile.and_then(|profile| profile.localhost_profile.clone()).unwrap_or_default();
            (ProfileType::Localhost, format!("/var/lib/kubelet/seccomp/{name}"))
        }
        _ => (ProfileType::Unconfined, String::new()),
    };
    cri::SecurityProfile { profile_type: profile_type as i32, localhost_ref }
}

fn apparmor(profile: AppArmorProfile) -> cri::SecurityProfile {
    use cri::security_profile::ProfileType;
    let profile_type = match profile.type_.as_str() {
        "Unconfined" => ProfileType::Unconfined,
        "Localhost" => ProfileType::Localhost,
        _ => ProfileType::RuntimeDefault,
    };
    cri::SecurityProfile {
        profile_type: profile_type as i32,
        localhost_ref: profile.localhost_profile.unwrap_or_default(),
    }
}

fn selinux(host: &HostSecurity, options: Option<&SELinuxOptions>) -> Option<cri::SeLinuxOption> {
    let SELinuxOptions { user, role, type_, level } = options.filter(|_| host.selinux)?.clone();
    let [user, role, r#type, level] = [user, role, type_, level].map(Option::unwrap_or_default);
    Some(cri::SeLinuxOption { user, role, r#type, level })
}

/// A sandbox's configuration. The same for each of its containers, as the runtime compares them.
pub(super) fn sandbox(kubelet: &Kubelet, pod: &Pod, attempt: u32) -> cri::PodSandboxConfig {
    let (settings, host, spec) = (&kubelet.parts.settings, &kubelet.options.security, pod::spec(pod));
    let resolv = resolv::for_pod(pod, &settings.cluster_dns, &settings.cluster_domain, &kubelet.host_resolv());
    let (host_name, full_name) = resolv::host_name(pod, &settings.cluster_domain);
    let hostname = match full_name {
        _ if pod::host_network(pod) => String::new(),
        Some(full) if spec.set_hostname_as_fqdn.unwrap_or(false) => full,
        _ => host_name,
    };
    let context = spec.security_context.as_ref();
    let security_context = cri::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod)),
        run_as_user: context.and_then(|context| context.run_as_user).map(|value| cri::Int64Value { value }),
        run_as_group: context
            .and_then(|context| context.run_as_group.filter(|_| context.run_as_user.is_some()))
            .map(|value| cri::Int64Value { value }),
        supplemental_groups: groups(pod),
        privileged: spec
            .containers
            .iter()
            .chain(pod::init_containers(pod))
            .chain(&pod::ephemeral_containers(pod))
            .any(is_privileged),
        selinux_options: selinux(host, context.and_then(|context| context.se_linux_options.as_ref())),
        seccomp: Some(seccomp(context.and_then(|context| context.seccomp_profile.as_ref()))),
        ..Default::default()
    };
    let sysctls = context.and_then(|context| context.sysctls.as_ref()).into_iter().flatten();
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: pod::name(pod).to_owned(),
            uid: pod::uid(pod).to_owned(),
            namespace: pod::namespace(pod).to_owned(),
            attempt,
        }),
        hostname,
        log_directory: path_text(kubelet.pod_logs_dir(pod)),
        dns_config: Some(cri::DnsConfig {
            servers: resolv.servers,
            searches: resolv.searches,
            options: resolv.options,
        }),
        port_mappings: port_mappings(pod),
        // The agent's labels come last and win: they are how it finds the sandbox again.
        labels: pod.metadata.labels.clone().unwrap_or_default().into_iter().chain(pod_labels(pod)).collect(),
        annotations: pod.metadata.annotations.clone().unwrap_or_default().into_iter().collect(),
        linux: Some(cri::LinuxPodSandboxConfig {
            cgroup_parent: kubelet.cgroup_parent(pod),
            security_context: Some(security_context),
            sysctls: sysctls.map(|sysctl| (security::sysctl_name(&sysctl.name), sysctl.value.clone())).collect(),
            // A runtime that starts a virtual machine sizes it by these two.
            overhead: spec.overhead.clone().map(|overhead| {
                let amounts = Some(overhead);
                let resources = Some(ResourceRequirements { requests: amounts.clone(), limits: amounts, claims: None });
                sandbox_resources(PodSpec { resources, ..PodSpec::default() })
            }),
            resources: Some(sandbox_resources(PodSpec { overhead: None, ..spec.clone() })),
        }),
    }
}

fn sandbox_resources(spec: PodSpec) -> cri::LinuxContainerResources {
    let limits = cgroup::Limits::of_pod(&Pod { spec: Some(spec), ..Pod::default() }, None);
    cri::LinuxContainerResources {
        cpu_period: resources::CPU_PERIOD_MICROS,
        cpu_quota: limits.cpu_quota_micros.unwrap_or(0),
        cpu_shares: limits.cpu_shares,
        memory_limit_in_bytes: limits.memory_bytes.unwrap_or(0),
        ..Default::default()
    }
}

fn port_mappings(pod: &Pod) -> Vec<cri::PortMapping> {
    if pod::host_network(pod) {
        return Vec::new();
    }
    let ports = pod::long_running_containers(pod).flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let protocol = match port.protocol.as_deref() {
                Some("UDP") => cri::Protocol::Udp,
                Some("SCTP") => cri::Protocol::Sctp,
                _ => cri::Protocol::Tcp,
            };
            Some(cri::PortMapping {
                protocol: protocol as i32,
                container_port: port.container_port,
                host_port: port.host_port.filter(|port| *port > 0)?,
                host_ip: port.host_ip.clone().unwrap_or_default(),
            })
        })
        .collect()
}

fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().and_then(|context| context.privileged).unwrap_or(false)
}

fn groups(pod: &Pod) -> Vec<i64> {
    let context = pod::spec(pod).security_context.as_ref();
    let more = context.and_then(|context| context.supplemental_groups.clone()).unwrap_or_default();
    context.and_then(|context| context.fs_group).into_iter().chain(more).collect()
}

/// Everything a container's configuration is made from.
pub(super) struct ContainerInputs<'a> {
    pub(super) settings: &'a Settings,
    pub(super) pod: &'a Pod,
    pub(super) spec: &'a Container,
    pub(super) restart_count: u32,
    pub(super) environment: Vec<(String, String)>,
    pub(super) mounts: &'a Mounts,
    pub(super) image: &'a ImageInfo,
    pub(super) pod_ips: &'a [String],
    pub(super) termination_file: PathBuf,
    /// Whether to make the files that are mounted (a hollow container mounts nothing).
    pub(super) real: bool,
    pub(super) security: &'a HostSecurity,
    /// The container whose processes this one sees.
    pub(super) target_container: Option<String>,
}

/// A container's configuration; an error is the message of `CreateContainerConfigError`.
pub(super) fn container(inputs: &ContainerInputs<'_>) -> Result<cri::ContainerConfig, String> {
    let ContainerInputs { settings, pod, spec, .. } = inputs;
    let known: BTreeMap<String, String> = inputs.environment.iter().cloned().collect();
    let expanded =
        |words: &Option<Vec<String>>| expand_command(words.as_deref(), &known).map_err(|error| error.to_string());
    let policy = spec.termination_message_policy.as_deref().unwrap_or("File");
    let message_path = spec.termination_message_path.as_deref().unwrap_or("/dev/termination-log");
    let annotations = [
        (labels::CONTAINER_HASH, labels::container_hash(spec)),
        (labels::RESOURCES, resize::text(spec)),
        (labels::RESTART_COUNT, inputs.restart_count.to_string()),
        (labels::TERMINATION_MESSAGE_PATH, message_path.to_owned()),
        (labels::TERMINATION_MESSAGE_POLICY, policy.to_owned()),
        (labels::GRACE_PERIOD, pod::grace_seconds(pod).to_string()),
        (labels::NODE, settings.node_name.clone()),
    ];
    let mut container_labels = pod_labels(pod);
    container_labels.insert(labels::CONTAINER_NAME.to_owned(), spec.name.clone());
    let image = spec.image.clone().unwrap_or_default();
    Ok(cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: spec.name.clone(), attempt: inputs.restart_count }),
        image: Some(cri::ImageSpec {
            image: inputs.image.id.clone(),
            user_specified_image: image,
            ..Default::default()
        }),
        command: expanded(&spec.command)?,
        args: expanded(&spec.args)?,
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        envs: inputs
            .environment
            .iter()
            .map(|(key, value)| cri::KeyValue { key: key.clone(), value: value.clone().into_bytes().into() })
            .collect(),
        devices: if inputs.real { devices(inputs)? } else { Vec::new() },
        mounts: if inputs.real { mounts(inputs, &known, message_path)? } else { Vec::new() },
        labels: container_labels,
        annotations: annotations.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
        log_path: format!("{}/{}.log", path_component(&spec.name), inputs.restart_count),
        stdin: spec.stdin.unwrap_or(false),
        stdin_once: spec.stdin_once.unwrap_or(false),
        tty: spec.tty.unwrap_or(false),
        linux: Some(linux(inputs)?),
        ..Default::default()
    })
}

fn linux(inputs: &ContainerInputs<'_>) -> Result<cri::LinuxContainerConfig, String> {
    let ContainerInputs { settings, pod, spec, image, .. } = inputs;
    let own = spec.security_context.clone().unwrap_or_default();
    let of_pod = pod::spec(pod).security_context.clone().unwrap_or_default();
    let user = own.run_as_user.or(of_pod.run_as_user);
    let group = own.run_as_group.or(of_pod.run_as_group);
    if own.run_as_non_root.or(of_pod.run_as_non_root) == Some(true) {
        match user.or(image.uid) {
            Some(0) | None if user.is_some() || image.user.is_empty() => {
                return Err("container has runAsNonRoot and image will run as root".into());
            }
            None => {
                let name = &image.user;
                return Err(format!(
                    "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root"
                ));
            }
            Some(_) => {}
        }
    }
    // The runtime takes a group only together with a user, so the image's is passed on: by ID, by name, or root.
    let user = user.or(group.and(image.uid.or(image.user.is_empty().then_some(0))));
    let privileged = is_privileged(spec);
    let masked = !privileged && own.proc_mount.as_deref() != Some("Unmasked");
    let words =
        |paths: &[&str]| if masked { paths.iter().map(|path| (*path).to_owned()).collect() } else { Vec::new() };
    let seccomp_profile = own.seccomp_profile.as_ref().or(of_pod.seccomp_profile.as_ref());
    let security_context = cri::LinuxContainerSecurityContext {
        capabilities: own.capabilities.as_ref().map(capabilities),
        privileged,
        namespace_options: Some(match &inputs.target_container {
            Some(id) => {
                let pid = cri::NamespaceMode::Target as i32;
                cri::NamespaceOption { pid, target_id: id.clone(), ..namespaces(pod) }
            }
            None => namespaces(pod),
        }),
        run_as_user: user.map(|value| cri::Int64Value { value }),
        run_as_username: if user.is_none() && image.uid.is_none() { image.user.clone() } else { String::new() },
        run_as_group: group.map(|value| cri::Int64Value { value }),
        apparmor: security::apparmor_profile(pod, spec).map(apparmor),
        selinux_options: selinux(inputs.security, security::selinux_options(pod, spec)),
        readonly_rootfs: own.read_only_root_filesystem.unwrap_or(false),
        supplemental_groups: groups(pod),
        no_new_privs: no_new_privileges(&own, privileged),
        masked_paths: words(&MASKED_PATHS),
        readonly_paths: words(&READ_ONLY_PATHS),
        seccomp: Some(if privileged { seccomp(None) } else { seccomp(seccomp_profile) }),
        ..Default::default()
    };
    let resources = Some(limits(settings, pod, spec));
    Ok(cri::LinuxContainerConfig { resources, security_context: Some(security_context) })
}

/// What a container may use.
pub(super) fn limits(settings: &Settings, pod: &Pod, spec: &Container) -> cri::LinuxContainerResources {
    let cgroup = resources::cgroup(pod, spec, settings.memory_bytes);
    cri::LinuxContainerResources {
        cpu_period: if cgroup.cpu_quota_micros > 0 { resources::CPU_PERIOD_MICROS } else { 0 },
        cpu_quota: cgroup.cpu_quota_micros,
        cpu_shares: cgroup.cpu_shares,
        memory_limit_in_bytes: cgroup.memory_limit_bytes,
        oom_score_adj: cgroup.oom_score_adj,
        ..Default::default()
    }
}

fn no_new_privileges(own: &SecurityContext, privileged: bool) -> bool {
    !privileged && own.allow_privilege_escalation == Some(false)
}

fn capabilities(wanted: &Capabilities) -> cri::Capability {
    cri::Capability {
        add_capabilities: wanted.add.clone().unwrap_or_default(),
        drop_capabilities: wanted.drop.clone().unwrap_or_default(),
        add_ambient_capabilities: Vec::new(),
    }
}

fn mounts(
    inputs: &ContainerInputs<'_>,
    known: &BTreeMap<String, String>,
    message_path: &str,
) -> Result<Vec<cri::Mount>, String> {
    let ContainerInputs { settings, pod, spec, .. } = inputs;
    let mut mounts = Vec::new();
    for (index, wanted) in spec.volume_mounts.iter().flatten().enumerate() {
        mounts.push(volume_mount(inputs, index, wanted, known)?);
    }
    let failed = |path: &std::path::Path, error: std::io::Error| format!("{}: {error}", path.display());
    let has = |path: &str, mounts: &[cri::Mount]| mounts.iter().any(|mount| mount.container_path == path);
    let aliases = pod::spec(pod).host_aliases.as_deref().unwrap_or_default();
    // Without a mount, the runtime gives a host-network pod the host's own file.
    if !(has("/etc/hosts", &mounts) || pod::host_network(pod) && aliases.is_empty()) {
        let path = settings.pod_dir(pod::uid(pod)).join("etc-hosts");
        let text = if pod::host_network(pod) {
            let host = std::fs::read_to_string("/etc/hosts").map_err(|error| failed("/etc/hosts".as_ref(), error))?;
            resolv::hosts_on_host_network(&host, aliases)
        } else {
            let (name, full) = resolv::host_name(pod, &settings.cluster_domain);
            resolv::hosts(inputs.pod_ips, &name, full.as_deref(), aliases)
        };
        // Written in place: other containers of the pod have this very file mounted.
        std::fs::write(&path, text).map_err(|error| failed(&path, error))?;
        mounts.push(cri::Mount { selinux_relabel: inputs.security.selinux, ..bind("/etc/hosts", path, false) });
    }
    if !has(message_path, &mounts) {
        let path = &inputs.termination_file;
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;
        }
        std::fs::write(path, b"").map_err(|error| failed(path, error))?;
        // The container may write its termination message as any user.
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o666);
        std::fs::set_permissions(path, open).map_err(|error| failed(path, error))?;
        mounts.push(cri::Mount { selinux_relabel: inputs.security.selinux, ..bind(message_path, path.clone(), false) });
    }
    Ok(mounts)
}

fn devices(inputs: &ContainerInputs<'_>) -> Result<Vec<cri::Device>, String> {
    let device = |wanted: &k8s_openapi::api::core::v1::VolumeDevice| {
        let volume = inputs.mounts.get(&wanted.name).filter(|volume| !volume.path.is_dir());
        let volume = volume
            .ok_or_else(|| format!("volume {:?} is no block device; its claim needs volumeMode: Block", wanted.name))?;
        let (host_path, permissions) =
            (volume.path.display().to_string(), if volume.read_only { "r" } else { "mrw" }.to_owned());
        Ok(cri::Device { container_path: wanted.device_path.clone(), host_path, permissions })
    };
    inputs.spec.volume_devices.iter().flatten().map(device).collect()
}

fn volume_mount(
    inputs: &ContainerInputs<'_>,
    index: usize,
    wanted: &VolumeMount,
    known: &BTreeMap<String, String>,
) -> Result<cri::Mount, String> {
    let volume = inputs.mounts.get(&wanted.name).ok_or_else(|| {
        format!("cannot find volume {:?} to mount into container {:?}", wanted.name, inputs.spec.name)
    })?;
    let sub_path = match (&wanted.sub_path_expr, &wanted.sub_path) {
        (Some(expression), _) if !expression.is_empty() => {
            expand_within(expression, known, &mut ByteBudget::new(nix::libc::PATH_MAX as usize))
                .map_err(|error| format!("subPathExpr: {error}"))?
        }
        (_, Some(path)) => path.clone(),
        _ => String::new(),
    };
    let host_path = if sub_path.is_empty() {
        volume.path.clone()
    } else {
        let name = format!("{}.{index}", path_component(&inputs.spec.name));
        let target = inputs.settings.sub_paths_dir(pod::uid(inputs.pod)).join(name);
        crate::volumes::sub_path::pin(&volume.path, &sub_path, volume.read_only, &target)
            .map_err(|error| format!("failed to prepare subPath {sub_path:?} of volume {:?}: {error}", wanted.name))?;
        target
    };
    let read_only = volume.read_only || wanted.read_only.unwrap_or(false);
    let propagation = match wanted.mount_propagation.as_deref() {
        Some("HostToContainer") => cri::MountPropagation::PropagationHostToContainer,
        Some("Bidirectional") => cri::MountPropagation::PropagationBidirectional,
        _ => cri::MountPropagation::PropagationPrivate,
    };
    // Only the volumes that the agent created for this pod may get its SELinux label; a host path keeps its own.
    let is_host_path = |each: &Volume| {
        each.name == wanted.name && (each.host_path.is_some() || pod::claim_name(inputs.pod, each).is_some())
    };
    let selinux_relabel = inputs.security.selinux && !pod::spec(inputs.pod).volumes.iter().flatten().any(is_host_path);
    Ok(cri::Mount {
        propagation: propagation as i32,
        selinux_relabel,
        ..bind(&wanted.mount_path, host_path, read_only)
    })
}

fn bind(container_path: &str, host_path: PathBuf, readonly: bool) -> cri::Mount {
    cri::Mount {
        container_path: container_path.to_owned(),
        host_path: path_text(host_path),
        readonly,
        ..Default::default()
    }
}

fn path_text(path: PathBuf) -> String {
    path.to_string_lossy().into_owned()
}
