//! Ingresses and their classes, NetworkPolicies and ServiceCIDRs (kubernetes `pkg/apis/networking/validation`).

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use xebec_api::name_rules;

use super::cursor::{Cursor, list};
use super::formats;

checks!(
    ingress,
    ingress_backend,
    ingress_host,
    wildcard_host,
    ingress_path,
    class_parameters,
    policy_types,
    end_port,
    policy_peer,
    ip_block,
    service_cidrs,
    service_cidr_update,
);

/// Names of IPAddresses: the address in its canonical form.
pub(crate) fn ip_address_name(name: &str) -> Vec<String> {
    match name.parse::<IpAddr>() {
        Err(_) => vec![formats::NOT_AN_IP.to_owned()],
        Ok(ip) if ip.to_string() != name => vec![format!("must be in canonical form ({:?})", ip.to_string())],
        Ok(_) => Vec::new(),
    }
}

fn ingress(spec: &Cursor<'_>) {
    if !spec.has("rules") && !spec.has("defaultBackend") {
        spec.invalid_as(Value::Null, "either `defaultBackend` or `rules` must be specified");
    }
}

fn ingress_host(host: &Cursor<'_>) {
    if host.str().parse::<IpAddr>().is_ok() {
        host.invalid("must be a DNS name, not an IP address");
    }
    wildcard_host(host);
}

fn wildcard_host(host: &Cursor<'_>) {
    if !host.str().contains('*') {
        formats::dns_subdomain(host);
    } else if !host.str().strip_prefix("*.").is_some_and(|rest| name_rules::dns_subdomain(rest).is_empty()) {
        host.invalid(
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist \
             of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. \
             '*.example.com', regex used for validation is \
             '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
        );
    }
}

fn ingress_path(rule: &Cursor<'_>) {
    let Some(kind) = rule.get("pathType") else { return rule.at("pathType").required("pathType must be specified") };
    kind.one_of(&["Exact", "ImplementationSpecific", "Prefix"]);

    let path = rule.at("path").or_empty();
    let is_literal = matches!(kind.str(), "Exact" | "Prefix");
    let is_checked = is_literal || (kind.str() == "ImplementationSpecific" && !path.str().is_empty());
    if is_checked && !path.str().starts_with('/') {
        path.invalid("must be an absolute path");
    }

    for part in ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| is_literal && path.str().contains(part)) {
        path.invalid(format!("must not contain '{part}'"));
    }
    for end in ["/..", "/."].into_iter().filter(|end| is_literal && path.str().ends_with(end)) {
        path.invalid(format!("cannot end with '{end}'"));
    }

    ingress_backend(&rule.at("backend"));
}

fn ingress_backend(backend: &Cursor<'_>) {
    match (backend.get("resource"), backend.get("service")) {
        (Some(_), Some(_)) => backend.invalid_as("", "cannot set both resource and service backends"),
        (None, None) => backend.invalid_as("", "resource or service backend is required"),
        (Some(resource), None) => {
            if let Some(group) = &resource.get("apiGroup") {
                formats::dns_subdomain(group);
            }
            for field in ["kind", "name"] {
                resource.at(field).require(formats::path_segment);
            }
        }
        (None, Some(service)) => {
            service.validate_as("networking.v1.IngressServiceBackend");
            match (service.get("port.name"), service.get("port.number")) {
                (Some(_), Some(_)) => backend.invalid_as("", "cannot set both port name & port number"),
                (Some(name), None) => formats::port_name(&name),
                (None, Some(number)) => formats::port(&number),
                (None, None) => backend.required("port name or number is required"),
            }
        }
    }
}

fn class_parameters(parameters: &Cursor<'_>) {
    match (parameters.text("scope"), parameters.get("namespace")) {
        ("Namespace", None) => parameters.at("namespace").required("`parameters.scope` is set to 'Namespace'"),
        ("Namespace", Some(namespace)) => formats::dns_label(&namespace),
        ("Cluster", Some(namespace)) => namespace.forbidden("`parameters.scope` is set to 'Cluster'"),
        _ => {}
    }
}

fn policy_types(spec: &Cursor<'_>) {
    if spec.list("policyTypes").len() > 2 {
        spec.at("policyTypes").invalid("may not specify more than two policyTypes");
    }
}

fn end_port(port: &Cursor<'_>) {
    let Some(end) = port.get("endPort") else { return };
    match port.number("port") {
        None if port.has("port") => end.invalid("may not be specified when `port` is non-numeric"),
        None => end.invalid("may not be specified when `port` is not specified"),
        Some(start) => {
            if end.int() < start {
                let shown = if end.is_since(37) { end.int() } else { start };
                end.invalid_as(shown, "must be greater than or equal to `port`");
            }
            formats::port(&end);
        }
    }
}

fn policy_peer(peer: &Cursor<'_>) {
    match (peer.has("ipBlock"), peer.has("podSelector") || peer.has("namespaceSelector")) {
        (false, false) => peer.required("must specify a peer"),
        (true, true) => peer.forbidden("may not specify both ipBlock and another peer"),
        _ => {}
    }
}

fn ip_block(block: &Cursor<'_>) {
    let Ok(range) = block.text("cidr").parse::<IpNet>() else { return };
    for exception in block.each("except") {
        match exception.str().parse::<IpNet>() {
            _ if !exception.passes(formats::cidr) => {}
            Ok(inner) if range.contains(&inner) && inner.prefix_len() > range.prefix_len() => {}
            _ => exception.invalid("must be a strict subset of `cidr`"),
        }
    }
}

fn service_cidrs(spec: &Cursor<'_>) {
    let ranges = spec.texts("cidrs");
    if ranges.len() > 2 {
        spec.at("cidrs").invalid("may only hold up to 2 values");
    } else if !formats::is_one_per_family(&ranges) {
        let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        spec.at("cidrs").invalid(why);
    }
    for range in spec.each("cidrs").filter(|range| range.str().parse::<IpNet>().is_ok_and(|net| net != net.trunc())) {
        range.invalid(formats::HOST_BITS);
    }
}

/// The second IP family may be added.
fn service_cidr_update(range: &Cursor<'_>) {
    let now = range.list("spec.cidrs");
    let before = list(range.old, "spec.cidrs");
    if now.len() < before.len() {
        return range.immutable("spec.cidrs", "spec.cidrs");
    }

    for (cidr, _) in range.each("spec.cidrs").zip(before).filter(|(cidr, before)| cidr.value != *before) {
        cidr.invalid("field is immutable");
    }
}
