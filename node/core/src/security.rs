//! Security fields that this node cannot enforce. A pod that sets one is rejected, rather than run with less isolation
//! than it asked for.

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, SELinuxOptions};

use crate::{
    pod,
    runtime_features::{HandlerFeatures, RuntimeFeatures},
    unsupported, validate,
};

/// Sysctls that are namespaced and cannot affect other pods (`pkg/kubelet/sysctl/safe_sysctls.go`).
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
/// Prefixes of the sysctls in the IPC namespace; those in the network namespace begin with `net.`.
const IPC_SYSCTLS: [&str; 4] = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
/// SELinux types that ask for no confinement, which a host without SELinux satisfies.
const UNCONFINED_TYPES: [&str; 2] = ["spc_t", "unconfined_t"];
/// Prefix of the annotations that preceded `appArmorProfile`; the container's name follows.
const APPARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// What the host can enforce, and what its operator allows.
#[derive(Clone, Debug, Default)]
pub struct HostSecurity {
    /// The kernel has AppArmor enabled.
    pub apparmor: bool,
    /// The kernel has SELinux enabled.
    pub selinux: bool,
    /// `--allowed-unsafe-sysctls`: names, or prefixes followed by `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
}

/// Why a pod is not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The pod's `status.reason`; upstream's, where it has one.
    pub reason: &'static str,
    /// Names the field.
    pub message: String,
}

fn reject(reason: &'static str, message: impl Into<String>) -> Result<(), Rejection> {
    Err(Rejection { reason, message: message.into() })
}

impl HostSecurity {
    fn check_container(&self, pod: &Pod, container: &Container) -> Result<(), Rejection> {
        let reject = |reason, problem: &str| reject(reason, format!("container {:?}: {problem}", container.name));
        validate::container_fields(container).or_else(|message| reject("InvalidPodSpec", &message))?;
        if let Some(field) = unsupported::of_container(container) {
            return reject("UnsupportedField", &format!("{field} is not supported on this node"));
        }

        match apparmor_profile(pod, container).as_ref().map(|profile| profile.type_.as_str()) {
            None | Some("Unconfined") => {}
            Some("RuntimeDefault" | "Localhost") if self.apparmor => {}
            Some("RuntimeDefault" | "Localhost") => {
                return reject("AppArmor", "securityContext.appArmorProfile: AppArmor is not enabled on the host");
            }
            Some(_) => return reject("AppArmor", "securityContext.appArmorProfile: unknown type"),
        }

        if !self.selinux && selinux_options(pod, container).is_some_and(needs_selinux) {
            return reject("SELinuxNotSupported", "securityContext.seLinuxOptions: SELinux is not enabled on the host");
        }
        Ok(())
    }

    /// A warning for a container that asks for an SELinux level on a host without SELinux. It is admitted, because
    /// portable manifests set a level for the hosts that need one to share volumes.
    pub fn warning(&self, pod: &Pod, container: &Container) -> Option<&'static str> {
        let has_level = selinux_options(pod, container).is_some_and(|options| is_set(&options.level));
        (has_level && !self.selinux)
            .then_some("securityContext.seLinuxOptions.level is not enforced: SELinux is not enabled on the host")
    }

    fn sysctl_problem(&self, pod: &Pod, name: &str) -> Option<&'static str> {
        let name = sysctl_name(name);
        let is_network = name.starts_with("net.");
        let is_ipc = IPC_SYSCTLS.iter().any(|prefix| name.starts_with(prefix));
        let is_part = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let allows = |pattern: &String| {
            let pattern = sysctl_name(pattern);
            pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
        };

        if !name.split(['.', '/']).all(is_part) {
            Some("invalid name")
        } else if !is_network && !is_ipc {
            Some("not namespaced")
        } else if is_network && pod::host_network(pod) {
            Some("not allowed with hostNetwork")
        } else if is_ipc && pod::spec(pod).host_ipc == Some(true) {
            Some("not allowed with hostIPC")
        } else if SAFE_SYSCTLS.contains(&name.as_str()) || self.allowed_unsafe_sysctls.iter().any(allows) {
            None
        } else {
            Some("not allowlisted by --allowed-unsafe-sysctls")
        }
    }
}

/// Checks a pod with its regular and init containers. Ephemeral containers are checked when they start.
///
/// # Errors
/// The first field that is invalid or cannot be enforced.
pub fn admit(host: &HostSecurity, pod: &Pod, runtime: &RuntimeFeatures) -> Result<(), Rejection> {
    let spec = pod::spec(pod);
    validate::pod_fields(pod).or_else(|message| reject("InvalidPodSpec", message))?;
    if let Some(field) = unsupported::of_pod(pod) {
        return reject("UnsupportedField", format!("{field} is not supported on this node"));
    }
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        return reject("PodOSNotSupported", "spec.os.name: this node runs only linux pods");
    }

    let context = spec.security_context.clone().unwrap_or_default();
    if context.supplemental_groups_policy.as_deref().is_some_and(|policy| policy != "Merge")
        && !runtime.supplemental_groups_policy
    {
        let message = "spec.securityContext.supplementalGroupsPolicy: the container runtime supports only Merge";
        return reject("SupplementalGroupsPolicyNotSupported", message);
    }

    for sysctl in context.sysctls.iter().flatten() {
        if let Some(problem) = host.sysctl_problem(pod, &sysctl.name) {
            let name = &sysctl.name;
            return reject(
                "SysctlForbidden",
                format!("spec.securityContext.sysctls: forbidden sysctl {name:?}: {problem}"),
            );
        }
    }

    spec.containers.iter().chain(pod::init_containers(pod)).try_for_each(|each| host.check_container(pod, each))
}

/// Checks one container, with what it inherits from its pod.
///
/// # Errors
/// The first field that is invalid or cannot be enforced.
pub fn admit_container(
    host: &HostSecurity,
    pod: &Pod,
    container: &Container,
    handler: HandlerFeatures,
) -> Result<(), Rejection> {
    host.check_container(pod, container)?;
    admit_mounts(container, handler)
}

/// Checks that a runtime handler can create the pod's sandbox.
///
/// # Errors
/// The pod needs a user namespace, which the handler lacks.
pub fn admit_sandbox(pod: &Pod, handler: HandlerFeatures) -> Result<(), Rejection> {
    if pod::spec(pod).host_users == Some(false) && !handler.user_namespaces {
        return reject(
            "UserNamespacesNotSupported",
            "spec.hostUsers: the container runtime does not support user namespaces",
        );
    }
    Ok(())
}

pub(crate) fn admit_mounts(container: &Container, handler: HandlerFeatures) -> Result<(), Rejection> {
    let mut mounts = container.volume_mounts.iter().flatten();
    match mounts.find(|mount| mount.recursive_read_only.as_deref() == Some("Enabled")) {
        Some(mount) if !handler.recursive_read_only => reject(
            "RecursiveReadOnlyNotSupported",
            format!("volume {:?}: the container runtime does not support recursiveReadOnly", mount.name),
        ),
        _ => Ok(()),
    }
}

/// A sysctl's name with dots as separators. If its first separator is a slash, dots and slashes swap (sysctl.d(5)).
pub fn sysctl_name(name: &str) -> String {
    if name.chars().find(|c| matches!(c, '.' | '/')) != Some('/') {
        return name.to_owned();
    }
    let swap = |c| match c {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

fn is_set(field: &Option<String>) -> bool {
    field.as_deref().is_some_and(|text| !text.is_empty())
}

fn needs_selinux(options: &SELinuxOptions) -> bool {
    let is_unconfined = options.type_.as_deref().is_some_and(|type_| UNCONFINED_TYPES.contains(&type_));
    !is_unconfined && [&options.user, &options.role, &options.type_].into_iter().any(is_set)
}

/// The SELinux options of a container, or else of its pod.
pub fn selinux_options<'a>(pod: &'a Pod, container: &'a Container) -> Option<&'a SELinuxOptions> {
    let own = container.security_context.as_ref().and_then(|context| context.se_linux_options.as_ref());
    own.or_else(|| pod::spec(pod).security_context.as_ref()?.se_linux_options.as_ref())
}

/// The AppArmor profile of a container: its own field, else its annotation, else the pod's field.
pub fn apparmor_profile(pod: &Pod, container: &Container) -> Option<AppArmorProfile> {
    let annotated = || {
        let value = pod.metadata.annotations.as_ref()?.get(&format!("{APPARMOR_ANNOTATION}{}", container.name))?;
        let localhost_profile = value.strip_prefix("localhost/").map(str::to_owned);
        let type_ = match value.as_str() {
            "" => return None,
            "runtime/default" => "RuntimeDefault",
            "unconfined" => "Unconfined",
            _ if localhost_profile.is_some() => "Localhost",
            _ => "",
        };
        Some(AppArmorProfile { type_: type_.to_owned(), localhost_profile })
    };

    let own = container.security_context.as_ref().and_then(|context| context.app_armor_profile.clone());
    own.or_else(annotated).or_else(|| pod::spec(pod).security_context.as_ref()?.app_armor_profile.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(mut spec: Value) -> Pod {
        spec["containers"] = json!([{"name": "c"}]);
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    fn with_context(context: Value) -> Pod {
        pod(json!({"securityContext": context}))
    }

    /// All checks that a pod meets on a runtime without optional features.
    fn verdict(host: &HostSecurity, pod: &Pod) -> Result<(), Rejection> {
        admit(host, pod, &RuntimeFeatures::default())?;
        admit_sandbox(pod, HandlerFeatures::default())?;
        pod::containers(pod).try_for_each(|each| admit_container(host, pod, each, HandlerFeatures::default()))
    }

    #[test]
    fn a_field_that_is_not_enforced_is_named_in_the_rejection() {
        let mount = json!({"name": "v", "mountPath": "/v", "recursiveReadOnly": "Enabled"});
        for (pod, field) in [
            (pod(json!({"hostUsers": false})), "hostUsers"),
            (pod(json!({"initContainers": [{"name": "i", "volumeMounts": [mount]}]})), "recursiveReadOnly"),
            (with_context(json!({"supplementalGroupsPolicy": "Strict"})), "supplementalGroupsPolicy"),
            (with_context(json!({"appArmorProfile": {"type": "RuntimeDefault"}})), "appArmorProfile"),
            (with_context(json!({"seLinuxOptions": {"type": "container_t"}})), "seLinuxOptions"),
        ] {
            assert!(verdict(&HostSecurity::default(), &pod).unwrap_err().message.contains(field), "{field}");
        }
    }

    #[test]
    fn security_modules_are_admitted_where_the_host_has_them() {
        let host = HostSecurity { apparmor: true, selinux: true, ..HostSecurity::default() };
        let mut pod = with_context(json!({"seLinuxOptions": {"type": "container_t"}}));
        pod.metadata.annotations = Some([(format!("{APPARMOR_ANNOTATION}c"), "localhost/strict".into())].into());
        assert_eq!(verdict(&host, &pod), Ok(()));
        assert_eq!(verdict(&HostSecurity { apparmor: false, ..host }, &pod).unwrap_err().reason, "AppArmor");
    }

    #[test]
    fn an_selinux_level_alone_is_admitted_with_a_warning() {
        let host = HostSecurity::default();
        let pod = with_context(json!({"seLinuxOptions": {"level": "s0:c0,c1"}}));
        assert_eq!(verdict(&host, &pod), Ok(()));
        assert!(host.warning(&pod, &pod::spec(&pod).containers[0]).is_some());
    }

    #[test]
    fn sysctls_must_be_namespaced_and_safe_or_allowed() {
        let host =
            HostSecurity { allowed_unsafe_sysctls: vec!["net.core.*".into(), "vm.*".into()], ..Default::default() };
        for (name, host_network, allowed) in [
            ("kernel.shm_rmid_forced", true, true),
            ("kernel/shm_rmid_forced", false, true),
            ("net.core.somaxconn", false, true),
            ("net.core.somaxconn", true, false),
            ("net.core.//.x", false, false),
            ("kernel.msgmax", false, false),
            ("vm.swappiness", false, false),
        ] {
            let context = json!({"sysctls": [{"name": name, "value": "1"}]});
            let pod = pod(json!({"hostNetwork": host_network, "securityContext": context}));
            assert_eq!(verdict(&host, &pod).is_ok(), allowed, "{name}");
        }
    }
}
