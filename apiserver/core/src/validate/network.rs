//! Services, Endpoints and EndpointSlices.

use std::collections::HashSet;
use std::net::IpAddr;

use serde_json::json;
use xebec_api::name_rules;

use super::cursor::{Cursor, list, text};
use super::formats;
use crate::service::wants_health_check;

checks!(service, service_update, service_status, load_balancer_hostname, endpoint_subset, endpoint_slice);

const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";

/// A Service, its ClusterIP and node ports allocated or not.
fn service(service: &Cursor<'_>) {
    let spec = service.at("spec");
    let kind = spec.text("type");
    if kind == "ExternalName" {
        let fields = ["clusterIPs", "ipFamilies", "ipFamilyPolicy"].into_iter().filter_map(|name| spec.get(name));
        for field in fields {
            field.forbidden("may not be set for ExternalName services");
        }
        match spec.text("externalName").strip_suffix('.').unwrap_or(spec.text("externalName")) {
            "" => spec.at("externalName").required(""),
            name => spec.at("externalName").problems_of(name, name_rules::dns_subdomain),
        }
    } else {
        cluster_ips(&spec);
    }

    ports(&spec);
    source_ranges(service);

    for field in ["allocateLoadBalancerNodePorts", "loadBalancerClass"].into_iter().filter_map(|name| spec.get(name)) {
        if kind != "LoadBalancer" {
            field.forbidden(LOAD_BALANCER_ONLY);
        } else if field.value.is_string() {
            formats::qualified_name(&field);
        }
    }

    if let Some(policy) = spec.get("externalTrafficPolicy") {
        if crate::service::is_externally_accessible(service.value) {
            policy.one_of(&["Cluster", "Local"]);
        } else {
            policy.invalid("may only be set for externally-accessible services");
        }
    }
    if let Some(port) = spec.get("healthCheckNodePort")
        && !wants_health_check(service.value)
    {
        port.invalid("may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'");
    }
}

fn cluster_ips(spec: &Cursor<'_>) {
    let kind = spec.text("type");
    let primary = spec.text("clusterIP");
    let all = spec.texts("clusterIPs");
    let addresses = spec.at("clusterIPs");
    if spec.list("ports").is_empty() && primary != "None" {
        spec.at("ports").required("");
    }

    match all.first() {
        Some(_) if primary.is_empty() => addresses.invalid("must be empty when `clusterIP` is not specified"),
        Some(first) if *first != primary => addresses.invalid("first value must match `clusterIP`"),
        _ => {}
    }

    for (index, address) in addresses.items().enumerate() {
        let family = spec.list("ipFamilies").get(index).and_then(|family| family.as_str()).unwrap_or("");
        match address.str().parse::<IpAddr>() {
            _ if index == 0 && address.str() == "None" => {
                if matches!(kind, "NodePort" | "LoadBalancer") {
                    address.invalid(format!("may not be set to 'None' for {kind} services"));
                }
            }
            _ if !address.passes(formats::ip) => {}
            Ok(ip) if family == if ip.is_ipv4() { "IPv6" } else { "IPv4" } => {
                address.invalid(format!("expected an {family} value as indicated by `ipFamilies[{index}]`"));
            }
            _ => {}
        }
    }

    if primary == "None" && all.len() > 1 {
        addresses.invalid("'None' must be the first and only value");
    } else if !formats::is_one_per_family(&all) {
        addresses.invalid("may specify no more than one IP for each IP family");
    }
}

fn ports(spec: &Cursor<'_>) {
    let mut numbers = HashSet::new();
    let mut node_ports = HashSet::new();
    for port in spec.each("ports") {
        if spec.list("ports").len() > 1 {
            port.at("name").require(|_| {});
        }

        let protocol = port.text("protocol");
        let number = port.number("port");
        if !numbers.insert((protocol, number)) {
            port.duplicate(json!({"port": number, "protocol": protocol}));
        }

        let Some(node_port) = port.get("nodePort") else { continue };
        if spec.text("type") == "ClusterIP" {
            node_port.forbidden("may not be used when `type` is 'ClusterIP'");
        }
        if !node_ports.insert((protocol, node_port.int())) {
            node_port.duplicate(node_port.int());
        }
    }
}

/// A range that a node could not parse must not get that far: it would restrict nothing.
fn source_ranges(service: &Cursor<'_>) {
    let field = service.aliased("spec.loadBalancerSourceRanges", "spec.LoadBalancerSourceRanges");
    let annotation = service.at("metadata.annotations").key(SOURCE_RANGES_ANNOTATION);
    let Some(given) = [&field, &annotation].into_iter().find(|given| !given.value.is_null()) else { return };
    if service.text("spec.type") != "LoadBalancer" {
        given.forbidden(LOAD_BALANCER_ONLY);
    }

    for range in given.items() {
        formats::cidr_in(&range, range.str().trim());
    }
    if !given.str().trim().is_empty() {
        for range in given.str().split(',') {
            formats::cidr_in(given, range.trim());
        }
    }
}

fn service_update(service: &Cursor<'_>) {
    let types = [service.text("spec.type"), text(service.old, "spec.type")];
    if types == ["LoadBalancer"; 2] && service.changed("spec.loadBalancerClass") {
        service.at("spec.loadBalancerClass").invalid("may not change once set");
    }

    let checked = wants_health_check(service.value) && wants_health_check(service.old);
    if checked && service.changed("spec.healthCheckNodePort") {
        service.at("spec.healthCheckNodePort").forbidden("field is immutable");
    }

    let addresses = service.at("spec.clusterIPs");
    if types.contains(&"ExternalName") {
        return;
    }
    for (index, before) in list(service.old, "spec.clusterIPs").iter().enumerate() {
        // Going back to a single stack releases the secondary address.
        let is_released = index > 0 && addresses.value[index].is_null();
        if !is_released && addresses.value[index] != *before {
            addresses.index(index).invalid_as(addresses.value.clone(), "may not change once set");
        }
    }
}

fn service_status(service: &Cursor<'_>) {
    let Some(ingresses) = service.get("status.loadBalancer.ingress") else { return };
    if service.text("spec.type") != "LoadBalancer" {
        return ingresses.forbidden("may only be used when `spec.type` is 'LoadBalancer'");
    }

    for ingress in ingresses.items() {
        if let Some(ip) = &ingress.get("ip") {
            formats::ip(ip);
        }
        if let Some(hostname) = &ingress.get("hostname") {
            load_balancer_hostname(hostname);
        }
        match ingress.get("ipMode") {
            Some(mode) if ingress.has("ip") => mode.one_of(&["Proxy", "VIP"]),
            Some(mode) => mode.forbidden("may not be specified when `ip` is not set"),
            None => {}
        }
    }
}

fn load_balancer_hostname(name: &Cursor<'_>) {
    formats::dns_subdomain(name);
    if name.str().parse::<IpAddr>().is_ok() {
        name.invalid("must be a DNS name, not an IP address");
    }
}

fn endpoint_subset(subset: &Cursor<'_>) {
    if !subset.has("addresses") && !subset.has("notReadyAddresses") {
        subset.required("must specify `addresses` or `notReadyAddresses`");
    }
    if subset.list("ports").len() > 1 {
        for port in subset.each("ports") {
            port.at("name").require(|_| {});
        }
    }
}

fn endpoint_slice(slice: &Cursor<'_>) {
    let kind = slice.text("addressType");
    for endpoint in slice.each("endpoints") {
        for address in endpoint.each("addresses") {
            match (kind, address.str().parse::<IpAddr>()) {
                ("IPv4" | "IPv6", Ok(ip)) if ip.is_ipv4() != (kind == "IPv4") => {
                    endpoint.at("addresses").invalid_as(address.str(), format!("must be an {kind} address"));
                }
                ("IPv4" | "IPv6", _) => formats::endpoint_ip(&address),
                ("FQDN", _) => address.problems_of(address.str().trim_end_matches('.'), name_rules::dns_subdomain),
                _ => {}
            }
        }
    }

    let mut names = HashSet::new();
    for port in slice.each("ports").filter(|port| !names.insert(port.text("name"))) {
        port.at("name").duplicate(port.text("name"));
    }
}
