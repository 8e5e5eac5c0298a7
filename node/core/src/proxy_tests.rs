use super::*;
use crate::udp_flows::Frontends;
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};

fn options() -> Options {
    Options {
        node_name: "n1".into(),
        cluster_cidr: Some("10.244.0.0/16".parse().unwrap()),
        served_here: vec![Ipv4Addr::new(10, 96, 0, 10)],
    }
}

fn service(name: &str, mut spec: serde_json::Value) -> Service {
    if spec.get("ports").is_none() {
        spec["ports"] = json!([{"name": "p", "port": 80, "protocol": "TCP", "nodePort": 30080}]);
    }
    serde_json::from_value(json!({"metadata": {"namespace": "ns", "name": name}, "spec": spec})).unwrap()
}

/// Endpoints are `(address, node, conditions)`.
fn slice(service: &str, endpoints: &[(&str, &str, serde_json::Value)]) -> EndpointSlice {
    let endpoints: Vec<_> = endpoints
        .iter()
        .map(|(address, node, conditions)| json!({"addresses": [address], "nodeName": node, "conditions": conditions}))
        .collect();
    serde_json::from_value(json!({
        "metadata": {"namespace": "ns", "name": service, "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"name": "p", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints,
    }))
    .unwrap()
}

fn text(services: &[Service], slices: &[EndpointSlice]) -> String {
    let options = options();
    options.render(&options.service_ports(None, services, slices), &[]).transaction(None)
}

/// Every feature at once, so that one check of the syntax covers all.
fn everything() -> (Vec<Service>, Vec<EndpointSlice>) {
    let ready = json!({"ready": true});
    let services = vec![
        service("plain", json!({"clusterIP": "10.96.1.1"})),
        service(
            "sticky",
            json!({"clusterIP": "10.96.1.2", "sessionAffinity": "ClientIP", "ports": [{"name": "p", "port": 80, "protocol": "TCP", "nodePort": 30082}]}),
        ),
        service(
            "local",
            json!({
                "clusterIP": "10.96.1.3", "internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local",
                "externalIPs": ["192.0.2.3"], "ports": [{"name": "p", "port": 80, "nodePort": 30083}],
            }),
        ),
        service("empty", json!({"clusterIP": "10.96.1.4", "ports": [{"name": "p", "port": 80, "nodePort": 30084}]})),
        service("wide", json!({"clusterIP": "10.96.1.6", "ports": [{"name": "p", "port": 80}]})),
        service("headless", json!({"clusterIP": "None"})),
        service("dns", json!({"clusterIP": "10.96.0.10", "ports": [{"name": "p", "port": 53, "protocol": "UDP"}]})),
    ];
    let mut balanced = service(
        "balanced",
        json!({
            "clusterIP": "10.96.1.5", "type": "LoadBalancer", "loadBalancerSourceRanges": ["198.51.100.0/24"],
            "ports": [{"name": "p", "port": 80, "nodePort": 30085}],
        }),
    );
    balanced.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.5"}]}})).unwrap();
    let slices = ["plain", "sticky", "local", "balanced"]
        .map(|name| slice(name, &[("10.244.1.2", "n1", ready.clone()), ("10.244.2.3", "n2", ready.clone())]));
    (services.into_iter().chain([balanced]).collect(), slices.into_iter().chain([slice_of("wide", 100)]).collect())
}

fn slice_of(service: &str, endpoints: u8) -> EndpointSlice {
    let addresses: Vec<_> = (0..endpoints).map(|number| format!("10.244.1.{number}")).collect();
    slice(service, &addresses.iter().map(|address| (address.as_str(), "n1", json!({}))).collect::<Vec<_>>())
}

#[test]
fn the_same_world_gives_the_same_text_in_any_order() {
    let (mut services, mut slices) = everything();
    let first = text(&services, &slices);
    services.reverse();
    slices.reverse();
    assert_eq!(text(&services, &slices), first);
}

#[test]
fn endpoints_are_chosen_by_readiness_then_by_draining() {
    let options = options();
    let services = [service("s", json!({"clusterIP": "10.96.1.1"}))];
    let draining = json!({"ready": false, "serving": true, "terminating": true});
    let dead = json!({"ready": false, "serving": false, "terminating": true});
    let addresses = |slice: EndpointSlice| -> Vec<String> {
        let ports = options.service_ports(None, &services, [&slice]);
        ports[0].cluster.iter().map(|endpoint| endpoint.address.to_string()).collect()
    };
    let all = [
        ("10.244.0.1", "n1", json!({"ready": true})),
        ("10.244.0.2", "n1", draining.clone()),
        ("10.244.0.3", "n1", dead.clone()),
        ("10.244.0.4", "n2", json!({})),
    ];
    assert_eq!(addresses(slice("s", &all)), ["10.244.0.1", "10.244.0.4"]);
    assert_eq!(addresses(slice("s", &all[1..3])), ["10.244.0.2"], "only a draining one is left");
    assert_eq!(addresses(slice("s", &all[2..3])), [""; 0]);
}

#[test]
fn services_without_endpoints_are_rejected_and_local_ones_dropped() {
    let ready = json!({"ready": true});
    let empty = text(&[service("s", json!({"clusterIP": "10.96.1.1"}))], &[]);
    assert!(empty.contains("refused-ips { 10.96.1.1 . tcp . 80 : goto do-reject }"), "{empty}");
    assert!(empty.contains("refused-node-ports { tcp . 30080 : goto do-reject }"), "{empty}");
    let local = service("s", json!({"clusterIP": "10.96.1.1", "internalTrafficPolicy": "Local"}));
    let elsewhere = text(&[local], &[slice("s", &[("10.244.2.3", "n2", ready)])]);
    assert!(elsewhere.contains("refused-ips { 10.96.1.1 . tcp . 80 : goto do-drop }"), "{elsewhere}");
}

#[test]
fn dns_served_here_and_headless_services_have_no_rules() {
    let (services, slices) = everything();
    let text = text(&services, &slices);
    assert!(!text.contains("10.96.0.10") && !text.contains("headless"), "{text}");
}

#[test]
fn udp_flows_to_gone_endpoints_are_stale() {
    let options = options();
    let spec = json!({"clusterIP": "10.96.1.1", "ports": [{"name": "p", "port": 53, "protocol": "UDP"}]});
    let services = [service("s", spec)];
    let at = |address: &str| {
        let mut slice = slice("s", &[(address, "n1", json!({"ready": true}))]);
        slice.ports.as_mut().unwrap()[0].protocol = Some("UDP".into());
        options.service_ports(None, &services, [&slice])
    };
    let target = |endpoint: Option<[u8; 4]>| UdpTarget {
        address: Some(Ipv4Addr::new(10, 96, 1, 1)),
        port: 53,
        endpoint: endpoint.map(Ipv4Addr::from),
    };
    assert_eq!(stale_flows(&at("10.244.0.1"), &at("10.244.0.2")), [target(Some([10, 244, 0, 1]))].into());
    assert_eq!(stale_flows(&options.service_ports(None, &services, []), &at("10.244.0.2")), [target(None)].into());
    assert!(stale_flows(&at("10.244.0.1"), &at("10.244.0.1")).is_empty());
}

/// `nft` itself reads the text, in a network namespace that ends with the test's child. Needs root; elsewhere the syntax
/// is not checked.
#[test]
fn nft_accepts_every_transaction() {
    let run = |script: &str| {
        let mut child = Command::new("unshare")
            .args(["--net", "sh", "-ec", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .ok()?;
        child.stdin.take().unwrap().flush().unwrap();
        child.wait_with_output().ok()
    };
    if !run("nft list ruleset").is_some_and(|output| output.status.success()) {
        xebec_machine::skip::report("needs root and nft");
        return;
    }

    let options = options();
    let (services, slices) = everything();
    let full = options.render(&options.service_ports(None, &services, &slices), &[]);
    let fewer = options.render(&options.service_ports(None, &services[1..4], &slices[2..]), &[]);
    let script = format!(
        "nft -f - <<'X'\n{}X\nnft -f - <<'X'\n{}X\nnft -f - <<'X'\n{}X\nnft -f - <<'X'\n{}X\nnft list tables | wc -l\n",
        full.transaction(None),
        fewer.transaction(Some(&full)),
        full.transaction(Some(&fewer)),
        Ruleset::removal(),
    );

    let output = run(&script).unwrap();
    assert!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), script);
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "0", "removed in the end");
}

#[test]
fn invalid_source_ranges_close_the_load_balancer() {
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.1.1", "loadBalancerSourceRanges": ["10.0.0/8"]});
    let mut service = service("web", spec);
    service.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}})).unwrap();
    let text = text(&[service], &[slice("web", &[("10.244.1.2", "n1", json!({}))])]);
    assert!(text.contains("192.0.2.1 . tcp . 80 : goto admission-"), "{text}");
    let gate: Vec<&str> = text.lines().filter(|line| line.starts_with("add rule ip xebec-proxy admission-")).collect();
    assert!(gate.len() == 2 && gate[0].contains("ip saddr 0.0.0.0/32 goto") && gate[1].ends_with(" drop"), "{gate:?}");
}

#[test]
fn a_nodes_address_serves_only_the_ports_that_were_granted() {
    let ports = json!([{"name": "granted", "port": 80}, {"name": "ssh", "port": 22}]);
    let mut edited = service("a", json!({"clusterIP": "10.96.1.2", "ports": ports}));
    edited.status = serde_json::from_value(json!({
        "conditions": [{"type": "xebec.io/NodeAddresses", "lastTransitionTime": "2026-01-01T00:00:00Z"}],
        "loadBalancer": {"ingress": [{"ip": "192.0.2.8", "ports": [{"port": 80, "protocol": "TCP"}]}]},
    }))
    .unwrap();

    let served = options().service_ports(None, [&edited], []);
    assert_eq!(
        served.iter().map(|port| (port.port, port.load_balancer_ips.len())).collect::<Vec<_>>(),
        [(80, 1), (22, 0)]
    );
}

#[test]
fn external_ips_take_nothing_that_belongs_to_another() {
    let mut api = service("kubernetes", json!({"clusterIP": "10.96.0.1"}));
    let mut masters = slice("kubernetes", &[("192.0.2.1", "m1", json!({}))]);
    api.metadata.namespace = Some("default".into());
    masters.metadata.namespace = Some("default".into());
    let mut older = service("z", json!({"clusterIP": "10.96.1.1", "externalIPs": ["192.0.2.7"]}));
    older.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.8"}]}})).unwrap();

    for (address, port, is_kept) in [
        ("10.96.1.1", 80, false),
        ("10.96.1.1", 81, false),
        ("10.96.0.10", 53, false),
        ("192.0.2.7", 80, false),
        ("192.0.2.7", 81, true),
        ("192.0.2.8", 80, false),
        ("192.0.2.1", 8080, false),
        ("192.0.2.100", 8080, false),
        ("192.0.2.1", 2380, false),
        ("192.0.2.1", 80, true),
    ] {
        let mut newer =
            service("a", json!({"clusterIP": "10.96.1.2", "externalIPs": [address], "ports": [{"port": port}]}));
        newer.metadata.creation_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        let ports = options().service_ports(None, [&api, &newer, &older], [&masters]);
        assert_eq!(!ports[1].external_ips.is_empty(), is_kept, "{address}:{port}");
    }
}

#[test]
fn ports_times_addresses_are_bounded() {
    let ports: Vec<_> = (1..=5000).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let addresses: Vec<_> = (1..5000).map(Ipv4Addr::from_bits).collect();
    let wide = service("wide", json!({"clusterIP": "10.96.1.1", "externalIPs": addresses, "ports": ports}));
    assert_eq!(options().service_ports(None, [&wide], []).len(), 20);
    assert_eq!(Vec::from_iter(truncated_services([&wide], [])), ["ns/wide"]);
}

#[test]
fn a_restart_deletes_only_the_flows_that_reach_no_endpoint() {
    let spec =
        json!({"clusterIP": "10.96.1.1", "ports": [{"name": "p", "port": 80, "protocol": "UDP", "nodePort": 30080}]});
    let mut slice = slice("echo", &[("10.244.1.2", "n1", json!({}))]);
    slice.ports.as_mut().unwrap()[0].protocol = Some("UDP".into());
    let ports = options().service_ports(None, [&service("echo", spec)], [&slice]);

    for (address, port, responder, responder_port, is_stale) in [
        ("10.96.1.1", 80, "10.244.1.2", 8080, false),
        ("10.96.1.1", 80, "10.244.1.3", 8080, true),
        ("10.96.1.1", 80, "10.96.1.1", 80, true),
        ("192.0.2.1", 30080, "10.244.1.2", 8080, false),
        ("192.0.2.1", 30080, "10.244.1.3", 8080, true),
        ("192.0.2.9", 30080, "192.0.2.9", 30080, false),
    ] {
        let line = format!(
            "udp 17 29 src=10.0.0.1 dst={address} sport=9 dport={port} src={responder} dst=10.0.0.1 sport={responder_port} dport=9"
        );
        let stale = Frontends::new(&ports, [&slice]).stale_flows(&line, &["192.0.2.1".parse().unwrap()]);
        assert_eq!(!stale.is_empty(), is_stale, "{line}");
    }
}

#[test]
fn a_flow_stays_while_its_endpoint_serves_also_if_new_flows_go_elsewhere() {
    let ports = json!([{"name": "p", "port": 53, "protocol": "UDP"}]);
    let service = service("s", json!({"clusterIP": "10.96.1.1", "internalTrafficPolicy": "Local", "ports": ports}));
    let here = options().node_name;
    let terminating = |serving| json!({"ready": false, "serving": serving, "terminating": true});
    let mut slice = slice(
        "s",
        &[
            ("10.244.1.2", &here, json!({})),
            ("10.244.1.3", &here, terminating(true)),
            ("10.244.1.4", &here, terminating(false)),
            ("10.244.2.2", "elsewhere", json!({})),
        ],
    );
    slice.ports.as_mut().unwrap()[0].protocol = Some("UDP".into());
    let ports = options().service_ports(None, [&service], [&slice]);

    let is_stale = |responder: &str| {
        let line = format!(
            "udp 17 29 src=10.0.0.1 dst=10.96.1.1 sport=9 dport=53 src={responder} dst=10.0.0.1 sport=8080 dport=9"
        );
        !Frontends::new(&ports, [&slice]).stale_flows(&line, &[]).is_empty()
    };
    assert_eq!(["10.244.1.3", "10.244.2.2", "10.244.1.4", "10.244.1.5"].map(is_stale), [false, false, true, true]);
}

#[test]
fn a_takeover_keeps_the_affinity_sets_that_are_still_needed() {
    let service = service("web", json!({"clusterIP": "10.96.1.1", "sessionAffinity": "ClientIP"}));
    let slice = slice("web", &[("10.244.1.2", "n1", json!({}))]);
    let ruleset = options().render(&options().service_ports(None, [&service], [&slice]), &[]);
    let needed = ruleset.sets.keys().next().unwrap();

    let text = ruleset.takeover(&format!(
        "\tset hairpins {{\n\tset {needed} {{\n\tset old {{\n\tchain services {{\n\tchain old {{\n"
    ));
    let deleted: Vec<&str> =
        text.lines().filter(|line| line.starts_with("delete") || line.starts_with("flush set")).collect();
    assert_eq!(
        deleted,
        ["flush set ip xebec-proxy hairpins", "delete set ip xebec-proxy old", "delete chain ip xebec-proxy old"]
    );
}

#[test]
fn only_a_service_with_many_endpoints_has_a_map_and_no_endpoint_has_a_chain() {
    let rules_with = |count| {
        let services = [service("s", json!({"clusterIP": "10.96.1.1"}))];
        options().render(&options().service_ports(None, &services, [&slice_of("s", count)]), &[])
    };
    let choices = |rules: &Ruleset| -> Vec<String> {
        let (_, chain) = rules.chains.iter().find(|(name, _)| name.starts_with("cluster-")).unwrap();
        chain.iter().map(|rule| rule.split(" 10.244").next().unwrap().into()).collect()
    };

    let few = rules_with(3);
    let many = rules_with(100);

    let dnat = "meta l4proto tcp dnat to";
    assert_eq!(
        choices(&few),
        [format!("numgen random mod 3 == 0 {dnat}"), format!("numgen random mod 2 == 0 {dnat}"), dnat.into()]
    );
    assert_eq!(choices(&many), ["meta l4proto tcp dnat ip addr . port to numgen random mod 100 map { 0 :", dnat]);
    assert_eq!((many.chains.len(), many.hairpins.len()), (few.chains.len(), 100));
}

#[test]
fn the_longest_names_fit_into_the_kernels_limit_and_stay_apart() {
    let long = "x".repeat(63);
    let ports = [1, 2].map(|last| json!({"name": format!("{}{last}", &long[1..]), "port": 65_530 + last}));
    let spec = json!({"clusterIP": "fd00::1", "sessionAffinity": "ClientIP", "ports": ports});
    let service: Service =
        serde_json::from_value(json!({"metadata": {"namespace": long, "name": long}, "spec": spec})).unwrap();
    let slice: EndpointSlice = serde_json::from_value(json!({
        "metadata": {"namespace": long, "labels": {"kubernetes.io/service-name": long}},
        "addressType": "IPv6",
        "ports": ports,
        "endpoints": [{"addresses": ["fd00:1111:2222:3333:4444:5555:6666:7777"]}],
    }))
    .unwrap();

    let options = Options::<std::net::Ipv6Addr> { node_name: "n1".into(), cluster_cidr: None, served_here: Vec::new() };
    let rules = options.render(&options.service_ports(None, [&service], [&slice]), &[]);

    assert_eq!(rules.chains.keys().filter(|name| name.starts_with("cluster-")).count(), 2);
    assert_eq!(rules.sets.len(), 2);
    assert!(rules.chains.keys().chain(rules.sets.keys()).all(|name| name.len() <= 255));
}
