//! Pods and pod templates (kubernetes `pkg/apis/core/validation`, `ValidatePodSpec`).

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use xebec_api::{meta, name_rules};

use super::container::{self, PodContext, Role};
use super::cursor::{Cursor, text};
use super::{formats, resources, security};

checks!(
    pod,
    pod_create,
    pod_template,
    pod_spec,
    pod_os,
    pod_resource_claim,
    preemption_policy,
    dns_config,
    dns_search,
    dns_option
);

pub(super) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
pub(super) const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
/// Limits of `resolv.conf`.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCHES_BYTES_MAX: usize = 2048;
/// Longest hostname that the kernel takes, in bytes.
const HOSTNAME_BYTES_MAX: usize = 64;

/// What holds for a Pod, but not for a template, which admission still completes.
fn pod(pod: &Cursor<'_>) {
    let spec = pod.at("spec");
    annotations(pod, &pod.at("metadata.annotations"));

    for container in CONTAINER_LISTS.into_iter().flat_map(|list| spec.each(list)) {
        if container.text("image").trim() != container.text("image") {
            container.at("image").invalid("must not have leading or trailing whitespace");
        }
    }

    for volume in spec.each("volumes") {
        if volume.has("image") {
            volume.at("image.reference").require(|_| {});
        }

        if spec.text("serviceAccountName").is_empty() {
            for token in volume.each("projected.sources").filter_map(|source| source.get("serviceAccountToken")) {
                token.forbidden("must not be specified when serviceAccountName is not set");
            }
        }

        if volume.has("ephemeral") && !meta::name(pod.value).is_empty() {
            // The volume's claim is named after the pod and the volume.
            let claim = format!("{}-{}", meta::name(pod.value), volume.text("name"));
            for problem in name_rules::dns_subdomain(&claim) {
                volume.at("name").or_empty().invalid(format!("PVC name {claim:?}: {problem}"));
            }
        }
    }

    if !spec.is_true("hostNetwork") {
        return;
    }
    for container in spec.each("containers") {
        for port in
            container.each("ports").filter(|port| !port.has("hostPort") && port.number("containerPort") != Some(0))
        {
            port.at("hostPort").or_zero().invalid("must match `containerPort` when `hostNetwork` is true");
        }
    }
}

fn pod_create(pod: &Cursor<'_>) {
    security::annotations_match_fields(pod);
    if pod.has("spec.ephemeralContainers") {
        pod.at("spec.ephemeralContainers").forbidden("cannot be set on create");
    }
    if pod.has("spec.nodeName") && pod.has("spec.schedulingGates") {
        pod.at("spec.nodeName").forbidden("cannot be set until all schedulingGates have been cleared");
    }
}

fn pod_template(template: &Cursor<'_>) {
    formats::labels(&template.aliased("metadata.labels", "labels"));
    formats::annotations(&template.aliased("metadata.annotations", "annotations"));
    annotations(template, &template.aliased("metadata.annotations", "annotations"));
    security::annotations_match_fields(template);
    if template.has("spec.ephemeralContainers") {
        template.at("spec.ephemeralContainers").forbidden("ephemeral containers not allowed in pod template");
    }

    if template.is_since(37) {
        for image in template.each("spec.volumes").filter_map(|volume| volume.get("image")) {
            image.at("reference").require(|_| {});
        }
    }
}

pub(super) fn annotations(pod: &Cursor<'_>, annotations: &Cursor<'_>) {
    for (key, value) in annotations.entries() {
        match key {
            MIRROR_ANNOTATION if !pod.has("spec.nodeName") => {
                value.invalid("must set spec.nodeName if mirror pod annotation is set");
            }
            "controller.kubernetes.io/pod-deletion-cost"
                if !value.str().parse::<i32>().is_ok_and(|cost| cost.to_string() == value.str()) =>
            {
                value.invalid("must be a 32bit integer");
            }
            _ => {}
        }
    }

    security::profile_annotations(&pod.value["spec"], annotations);
}

fn pod_spec(spec: &Cursor<'_>) {
    let claims = spec.list("resourceClaims").iter().map(|claim| text(claim, "name"));
    let claims = claims.filter(|name| !name.is_empty()).collect();
    let context = PodContext { spec: spec.value, volumes: volumes(spec), claims };
    if spec.list("containers").is_empty() {
        spec.at("containers").required("");
    }

    let mut names = HashSet::new();
    for (list, role) in
        [("containers", Role::Main), ("initContainers", Role::Init), ("ephemeralContainers", Role::Ephemeral)]
    {
        let targets = if role == Role::Ephemeral { names.clone() } else { HashSet::new() };
        for container in spec.each(list) {
            container::validate(&container, role, &context);
            let name = container.text("name");
            let target = container.text("targetContainerName");
            if !names.insert(name) && !name.is_empty() {
                container.at("name").duplicate(name);
            }
            if !target.is_empty() && !targets.contains(target) {
                container.at("targetContainerName").not_found("");
            }
        }
    }

    host_ports(spec);
    resources::pod_level(spec, &context.claims);
    if let Some(overhead) = spec.get("overhead") {
        resources::overhead(&overhead, &overhead.path);
    }

    dns_policy(spec);
    hostname_override(spec);
    security::namespaces(spec);
    security::operating_system(spec);
    super::scheduling::unique_constraints(spec);
}

/// Returns the valid volumes by name.
fn volumes<'a>(spec: &Cursor<'a>) -> HashMap<&'a str, &'a Value> {
    let mut valid = HashMap::new();
    for volume in spec.each("volumes") {
        let name = volume.text("name");
        let is_duplicate = valid.contains_key(name);
        if is_duplicate {
            volume.at("name").duplicate(name);
        }
        if volume.passes(|volume| volume.validate_as("core.v1.Volume")) && !is_duplicate {
            valid.insert(name, volume.value);
        }
    }
    valid
}

/// Containers run together and share the node's ports; init containers run one at a time.
fn host_ports(spec: &Cursor<'_>) {
    let mut taken = HashSet::new();
    for (list, container) in
        ["containers", "initContainers"].into_iter().flat_map(|l| spec.each(l).map(move |c| (l, c)))
    {
        if list == "initContainers" {
            taken.clear();
        }

        for port in container.each("ports") {
            let Some(number) = port.number("hostPort") else { continue };
            let binding = format!("{}/{}/{number}", port.text("protocol"), port.text("hostIP"));
            if !taken.insert(binding.clone()) {
                port.at("hostPort").duplicate(binding);
            }
            if list == "containers" && spec.is_true("hostNetwork") && port.number("containerPort") != Some(number) {
                port.at("hostPort").invalid("must match `containerPort` when `hostNetwork` is true");
            }
        }
    }
}

fn dns_policy(spec: &Cursor<'_>) {
    if spec.text("dnsPolicy") != "None" {
        return;
    }
    if !spec.has("dnsConfig") {
        spec.at("dnsConfig").required("must provide `dnsConfig` when `dnsPolicy` is None");
    } else if !spec.has("dnsConfig.nameservers") {
        spec.at("dnsConfig.nameservers").required("must provide at least one DNS nameserver when `dnsPolicy` is None");
    }
}

fn dns_config(config: &Cursor<'_>) {
    if config.list("nameservers").len() > NAMESERVERS_MAX {
        config.at("nameservers").invalid(format!("must not have more than {NAMESERVERS_MAX} nameservers"));
    }
    let searches = config.texts("searches");
    if searches.len() > SEARCHES_MAX {
        config.at("searches").invalid(format!("must not have more than {SEARCHES_MAX} search paths"));
    }
    if searches.join(" ").len() > SEARCHES_BYTES_MAX {
        config.at("searches").invalid(format!(
            "must not have more than {SEARCHES_BYTES_MAX} characters (including spaces) in the search list"
        ));
    }
}

/// A search domain may have underscores, and may be `.` (KEP-4427).
fn dns_search(search: &Cursor<'_>) {
    if search.str() == "." {
        return;
    }

    let domain = search.str().strip_suffix('.').unwrap_or(search.str());
    if domain.len() > name_rules::DNS_SUBDOMAIN_BYTES_MAX {
        search.invalid_as(domain, "must be no more than 253 characters");
    }
    if !domain.split('.').all(|label| security::is_word(label.strip_prefix('_').unwrap_or(label))) {
        search.invalid_as(
            domain,
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and \
             must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is \
             '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')",
        );
    }
}

/// Stricter than upstream: a line break in an option would add a line to `resolv.conf`.
fn dns_option(option: &Cursor<'_>) {
    if option.text("name").is_empty() {
        option.required("must not be empty");
    }
    for field in ["name", "value"].into_iter().filter(|field| option.text(field).contains(char::is_control)) {
        option.at(field).invalid("must not contain control characters");
    }
}

fn hostname_override(spec: &Cursor<'_>) {
    let Some(name) = spec.get("hostnameOverride") else { return };
    for field in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|field| spec.is_true(field)) {
        name.forbidden(format!("may not be specified when {field} is true"));
    }
    if name.str().len() > HOSTNAME_BYTES_MAX {
        name.too_long(HOSTNAME_BYTES_MAX);
    }
}

fn pod_os(os: &Cursor<'_>) {
    if !os.text("name").is_empty() {
        os.with(&os.value["name"], os.path.clone()).one_of(&["linux", "windows"]);
    }
}

fn pod_resource_claim(claim: &Cursor<'_>) {
    match (claim.has("resourceClaimName"), claim.has("resourceClaimTemplateName")) {
        (true, true) => {
            claim.invalid("at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified");
        }
        (false, false) => claim.invalid("must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
        _ => {}
    }
}

fn preemption_policy(policy: &Cursor<'_>) {
    policy.require(|policy| policy.one_of(&["PreemptLowerPriority", "Never"]));
}
