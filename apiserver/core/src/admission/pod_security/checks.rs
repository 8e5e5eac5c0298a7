//! The controls of the baseline and restricted Pod Security Standards, with upstream's messages.

use std::collections::BTreeSet;

use serde_json::Value;
use xebec_api::meta;

use super::policy::{Level, Standard};

const BASELINE_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const RESTRICTED_VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
/// Allowed values, each with the minor version from which it is.
const SELINUX_TYPES: [(&str, u32); 5] =
    [("", 0), ("container_t", 0), ("container_init_t", 0), ("container_kvm_t", 0), ("container_engine_t", 31)];
const SYSCTLS: [(&str, u32); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

/// A control that a pod fails.
pub(super) struct Violation {
    pub reason: String,
    pub detail: String,
}

fn violation(reason: &str, detail: String) -> Option<Violation> {
    Some(Violation { reason: reason.to_owned(), detail })
}

/// The controls of a standard that a pod, or a template of one, fails.
pub(super) fn violations(template: &Value, standard: Standard) -> Vec<Violation> {
    if standard.is_privileged() {
        return Vec::new();
    }

    let spec = &template["spec"];
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let containers = lists.into_iter().flat_map(|list| meta::list_at(spec, &[list])).collect();
    let pod = Pod { template, spec, containers, standard };

    let restricted = |minor: u32| standard.level == Level::Restricted && standard.since(minor);
    let is_linux = !(standard.since(25) && spec["os"]["name"] == "windows");
    // In a user namespace root is not the node's root (KEP-127).
    let has_own_users = standard.since(35) && spec["hostUsers"] == false;

    type Control<'a> = fn(&Pod<'a>) -> Option<Violation>;
    // Where a restricted control is stricter, it replaces the baseline one.
    let controls: [(bool, Control<'_>); 19] = [
        (true, Pod::app_armor),
        (!restricted(22), Pod::baseline_capabilities),
        (true, Pod::host_namespaces),
        (!restricted(0), Pod::host_path_volumes),
        (true, Pod::host_ports),
        (standard.since(34), Pod::probe_hosts),
        (true, Pod::privileged),
        (!restricted(35) && !has_own_users, Pod::proc_mount),
        (true, Pod::se_linux),
        (!restricted(19), Pod::baseline_seccomp),
        (true, Pod::sysctls),
        (true, Pod::host_process),
        (restricted(8) && is_linux, Pod::privilege_escalation),
        (restricted(22) && is_linux, Pod::restricted_capabilities),
        (restricted(35), Pod::proc_mount),
        (restricted(0), Pod::restricted_volumes),
        (restricted(0) && !has_own_users, Pod::run_as_non_root),
        (restricted(23) && !has_own_users, Pod::run_as_user),
        (restricted(19) && is_linux, Pod::restricted_seccomp),
    ];

    controls.into_iter().filter(|(applies, _)| *applies).filter_map(|(_, control)| control(&pod)).collect()
}

struct Pod<'a> {
    template: &'a Value,
    spec: &'a Value,
    containers: Vec<&'a Value>,
    standard: Standard,
}

fn plural(noun: &str, count: usize) -> String {
    if count == 1 { noun.to_owned() } else { format!("{noun}s") }
}

fn quoted<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> String {
    values.into_iter().map(|value| format!("\"{}\"", value.as_ref())).collect::<Vec<_>>().join(", ")
}

/// `container "a"` or `containers "a", "b"`; `None` for none.
fn named<'a>(noun: &str, items: impl Iterator<Item = &'a Value>) -> Option<String> {
    let names: Vec<&str> = items.map(|item| meta::str_at(item, &["name"])).collect();
    (!names.is_empty()).then(|| format!("{} {}", plural(noun, names.len()), quoted(names)))
}

/// The verb for a subject that [`named`] made.
fn uses(subject: &str) -> &'static str {
    if subject.starts_with("containers") || subject.starts_with("volumes") { "use" } else { "uses" }
}

/// The security context of a pod's spec or of a container.
fn context(holder: &Value) -> &Value {
    &holder["securityContext"]
}

fn is_confined(profile: &Value) -> bool {
    matches!(profile["type"].as_str(), Some("RuntimeDefault" | "Localhost"))
}

impl<'a> Pod<'a> {
    fn containers_with(&self, is_bad: impl Fn(&'a Value) -> bool) -> Option<String> {
        named("container", self.containers.iter().copied().filter(|container| is_bad(container)))
    }

    /// The containers in which `find` finds forbidden values, and those values.
    fn find(&self, find: impl Fn(&'a Value) -> Vec<String>) -> Option<(String, BTreeSet<String>)> {
        let who = self.containers_with(|container| !find(container).is_empty())?;
        Some((who, self.containers.iter().flat_map(|container| find(container)).collect()))
    }

    /// The pod and the containers whose security context is bad.
    fn setters(&self, is_bad: impl Fn(&'a Value) -> bool) -> Option<String> {
        let pod = is_bad(context(self.spec)).then(|| "pod".to_owned());
        let both: Vec<String> = pod.into_iter().chain(self.containers_with(|one| is_bad(context(one)))).collect();
        (!both.is_empty()).then(|| both.join(" and "))
    }

    fn contexts(&self) -> impl Iterator<Item = &'a Value> {
        self.containers.iter().copied().chain([self.spec]).map(context)
    }

    /// Who sets a profile that confines nothing, and the types that they set.
    fn unconfined(&self, field: &str) -> (Option<String>, Vec<String>) {
        let is_bad = |context: &Value| !context[field].is_null() && !is_confined(&context[field]);
        let types =
            self.contexts().filter(|context| is_bad(context)).map(|context| meta::str_at(context, &[field, "type"]));
        (self.setters(is_bad), types.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect())
    }

    fn annotations_with(&self, is_bad: impl Fn(&str, &str) -> bool) -> Vec<String> {
        let annotations = meta::annotations(self.template).into_iter().flatten();
        let bad = annotations.filter(|(key, value)| is_bad(key, value.as_str().unwrap_or("")));
        bad.map(|(key, value)| format!("{key}={value}")).collect()
    }

    fn app_armor(&self) -> Option<Violation> {
        let (setters, mut values) = self.unconfined("appArmorProfile");
        let annotations = self.annotations_with(|key, profile| {
            key.starts_with("container.apparmor.security.beta.kubernetes.io/")
                && !(matches!(profile, "" | "runtime/default") || profile.starts_with("localhost/"))
        });
        let annotated = (!annotations.is_empty()).then(|| plural("annotation", annotations.len()));
        let who = setters.into_iter().chain(annotated).reduce(|first, second| format!("{first} and {second}"))?;
        values.extend(annotations);
        let reason = plural("forbidden AppArmor profile", values.len());
        violation(&reason, format!("{who} must not set AppArmor profile type to {}", quoted(values)))
    }

    fn added_capabilities(&self, allowed: &[&str]) -> Option<String> {
        let (who, added) = self.find(|container| {
            let added = meta::list_at(context(container), &["capabilities", "add"]).iter().filter_map(Value::as_str);
            added.filter(|capability| !allowed.contains(capability)).map(str::to_owned).collect()
        })?;
        Some(format!("{who} must not include {} in securityContext.capabilities.add", quoted(added)))
    }

    fn baseline_capabilities(&self) -> Option<Violation> {
        violation("non-default capabilities", self.added_capabilities(&BASELINE_CAPABILITIES)?)
    }

    fn restricted_capabilities(&self) -> Option<Violation> {
        let keeping =
            self.containers_with(|one| !meta::list_at(context(one), &["capabilities", "drop"]).contains(&"ALL".into()));
        let keeping = keeping.map(|who| format!("{who} must set securityContext.capabilities.drop=[\"ALL\"]"));
        let details = keeping.into_iter().chain(self.added_capabilities(&["NET_BIND_SERVICE"]));
        violation("unrestricted capabilities", details.reduce(|first, second| format!("{first}; {second}"))?)
    }

    fn host_namespaces(&self) -> Option<Violation> {
        let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| self.spec[field] == true);
        violation("host namespaces", shared.map(|field| format!("{field}=true")).reduce(|a, b| format!("{a}, {b}"))?)
    }

    fn host_path_volumes(&self) -> Option<Violation> {
        let volumes = meta::list_at(self.spec, &["volumes"]).iter();
        violation("hostPath volumes", named("volume", volumes.filter(|volume| !volume["hostPath"].is_null()))?)
    }

    fn restricted_volumes(&self) -> Option<Violation> {
        let volumes = meta::list_at(self.spec, &["volumes"]).iter();
        let bad = volumes.filter(|volume| RESTRICTED_VOLUMES.iter().all(|source| volume[source].is_null()));
        let who = named("volume", bad.clone())?;
        let sources = bad.filter_map(Value::as_object).flat_map(|volume| volume.keys());
        let types: BTreeSet<_> = sources.filter(|key| *key != "name").collect();
        let noun = plural("restricted volume type", types.len());
        violation("restricted volume types", format!("{who} {} {noun} {}", uses(&who), quoted(types)))
    }

    fn host_ports(&self) -> Option<Violation> {
        let (who, ports) = self.find(|container| {
            let ports = meta::list_at(container, &["ports"]).iter().filter_map(|port| port["hostPort"].as_i64());
            ports.filter(|port| *port != 0).map(|port| port.to_string()).collect()
        })?;
        let noun = plural("hostPort", ports.len());
        let ports = Vec::from_iter(ports).join(", ");
        violation("hostPort", format!("{who} {} {noun} {ports}", uses(&who)))
    }

    fn probe_hosts(&self) -> Option<Violation> {
        let (who, hosts) = self.find(|container| {
            let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|probe| &container[probe]);
            let handlers = probes.into_iter().chain(["postStart", "preStop"].map(|hook| &container["lifecycle"][hook]));
            let hosts = handlers
                .flat_map(|handler| ["httpGet", "tcpSocket"].map(|action| meta::str_at(handler, &[action, "host"])));
            hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect()
        })?;
        let noun = plural("probe or lifecycle host", hosts.len());
        violation("probe or lifecycle host", format!("{who} {} {noun} {}", uses(&who), quoted(hosts)))
    }

    fn privileged(&self) -> Option<Violation> {
        let who = self.containers_with(|container| context(container)["privileged"] == true)?;
        violation("privileged", format!("{who} must not set securityContext.privileged=true"))
    }

    fn proc_mount(&self) -> Option<Violation> {
        let (who, types) = self.find(|container| {
            Vec::from_iter(
                context(container)["procMount"].as_str().filter(|kind| *kind != "Default").map(str::to_owned),
            )
        })?;
        violation("procMount", format!("{who} must not set securityContext.procMount to {}", quoted(types)))
    }

    fn se_linux(&self) -> Option<Violation> {
        let option = |context: &'a Value, name: &str| meta::str_at(context, &["seLinuxOptions", name]);
        let is_allowed =
            |kind: &str| SELINUX_TYPES.iter().any(|(known, minor)| *known == kind && self.standard.since(*minor));
        let who = self.setters(|context| {
            !is_allowed(option(context, "type"))
                || ["user", "role"].iter().any(|name| !option(context, name).is_empty())
        })?;

        let types: BTreeSet<_> =
            self.contexts().map(|context| option(context, "type")).filter(|kind| !is_allowed(kind)).collect();
        let types = (!types.is_empty()).then(|| format!("{} {}", plural("type", types.len()), quoted(types)));
        let set = ["user", "role"]
            .into_iter()
            .filter(|name| self.contexts().any(|context| !option(context, name).is_empty()));
        let details: Vec<String> = types.into_iter().chain(set.map(|name| format!("{name} may not be set"))).collect();

        violation(
            "seLinuxOptions",
            format!("{who} set forbidden securityContext.seLinuxOptions: {}", details.join("; ")),
        )
    }

    fn baseline_seccomp(&self) -> Option<Violation> {
        if self.standard.since(19) {
            let (who, types) = self.unconfined("seccompProfile");
            return violation(
                "seccompProfile",
                format!("{} must not set securityContext.seccompProfile.type to {}", who?, quoted(types)),
            );
        }

        let annotations = self.annotations_with(|key, profile| {
            (key == "seccomp.security.alpha.kubernetes.io/pod"
                || key.starts_with("container.seccomp.security.alpha.kubernetes.io/"))
                && !(matches!(profile, "runtime/default" | "docker/default") || profile.starts_with("localhost/"))
        });
        if annotations.is_empty() {
            return None;
        }

        let detail = format!("forbidden {} {}", plural("annotation", annotations.len()), annotations.join(", "));
        violation("seccompProfile", detail)
    }

    /// The containers that have no value of a field, neither their own nor the pod's.
    fn without(&self, field: &str) -> Option<String> {
        self.containers_with(|container| context(container)[field].is_null() && context(self.spec)[field].is_null())
    }

    fn restricted_seccomp(&self) -> Option<Violation> {
        self.baseline_seccomp().or_else(|| {
            let who = self.without("seccompProfile")?;
            let detail = format!(
                "pod or {who} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
            );
            violation("seccompProfile", detail)
        })
    }

    fn sysctls(&self) -> Option<Violation> {
        let names =
            meta::list_at(context(self.spec), &["sysctls"]).iter().map(|sysctl| meta::str_at(sysctl, &["name"]));
        let is_allowed =
            |name: &str| SYSCTLS.iter().any(|(known, minor)| *known == name && self.standard.since(*minor));
        let forbidden: Vec<&str> = names.filter(|name| !is_allowed(name)).collect();
        if forbidden.is_empty() {
            return None;
        }

        violation("forbidden sysctls", forbidden.join(", "))
    }

    fn host_process(&self) -> Option<Violation> {
        let who = self.setters(|context| context["windowsOptions"]["hostProcess"] == true)?;
        violation("hostProcess", format!("{who} must not set securityContext.windowsOptions.hostProcess=true"))
    }

    fn privilege_escalation(&self) -> Option<Violation> {
        let who = self.containers_with(|container| context(container)["allowPrivilegeEscalation"] != false)?;
        violation(
            "allowPrivilegeEscalation != false",
            format!("{who} must set securityContext.allowPrivilegeEscalation=false"),
        )
    }

    fn run_as_non_root(&self) -> Option<Violation> {
        let detail = match self.setters(|context| context["runAsNonRoot"] == false) {
            Some(who) => format!("{who} must not set securityContext.runAsNonRoot=false"),
            None => format!("pod or {} must set securityContext.runAsNonRoot=true", self.without("runAsNonRoot")?),
        };
        violation("runAsNonRoot != true", detail)
    }

    fn run_as_user(&self) -> Option<Violation> {
        violation(
            "runAsUser=0",
            format!("{} must not set runAsUser=0", self.setters(|context| context["runAsUser"] == 0)?),
        )
    }
}
