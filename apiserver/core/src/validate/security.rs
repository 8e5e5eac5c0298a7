//! What a pod asks of its node's kernel: profiles, sysctls and namespaces.

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::name_rules::DNS_SUBDOMAIN_BYTES_MAX;

use super::cursor::{Cursor, list, text};
use super::pod::CONTAINER_LISTS;
use super::volume;

checks!(security_context, seccomp_profile, app_armor_profile, sysctl_name);

pub(super) const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
const POD_SECCOMP_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_ANNOTATION: &str = "container.seccomp.security.alpha.kubernetes.io/";
/// Longest name of an AppArmor profile, in bytes (`PATH_MAX` less the terminator).
const PROFILE_NAME_BYTES_MAX: usize = 4095;

fn security_context(context: &Cursor<'_>) {
    if !context.is_false("allowPrivilegeEscalation") {
        return;
    }
    if context.is_true("privileged") {
        context.invalid("cannot set `allowPrivilegeEscalation` to false and `privileged` to true");
    }
    if context.texts("capabilities.add").contains(&"CAP_SYS_ADMIN") {
        context.invalid("cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN");
    }
}

fn seccomp_profile(profile: &Cursor<'_>) {
    let file = profile.at("localhostProfile");
    match (profile.text("type"), file.value.is_null()) {
        ("Localhost", true) => file.required("must be set when seccomp type is Localhost"),
        ("Localhost", false) => volume::relative_path(&file),
        (_, false) => file.invalid("can only be set when seccomp type is Localhost"),
        (_, true) => {}
    }
}

fn app_armor_profile(profile: &Cursor<'_>) {
    let name = profile.at("localhostProfile");
    match (profile.text("type"), name.str()) {
        ("Localhost", "") => name.required("must be set when AppArmor type is Localhost"),
        ("Localhost", text) if text.trim() != text => name.invalid("must not be padded with whitespace"),
        ("Localhost", text) if text.len() > PROFILE_NAME_BYTES_MAX => name.too_long(PROFILE_NAME_BYTES_MAX),
        ("RuntimeDefault" | "Unconfined", _) if !name.value.is_null() => {
            name.invalid("can only be set when AppArmor type is Localhost");
        }
        _ => {}
    }
}

/// The annotations that named profiles before there were fields for them.
pub(super) fn profile_annotations(spec: &Value, annotations: &Cursor<'_>) {
    let containers = CONTAINER_LISTS.into_iter().flat_map(|name| list(spec, name));
    let names: HashSet<&str> = containers.map(|container| text(container, "name")).collect();

    for (key, value) in annotations.entries() {
        let profile = value.str();
        if let Some(container) = key.strip_prefix(APP_ARMOR_ANNOTATION) {
            if !names.contains(container) {
                value.invalid_as(container, "container not found");
            }
            if !matches!(profile, "" | "runtime/default" | "unconfined") && !profile.starts_with("localhost/") {
                value.invalid(format!("invalid AppArmor profile name: {profile:?}"));
            }
        } else if key == POD_SECCOMP_ANNOTATION || key.starts_with(SECCOMP_ANNOTATION) {
            let path = annotations.path.child(key);
            match profile.strip_prefix("localhost/") {
                Some(file) => volume::relative_path(&value.with(&file.into(), path)),
                None if matches!(profile, "runtime/default" | "docker/default" | "unconfined") => {}
                None => value.with(value.value, path).invalid("must be a valid seccomp profile"),
            }
        }
    }
}

/// In a new pod or a template, a profile's annotation may not contradict its field: nodes follow only the field.
pub(super) fn annotations_match_fields(pod: &Cursor<'_>) {
    let annotations = &pod.value["metadata"]["annotations"];
    if annotations.is_null() {
        return;
    }

    let spec = pod.at("spec");
    profile_matches("seccomp", &annotations[POD_SECCOMP_ANNOTATION], &spec.at("securityContext.seccompProfile"));
    for container in CONTAINER_LISTS.into_iter().flat_map(|name| spec.each(name)) {
        let annotation = |prefix: &str| &annotations[format!("{prefix}{}", container.text("name"))];
        profile_matches("seccomp", annotation(SECCOMP_ANNOTATION), &container.at("securityContext.seccompProfile"));
        profile_matches("apparmor", annotation(APP_ARMOR_ANNOTATION), &container.at("securityContext.appArmorProfile"));
    }
}

fn profile_matches(module: &str, annotation: &Value, field: &Cursor<'_>) {
    let Some(annotation) = annotation.as_str() else { return };
    let file = annotation.strip_prefix("localhost/");
    let has_same_type = match field.text("type") {
        "Unconfined" => annotation == "unconfined",
        "RuntimeDefault" => matches!(annotation, "runtime/default" | "docker/default"),
        "Localhost" => file.is_some(),
        _ => return,
    };

    if !has_same_type {
        field.at("type").forbidden(format!("{module} type in annotation and field must match"));
    } else if file.is_some_and(|file| file != field.text("localhostProfile")) {
        field.at("localhostProfile").forbidden(format!("{module} profile in annotation and field must match"));
    }
}

/// `[a-z0-9]([-_a-z0-9]*[a-z0-9])?`
pub(super) fn is_word(word: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    word.starts_with(is_edge) && word.ends_with(is_edge) && word.chars().all(|c| is_edge(c) || c == '-' || c == '_')
}

/// A sysctl's name becomes a path below `/proc/sys`.
fn sysctl_name(name: &Cursor<'_>) {
    if name.str().len() > DNS_SUBDOMAIN_BYTES_MAX || !name.str().split(['.', '/']).all(is_word) {
        name.invalid(
            "must have at most 253 characters and match regex \
             ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$",
        );
    }
}

/// Settings that contradict the namespaces which the pod shares with its node, or does not.
pub(super) fn namespaces(spec: &Cursor<'_>) {
    const IPC_SYSCTLS: [&str; 4] = ["kernel.sem", "kernel.shm", "kernel.msg", "fs.mqueue."];
    if spec.is_true("hostPID") && spec.is_true("shareProcessNamespace") {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        spec.aliased("shareProcessNamespace", "securityContext.shareProcessNamespace").invalid(why);
    }

    for sysctl in spec.each("securityContext.sysctls") {
        let name = sysctl.text("name").replace('/', ".");
        if spec.is_true("hostNetwork") && name.starts_with("net.") {
            sysctl.at("name").invalid("may not be specified when 'hostNetwork' is true");
        } else if spec.is_true("hostIPC") && IPC_SYSCTLS.iter().any(|prefix| name.starts_with(prefix)) {
            sysctl.at("name").invalid("may not be specified when 'hostIPC' is true");
        }
    }

    let has_own_users = spec.is_false("hostUsers");
    for (field, alias) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if has_own_users && spec.is_true(field) {
            spec.aliased(field, alias).forbidden("when `hostUsers` is false");
        }
    }
    for container in CONTAINER_LISTS.into_iter().flat_map(|name| spec.each(name)) {
        if !has_own_users && container.text("securityContext.procMount") == "Unmasked" {
            container.at("securityContext.procMount").invalid("`hostUsers` must be false to use `Unmasked`");
        }
        if has_own_users && container.has("volumeDevices") {
            container.at("volumeDevices").forbidden("when `hostUsers` is false");
        }
    }
}

/// Fields that the pod's declared operating system does not have.
pub(super) fn operating_system(spec: &Cursor<'_>) {
    const LINUX_ONLY: [&str; 16] = [
        "appArmorProfile",
        "seLinuxOptions",
        "seccompProfile",
        "fsGroup",
        "fsGroupChangePolicy",
        "sysctls",
        "runAsUser",
        "runAsGroup",
        "supplementalGroups",
        "supplementalGroupsPolicy",
        "seLinuxChangePolicy",
        "capabilities",
        "readOnlyRootFilesystem",
        "privileged",
        "allowPrivilegeEscalation",
        "procMount",
    ];

    let (foreign, why): (&[&str], _) = match spec.text("os.name") {
        "linux" => (&["windowsOptions"], "windows options cannot be set for a linux pod"),
        "windows" => (&LINUX_ONLY, "cannot be set for a windows pod"),
        _ => return,
    };

    let holders = CONTAINER_LISTS.into_iter().flat_map(|name| spec.each(name)).chain([spec.clone()]);
    for context in holders.filter_map(|holder| holder.get("securityContext")) {
        for field in foreign.iter().filter_map(|name| context.get(name)) {
            field.forbidden(why);
        }
    }

    if spec.text("os.name") == "windows" {
        let fields = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
        for field in fields.into_iter().filter_map(|name| spec.get(name)) {
            field.forbidden(why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_must_name_the_profile_of_its_field() {
        use serde_json::json;
        let local = json!({"type": "Localhost", "localhostProfile": "a"});
        for (annotation, profile, errors) in [
            ("unconfined", json!({"type": "RuntimeDefault"}), 3),
            ("runtime/default", json!({"type": "RuntimeDefault"}), 0),
            ("localhost/a", local.clone(), 0),
            ("localhost/b", local, 3),
            ("unconfined", Value::Null, 0),
        ] {
            let keys = [
                POD_SECCOMP_ANNOTATION.to_owned(),
                format!("{SECCOMP_ANNOTATION}c"),
                format!("{APP_ARMOR_ANNOTATION}c"),
            ];
            let context = json!({"seccompProfile": profile, "appArmorProfile": profile});
            let pod = json!({"metadata": {"annotations": Value::from_iter(keys.map(|key| (key, annotation)))},
            "spec": {"securityContext": context, "initContainers": [{"name": "c", "securityContext": context}]}});
            let report = super::super::cursor::Report::default();
            annotations_match_fields(&Cursor::new(&pod, Default::default(), &Value::Null, &report));
            assert_eq!(report.into_errors().len(), errors, "{annotation}");
        }
    }
}
