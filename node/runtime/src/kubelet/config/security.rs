//! The security contexts of sandboxes and containers.

use std::path::Path;

use k8s_openapi::api::core::v1::{AppArmorProfile, Capabilities, Container, Pod, SELinuxOptions, SeccompProfile};
use xebec_node_core::{
    pod,
    security::{self, HostSecurity},
};
use xebec_proto::cri::{self, security_profile::ProfileType};

use super::{ConfigError, ContainerInputs};
use crate::{
    kubelet::{Kubelet, Settings, pod_volumes::ReadyVolumes},
    runtime::ImageInfo,
};

/// Paths that unprivileged containers do not see, or only read (`pkg/securitycontext/util.go`).
const MASKED_PATHS: [&str; 12] = [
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
    "/sys/devices/virtual/powercap",
];
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

pub(super) fn of_sandbox(kubelet: &Kubelet, pod: &Pod, volumes: &ReadyVolumes) -> cri::LinuxSandboxSecurityContext {
    let context = pod::spec(pod).security_context.clone().unwrap_or_default();
    cri::LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod)),
        run_as_user: context.run_as_user.map(id),
        // containerd rejects a group without a user.
        run_as_group: context.run_as_user.and(context.run_as_group).map(id),
        supplemental_groups: groups(pod, volumes),
        supplemental_groups_policy: groups_policy(pod),
        privileged: pod::containers(pod).chain(&pod::ephemeral_containers(pod)).any(is_privileged),
        selinux_options: selinux(&kubelet.settings.security, context.se_linux_options.as_ref()),
        // Not the pod's own profile, which need not allow what the pause process does.
        seccomp: Some(profile(ProfileType::RuntimeDefault, String::new())),
        ..Default::default()
    }
}

pub(super) fn of_container(inputs: &ContainerInputs) -> Result<cri::LinuxContainerSecurityContext, ConfigError> {
    let ContainerInputs { kubelet, pod, spec, image, .. } = inputs;
    let own = spec.security_context.clone().unwrap_or_default();
    let of_pod = pod::spec(pod).security_context.clone().unwrap_or_default();

    let user = own.run_as_user.or(of_pod.run_as_user);
    if own.run_as_non_root.or(of_pod.run_as_non_root) == Some(true)
        && let Some(problem) = root_problem(user, image)
    {
        let pod = format!("{}_{}({})", pod::name(pod), pod::namespace(pod), pod::uid(pod));
        return Err(ConfigError(format!("{problem} (pod: {pod:?}, container: {})", spec.name)));
    }
    let user = user.or(image_uid(image));

    let mut namespaces = namespaces(pod);
    if let Some(target) = &inputs.target_container
        && namespaces.pid() == cri::NamespaceMode::Container
    {
        namespaces.set_pid(cri::NamespaceMode::Target);
        namespaces.target_id.clone_from(target);
    }

    let mut context = cri::LinuxContainerSecurityContext {
        capabilities: own.capabilities.as_ref().map(capabilities),
        privileged: is_privileged(spec),
        namespace_options: Some(namespaces),
        run_as_user: user.map(id),
        run_as_username: if user.is_none() { image.user.clone() } else { String::new() },
        run_as_group: own.run_as_group.or(of_pod.run_as_group).map(id),
        apparmor: security::apparmor_profile(pod, spec).map(apparmor),
        selinux_options: selinux(&kubelet.settings.security, security::selinux_options(pod, spec)),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups: groups(pod, &inputs.volumes),
        supplemental_groups_policy: groups_policy(pod),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        seccomp: Some(seccomp(&kubelet.settings, own.seccomp_profile.or(of_pod.seccomp_profile).unwrap_or_default())),
        ..Default::default()
    };

    if own.proc_mount.as_deref() != Some("Unmasked") {
        context.masked_paths = [&MASKED_PATHS.map(String::from)[..], &kubelet.settings.masked_paths].concat();
        context.readonly_paths = READ_ONLY_PATHS.map(String::from).into();
    }
    Ok(context)
}

/// `None` if the image names its user.
fn image_uid(image: &ImageInfo) -> Option<i64> {
    image.uid.or(image.user.is_empty().then_some(0))
}

/// Why a container may turn out to run as root.
fn root_problem(user: Option<i64>, image: &ImageInfo) -> Option<String> {
    let of_image = match (user, image_uid(image)) {
        (Some(0), _) => return Some("container's runAsUser breaks non-root policy".into()),
        (Some(_), _) | (None, Some(1..=0x7fff_ffff)) => return None,
        (None, Some(0)) => "will run as root".to_owned(),
        // The runtime truncates an ID to 32 bits.
        (None, Some(uid)) => format!("has an invalid user id ({uid})"),
        (None, None) => format!("has non-numeric user ({}), cannot verify user is non-root", image.user),
    };
    Some(format!("container has runAsNonRoot and image {of_image}"))
}

fn id(value: i64) -> cri::Int64Value {
    cri::Int64Value { value }
}

fn groups(pod: &Pod, volumes: &ReadyVolumes) -> Vec<i64> {
    let context = pod::spec(pod).security_context.clone().unwrap_or_default();
    let mut groups: Vec<i64> =
        context.fs_group.into_iter().chain(context.supplemental_groups.unwrap_or_default()).collect();
    for group in volumes.values().filter_map(|volume| volume.group) {
        if !groups.contains(&group) {
            groups.push(group);
        }
    }
    groups
}

fn groups_policy(pod: &Pod) -> i32 {
    let name =
        pod::spec(pod).security_context.as_ref().and_then(|context| context.supplemental_groups_policy.as_deref());
    name.and_then(cri::SupplementalGroupsPolicy::from_str_name).unwrap_or_default() as i32
}

fn profile(kind: ProfileType, localhost_ref: String) -> cri::SecurityProfile {
    cri::SecurityProfile { profile_type: kind as i32, localhost_ref }
}

fn seccomp(settings: &Settings, wanted: SeccompProfile) -> cri::SecurityProfile {
    let default = if settings.seccomp_default { ProfileType::RuntimeDefault } else { ProfileType::Unconfined };
    let kind = ProfileType::from_str_name(&wanted.type_).unwrap_or(default);
    let Some(name) = wanted.localhost_profile else { return profile(kind, String::new()) };

    // Earlier releases looked in the default directory, whatever `--kubelet-dir` was.
    let in_default_dir = Path::new("/var/lib/kubelet/seccomp").join(&name);
    let own = settings.kubelet_dir.as_ref().map(|dir| dir.join("seccomp").join(&name));
    profile(
        kind,
        own.filter(|own| own.exists() || !in_default_dir.exists()).unwrap_or(in_default_dir).display().to_string(),
    )
}

fn apparmor(wanted: AppArmorProfile) -> cri::SecurityProfile {
    let kind = ProfileType::from_str_name(&wanted.type_).unwrap_or(ProfileType::RuntimeDefault);
    profile(kind, wanted.localhost_profile.unwrap_or_default())
}

fn selinux(host: &HostSecurity, options: Option<&SELinuxOptions>) -> Option<cri::SeLinuxOption> {
    if !host.selinux {
        return None;
    }

    let SELinuxOptions { user, role, type_, level } = options?.clone();
    let [user, role, r#type, level] = [user, role, type_, level].map(Option::unwrap_or_default);
    Some(cri::SeLinuxOption { user, role, r#type, level })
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
        ..Default::default()
    }
}

fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().and_then(|context| context.privileged).unwrap_or(false)
}

fn capabilities(wanted: &Capabilities) -> cri::Capability {
    cri::Capability {
        add_capabilities: wanted.add.clone().unwrap_or_default(),
        drop_capabilities: wanted.drop.clone().unwrap_or_default(),
        add_ambient_capabilities: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use xebec_node_core::persistent_volume;

    use super::*;
    use crate::{kubelet::pod_volumes::ReadyVolume, volumes::Mounted};

    #[test]
    fn an_image_user_that_wraps_around_to_root_is_not_non_root() {
        let is_accepted = |uid| root_problem(None, &ImageInfo { uid, ..ImageInfo::default() }).is_none();
        assert_eq!([Some(7), Some(0), Some(1 << 32), None].map(is_accepted), [true, false, false, false]);
    }

    #[test]
    fn a_pod_gets_the_valid_gid_of_each_persistent_volume_once() {
        let pod: Pod = from_value(json!({"spec": {"securityContext": {"fsGroup": 5}}})).unwrap();
        let volumes = ["5", "7", "-1", "staff"].map(|gid| {
            let volume = json!({"metadata": {"annotations": {"pv.beta.kubernetes.io/gid": gid}}});
            let group = persistent_volume::group(&from_value(volume).unwrap());
            let mounted = Mounted { path: "/v".into(), read_only: false };
            (gid.to_owned(), ReadyVolume { mounted, dir_name: gid.to_owned(), takes_label: false, group })
        });

        assert_eq!(groups(&pod, &ReadyVolumes::from(volumes)), [5, 7]);
    }
}
