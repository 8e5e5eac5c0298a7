//! Containers: the rules that depend on their role and on their pod.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::Value;
use xebec_api::declared_features::RESTART_ALL_CONTAINERS_ON_CONTAINER_EXITS;
use xebec_api::typed::enums::RestartPolicy;

use super::cursor::{Cursor, lookup, text};
use super::{downward_api, formats, resources, volume};

checks!(env_var, env_name, env_source, key_selector, http_headers, restart_action);

const PROBES: [&str; 3] = ["livenessProbe", "readinessProbe", "startupProbe"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Main,
    Init,
    Ephemeral,
}

/// What the containers of one pod are checked against.
pub(super) struct PodContext<'a> {
    pub spec: &'a Value,
    /// The valid volumes by name.
    pub volumes: HashMap<&'a str, &'a Value>,
    /// Names of the pod's resource claims.
    pub claims: BTreeSet<&'a str>,
}

pub(super) fn validate(container: &Cursor<'_>, role: Role, pod: &PodContext<'_>) {
    container.validate_as("core.v1.Container");
    resources::of_container(&container.at("resources"), &pod.claims);
    env_from(container, pod);
    mounts(container, pod);
    devices(container, pod);
    resize_policy(container, text(pod.spec, "restartPolicy"));

    if container.has("restartPolicyRules") && !container.has("restartPolicy") {
        container.at("restartPolicy").required("must specify restartPolicy when restart rules are used");
    }

    match role {
        Role::Ephemeral => ephemeral(container),
        Role::Init if !is_sidecar(container) => runs_once(container),
        _ => probes_and_hooks(container, pod),
    }
}

/// Whether an init container goes on running beside the others.
pub(super) fn is_sidecar(container: &Cursor<'_>) -> bool {
    RestartPolicy::Always.is(container.text("restartPolicy"))
}

fn runs_once(container: &Cursor<'_>) {
    for field in PROBES.into_iter().chain(["lifecycle"]).filter_map(|name| container.get(name)) {
        field.forbidden("may not be set for init containers without restartPolicy=Always");
    }

    for restart in container.each("resizePolicy").filter_map(|policy| policy.get("restartPolicy")) {
        if restart.str() == "RestartContainer" && restart.is_since(36) {
            restart.invalid("must not be set to 'RestartContainer' for non-sidecar initContainers");
        }
    }
}

fn restart_action(action: &Cursor<'_>) {
    if action.has_feature(RESTART_ALL_CONTAINERS_ON_CONTAINER_EXITS) {
        action.one_of(&["Restart", "RestartAllContainers"]);
    } else {
        action.one_of(&["Restart"]);
    }
}

fn ephemeral(container: &Cursor<'_>) {
    const REFUSAL: &str = "cannot be set for an Ephemeral Container";
    let fields =
        ["ports", "resizePolicy", "restartPolicy", "restartPolicyRules", "lifecycle"].into_iter().chain(PROBES);
    for field in fields.filter_map(|name| container.get(name)) {
        field.forbidden(REFUSAL);
    }
    if container.value["resources"].as_object().is_some_and(|resources| !resources.is_empty()) {
        container.at("resources").forbidden(REFUSAL);
    }

    for mount in container.each("volumeMounts") {
        for field in ["subPath", "subPathExpr"].into_iter().filter_map(|name| mount.get(name)) {
            field.forbidden(REFUSAL);
        }
    }
}

fn probes_and_hooks(container: &Cursor<'_>, pod: &PodContext<'_>) {
    for (name, probe) in PROBES.into_iter().filter_map(|name| Some((name, container.get(name)?))) {
        probe.validate_as("core.v1.Probe");
        if name == "readinessProbe" {
            if let Some(grace) = probe.get("terminationGracePeriodSeconds") {
                grace.invalid("must not be set for readinessProbes");
            }
        } else if probe.number("successThreshold").is_some_and(|threshold| threshold != 1) {
            probe.at("successThreshold").invalid("must be 1");
        }
    }

    let Some(lifecycle) = container.get("lifecycle") else { return };
    lifecycle.validate_as("core.v1.Lifecycle");

    let grace = pod.spec["terminationGracePeriodSeconds"].as_i64().unwrap_or(0);
    for sleep in ["postStart.sleep", "preStop.sleep"].into_iter().filter_map(|path| lifecycle.get(path)) {
        let seconds = sleep.number("seconds").unwrap_or(0);
        if !(0..=grace).contains(&seconds) {
            sleep.invalid_as(
                seconds,
                format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})"),
            );
        }
    }
}

fn http_headers(action: &Cursor<'_>) {
    for name in action.list("httpHeaders").iter().map(|header| text(header, "name")) {
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            action.at("httpHeaders").invalid_as(
                name,
                "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used \
                 for validation is '[-A-Za-z0-9]+')",
            );
        }
    }
}

fn env_name(name: &Cursor<'_>) {
    if !name.str().bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'=') {
        name.invalid(
            "a valid environment variable name must consist only of printable ASCII characters other than '='",
        );
    }
}

fn env_var(variable: &Cursor<'_>) {
    let Some(source) = variable.get("valueFrom") else { return };
    if let Some(reference) = source.get("fieldRef") {
        downward_api::field_ref(&reference, &downward_api::ENV_FIELDS);
    }
    let problem = match source.value.as_object().map_or(0, serde_json::Map::len) {
        0 => "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        _ if variable.has("value") => "may not be specified when `value` is not empty",
        1 => return,
        _ => "may not have more than one field specified at a time",
    };
    source.invalid_as("", problem);
}

fn env_source(source: &Cursor<'_>) {
    source.at("name").require(formats::dns_subdomain);
}

fn key_selector(selector: &Cursor<'_>) {
    formats::dns_subdomain(&selector.at("name"));
}

fn env_from(container: &Cursor<'_>, pod: &PodContext<'_>) {
    for source in container.list("envFrom") {
        let problem = match (source["configMapRef"].is_null(), source["secretRef"].is_null()) {
            (true, true) => "must specify one of: `configMapRef` or `secretRef`",
            (false, false) => "may not have more than one field specified at a time",
            _ => continue,
        };
        container.at("envFrom").invalid_as("", problem);
    }
    for name in container.each("env").filter_map(|variable| variable.get("valueFrom.fileKeyRef.volumeName")) {
        match pod.volumes.get(name.str()) {
            None => name.not_found(""),
            Some(volume) if volume["emptyDir"].is_null() => name.invalid("referenced volume must be of type emptyDir"),
            Some(_) => {}
        }
    }
}

fn mounts(container: &Cursor<'_>, pod: &PodContext<'_>) {
    let Some(mounts) = container.get("volumeMounts") else { return };
    let of_devices = |field| container.list("volumeDevices").iter().map(|d| text(d, field)).collect::<HashSet<_>>();
    let device_names = of_devices("name");
    let device_paths = of_devices("devicePath");

    let mut paths = HashSet::new();
    for mount in mounts.items() {
        let name = mount.at("name").or_empty();
        let path = mount.at("mountPath").or_empty();
        name.require(|_| {});
        if !pod.volumes.contains_key(name.str()) {
            name.not_found("");
        }

        path.require(|_| {});
        if !paths.insert(path.str()) {
            path.invalid("must be unique");
        }

        if device_names.contains(name.str()) {
            name.invalid("must not already exist in volumeDevices");
        }
        if device_paths.contains(path.str()) {
            path.invalid("must not already exist as a path in volumeDevices");
        }
        if mount.has("subPath") && mount.has("subPathExpr") {
            mount.at("subPathExpr").invalid("subPathExpr and subPath are mutually exclusive");
        }

        // Upstream reports these without the mount's index.
        mount_options(&mount.with(mount.value, mounts.path.clone()), container.is_true("securityContext.privileged"));
    }
}

fn mount_options(mount: &Cursor<'_>, is_privileged: bool) {
    for path in ["subPath", "subPathExpr"].into_iter().filter_map(|name| mount.get(name)) {
        volume::relative_path(&path);
    }

    if let Some(propagation) = mount.get("mountPropagation") {
        propagation.one_of(&["Bidirectional", "HostToContainer", "None"]);
        if propagation.str() == "Bidirectional" && !is_privileged {
            propagation.forbidden("Bidirectional mount propagation is available only to privileged containers");
        }
    }

    let Some(recursive) = mount.get("recursiveReadOnly") else { return };
    recursive.one_of(&["Disabled", "Enabled", "IfPossible"]);
    if matches!(recursive.str(), "Enabled" | "IfPossible") {
        if !mount.is_true("readOnly") {
            recursive.forbidden("may only be specified when readOnly is true");
        }
        if !matches!(mount.text("mountPropagation"), "" | "None") {
            recursive.forbidden("may only be specified when mountPropagation is None or not specified");
        }
    }
}

fn devices(container: &Cursor<'_>, pod: &PodContext<'_>) {
    let Some(devices) = container.get("volumeDevices") else { return };
    let of_mounts = |field| container.list("volumeMounts").iter().map(|m| text(m, field)).collect::<HashSet<_>>();
    let mount_names = of_mounts("name");
    let mount_paths = of_mounts("mountPath");

    let mut names = HashSet::new();
    let mut paths = HashSet::new();
    for device in devices.items() {
        let name = device.at("name").or_empty();
        let path = device.at("devicePath").or_empty();
        for (field, seen) in [(&name, &mut names), (&path, &mut paths)] {
            field.require(|_| {});
            if !seen.insert(field.str()) {
                field.invalid("must be unique");
            }
        }

        match pod.volumes.get(name.str()) {
            None => name.not_found(""),
            Some(volume) if ["persistentVolumeClaim", "ephemeral"].iter().all(|f| lookup(volume, f).is_null()) => {
                name.invalid("can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode");
            }
            Some(_) => {}
        }

        if volume::has_backsteps(path.str()) {
            path.invalid("can not contain backsteps ('..')");
        }
        if mount_names.contains(name.str()) {
            name.invalid("must not already exist in volumeMounts");
        }
        if mount_paths.contains(path.str()) {
            path.invalid("must not already exist as a path in volumeMounts");
        }
    }
}

fn resize_policy(container: &Cursor<'_>, pod_restart_policy: &str) {
    let Some(policies) = container.get("resizePolicy") else { return };
    let mut seen = HashSet::new();
    for policy in policies.items() {
        if !seen.insert(policy.text("resourceName")) {
            policy.duplicate(policy.text("resourceName"));
        }

        let field = |name: &str| policy.with(&policy.value[name], policies.path.clone());
        field("resourceName").require(|name| name.one_of(&["cpu", "memory"]));
        field("restartPolicy").require(|restart| restart.one_of(&["NotRequired", "RestartContainer"]));
        if RestartPolicy::Never.is(pod_restart_policy) && policy.text("restartPolicy") != "NotRequired" {
            let whose = if policy.is_since(36) { "pod " } else { "" };
            field("restartPolicy").invalid(format!("must be 'NotRequired' when {whose}`restartPolicy` is 'Never'"));
        }
    }
}
