//! Checks of the pod fields that become paths, lines of configuration files or kernel settings on the node.
//!
//! The API server validates them too. The node does not rely on that: a pod may have been stored by an older version.

use std::{borrow::Cow, net::IpAddr};

use k8s_openapi::api::core::v1::{Container, Pod, SeccompProfile};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use xebec_api::name_rules;

use crate::pod;

/// `name` as a single path component. Valid Kubernetes names and UIDs are unchanged; in any other text, every byte
/// that could leave the directory is percent-encoded.
pub fn path_component(name: &str) -> Cow<'_, str> {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    if name.is_empty() {
        return Cow::Borrowed("%");
    }

    // Only a leading dot is encoded, which rules out `.` and `..`.
    match name.strip_prefix('.') {
        Some(rest) => Cow::Owned(format!("%2E{}", utf8_percent_encode(rest, ENCODED))),
        None => utf8_percent_encode(name, ENCODED).into(),
    }
}

fn require(holds: bool, field: &str, value: &dyn std::fmt::Debug, rule: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{field}: invalid value {value:?}: {rule}")) }
}

/// A word of `/etc/hosts` or `resolv.conf`.
fn word(field: &str, text: &str) -> Result<(), String> {
    let holds = text.bytes().all(|byte| byte.is_ascii_graphic() && !b"#;".contains(&byte));
    require(holds, field, &text, "must be printable ASCII without spaces, '#' or ';'")
}

fn address(field: &str, text: &str) -> Result<(), String> {
    require(text.parse::<IpAddr>().is_ok(), field, &text, "must be an IP address")
}

fn label(field: &str, text: &str) -> Result<(), String> {
    require(name_rules::dns_label(text).is_empty(), field, &text, "must be a DNS label")
}

/// The runtime truncates IDs to 32 bits, so 4294967296 would be root.
fn id(field: &str, id: Option<i64>) -> Result<(), String> {
    let id = id.unwrap_or(0);
    require((0..=i64::from(i32::MAX)).contains(&id), field, &id, "must be between 0 and 2147483647")
}

fn seccomp(field: &str, profile: Option<&SeccompProfile>) -> Result<(), String> {
    let Some(profile) = profile else { return Ok(()) };
    let is_known = matches!(profile.type_.as_str(), "RuntimeDefault" | "Unconfined" | "Localhost");
    require(is_known, &format!("{field}.type"), &profile.type_, "must be RuntimeDefault, Unconfined or Localhost")?;
    let path = profile.localhost_profile.as_deref().unwrap_or_default();
    let is_relative = !path.starts_with('/') && path.split('/').all(|part| part != "..");
    require(is_relative, &format!("{field}.localhostProfile"), &path, "must be a relative path without '..'")
}

/// Checks the fields that apply to the whole pod.
///
/// # Errors
/// Names the first invalid field and its value.
pub fn pod_fields(pod: &Pod) -> Result<(), String> {
    let spec = pod::spec(pod);
    word("metadata.name", pod::name(pod))?;
    word("metadata.namespace", pod::namespace(pod))?;
    word("spec.hostname", spec.hostname.as_deref().unwrap_or_default())?;
    word("spec.hostnameOverride", spec.hostname_override.as_deref().unwrap_or_default())?;
    word("spec.subdomain", spec.subdomain.as_deref().unwrap_or_default())?;

    for alias in spec.host_aliases.iter().flatten() {
        address("spec.hostAliases.ip", &alias.ip)?;
        alias.hostnames.iter().flatten().try_for_each(|name| word("spec.hostAliases.hostnames", name))?;
    }

    if let Some(dns) = &spec.dns_config {
        dns.nameservers.iter().flatten().try_for_each(|server| address("spec.dnsConfig.nameservers", server))?;
        dns.searches.iter().flatten().try_for_each(|domain| word("spec.dnsConfig.searches", domain))?;
        let options = dns.options.iter().flatten().flat_map(|option| [&option.name, &option.value]);
        options.flatten().try_for_each(|text| word("spec.dnsConfig.options", text))?;
    }

    spec.volumes.iter().flatten().try_for_each(|volume| label("spec.volumes.name", &volume.name))?;

    let Some(context) = &spec.security_context else { return Ok(()) };
    id("spec.securityContext.runAsUser", context.run_as_user)?;
    id("spec.securityContext.runAsGroup", context.run_as_group)?;
    id("spec.securityContext.fsGroup", context.fs_group)?;
    for group in context.supplemental_groups.iter().flatten() {
        id("spec.securityContext.supplementalGroups", Some(*group))?;
    }
    seccomp("spec.securityContext.seccompProfile", context.seccomp_profile.as_ref())
}

/// Checks a regular, init or ephemeral container.
///
/// # Errors
/// Names the first invalid field and its value.
pub fn container_fields(container: &Container) -> Result<(), String> {
    label("container name", &container.name)?;
    let context = container.security_context.clone().unwrap_or_default();
    id("securityContext.runAsUser", context.run_as_user)?;
    id("securityContext.runAsGroup", context.run_as_group)?;
    seccomp("securityContext.seccompProfile", context.seccomp_profile.as_ref())?;
    container.volume_mounts.iter().flatten().try_for_each(|mount| {
        let mode = mount.mount_propagation.as_deref().unwrap_or_default();
        let holds = mode != "Bidirectional" || context.privileged == Some(true);
        require(holds, "volumeMounts.mountPropagation", &mode, "requires a privileged container")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_name_never_leaves_its_directory() {
        for (name, component) in
            [("web-0.a", "web-0.a"), ("../../x", "%2E.%2F..%2Fx"), ("..", "%2E."), ("/etc", "%2Fetc"), ("", "%")]
        {
            assert_eq!(path_component(name), component);
        }
    }

    #[test]
    fn the_error_names_the_field() {
        let check = |mut spec: Value| {
            spec["containers"] = json!([]);
            pod_fields(&serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap())
        };
        assert_eq!(check(json!({"hostAliases": [{"ip": "::1", "hostnames": ["a.b"]}], "hostname": "h"})), Ok(()));
        for (spec, field) in [
            (json!({"hostAliases": [{"ip": "192.0.2.1", "hostnames": ["a\nb"]}]}), "spec.hostAliases.hostnames"),
            (json!({"hostAliases": [{"ip": "192.0.2.1 x"}]}), "spec.hostAliases.ip"),
            (json!({"hostname": "a\nb"}), "spec.hostname"),
            (json!({"dnsConfig": {"searches": ["a\nnameserver 192.0.2.1"]}}), "spec.dnsConfig.searches"),
            (json!({"dnsConfig": {"options": [{"name": "ndots", "value": "1\nx"}]}}), "spec.dnsConfig.options"),
            (json!({"volumes": [{"name": "../v"}]}), "spec.volumes.name"),
            (json!({"securityContext": {"runAsUser": 4_294_967_296_i64}}), "spec.securityContext.runAsUser"),
            (
                json!({"securityContext": {"seccompProfile": {"type": "runtimedefault"}}}),
                "spec.securityContext.seccomp",
            ),
        ] {
            assert!(check(spec).unwrap_err().starts_with(field), "{field}");
        }
        let escaping = Container { name: "../../../x".into(), ..Container::default() };
        assert!(container_fields(&escaping).unwrap_err().starts_with("container name"));
    }
}
