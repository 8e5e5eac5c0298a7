//! Load balancers, NetworkPolicies, dual stack, and a node behind a router.

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_cluster::images::BUSYBOX_IMAGE;
use xebec_machine::{process::wait_for, shell};

use crate::reference_cluster::setting::{LIMIT, Setting, is_ready};

/// The time within which a load balancer's address is promised to move; the node's timers take at most 2.8 s of it.
const TAKEOVER_MAX: Duration = Duration::from_secs(5);

/// Starts a pod that serves its own name on port 8080, and returns its addresses.
fn serve(setting: &Setting, name: &str, node: &str) -> Result<Vec<IpAddr>> {
    let command = ["sh", "-c", "hostname > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"];
    let container = json!({"name": "web", "image": BUSYBOX_IMAGE, "command": command, "ports": [{"name": "http", "containerPort": 8080}]});
    setting.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "web", "name": name}},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}}),
    )?;
    let pod = setting.eventually(&format!("{name} to be ready"), || {
        Ok(Some(setting.kubectl.get(&["pod", name])?).filter(is_ready))
    })?;
    Ok(addresses(&pod["status"]["podIPs"]))
}

fn addresses(list: &Value) -> Vec<IpAddr> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item.get("ip").unwrap_or(item).as_str()?.parse().ok())
        .collect()
}

fn url(address: IpAddr) -> String {
    format!("http://{}/", SocketAddr::new(address, 8080))
}

fn service(name: &str, further: Value) -> Value {
    let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": further});
    service["spec"]["ports"] = json!([{"port": 8080}]);
    service["spec"]["ipFamilyPolicy"] = json!("RequireDualStack");
    service
}

fn reaches(setting: &Setting, from: &str, url: &str) -> Result<String> {
    setting.eventually(&format!("{from} to reach {url}"), || setting.get_from(from, url).map(Some))
}

fn clean_up(setting: &Setting) -> Result<()> {
    setting.kubectl.run(&["delete", "pods", "-l", "app=web"]).map(drop)
}

pub fn dual_stack_across_a_router(setting: &Setting) -> Result<()> {
    let routed = xebec_cluster::join_routed(&setting.cluster, &xebec_cluster::create_token(&setting.cluster)?)?;
    let near = serve(setting, "near", "n1")?;
    let far = serve(setting, "far", &routed.name)?;
    setting.apply(&service("far", json!({"selector": {"name": "far"}})))?;
    let cluster_ips = addresses(&setting.kubectl.get(&["service", "far"])?["spec"]["clusterIPs"]);
    for (from, to, expected) in [("near", &far, "far"), ("far", &near, "near"), ("near", &cluster_ips, "far")] {
        ensure!(matches!(to[..], [IpAddr::V4(_), IpAddr::V6(_)]), "{to:?}");
        for address in to {
            ensure!(reaches(setting, from, &url(*address))?.trim() == expected);
        }
    }
    let names = setting.kubectl.run(&["exec", "near", "--", "nslookup", "far.default.svc.cluster.local."])?;
    ensure!(cluster_ips.iter().all(|ip| names.contains(&ip.to_string())), "{names}");
    // Larger than a packet, so that a wrong MTU would show.
    setting.kubectl.run(&["exec", "far", "--", "cp", "/bin/busybox", "/tmp/large"])?;
    for address in far {
        setting.kubectl.run(&[
            "exec",
            "near",
            "--",
            "timeout",
            "30",
            "wget",
            "-q",
            "-O",
            "/dev/null",
            &(url(address) + "large"),
        ])?;
    }
    setting.kubectl.run(&["cordon", &routed.name])?;
    clean_up(setting)
}

pub fn policies_block_and_admit(setting: &Setting) -> Result<()> {
    let server = serve(setting, "server", "n1")?;
    serve(setting, "friend", "n2")?;
    serve(setting, "stranger", "n1")?;
    let policy = |name: &str, spec: Value| {
        setting.apply(&json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec}))
    };
    let expect = |client: &str, is_admitted: bool| {
        setting.eventually(&format!("{client} to be admitted: {is_admitted}"), || {
            // A failure of `kubectl exec` itself must not count as a blocked connection.
            setting.kubectl.run(&["exec", client, "--", "true"])?;
            Ok(server.iter().all(|ip| setting.get_from(client, &url(*ip)).is_ok() == is_admitted).then_some(()))
        })
    };
    let named = |name: &str| json!({"matchLabels": {"name": name}});
    expect("stranger", true)?;
    policy("deny", json!({"podSelector": {}, "policyTypes": ["Ingress"]}))?;
    expect("friend", false)?;
    let rule = json!({"from": [{"podSelector": named("friend")}], "ports": [{"port": "http"}]});
    policy("allow", json!({"podSelector": named("server"), "ingress": [rule]}))?;
    expect("friend", true)?;
    expect("stranger", false)?;
    setting.kubectl.run(&["delete", "networkpolicies", "--all"])?;
    expect("stranger", true)?;
    clean_up(setting)
}

pub fn network_outlives_agent_and_masters(setting: &Setting) -> Result<()> {
    let host = setting.cluster.spec.worker(1);
    let namespace = host.network_namespace.as_deref().context("no namespace")?;
    let nft = |commands: &str| shell::run("ip", &["netns", "exec", namespace, "nft", commands]);
    let has_rule = |text: &str| {
        setting.eventually(&format!("a rule with `{text}`"), || Ok(nft("list ruleset")?.contains(text).then_some(())))
    };

    let address = serve(setting, "client", "n1")?[0];
    serve(setting, "backend", "n2")?;
    setting.apply(&service("backend", json!({"selector": {"name": "backend"}})))?;
    // Allows DNS at its Service's address only.
    let dns = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let spec =
        json!({"podSelector": {"matchLabels": {"name": "client"}}, "egress": [{"to": [dns, {"podSelector": {}}]}]});
    setting.apply(&json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "client"}, "spec": spec}))?;

    // Through the runtime, since `kubectl exec` needs the agent.
    let pod = setting.kubectl.get(&["pod", "client"])?;
    let id = pod["status"]["containerStatuses"][0]["containerID"]
        .as_str()
        .context("no container")?
        .trim_start_matches("containerd://");
    let socket = format!("--address={}", host.dir.join("containerd.sock").display());
    let fetch = ["timeout", "5", "wget", "-qO-", "http://backend.default.svc.cluster.local.:8080"];
    let exec = [&[&socket, "--namespace=k8s.io", "task", "exec", "--exec-id=fetch", id], &fetch[..]].concat();
    let is_served =
        |when: &str| setting.eventually(&format!("DNS and the Service {when}"), || shell::run("ctr", &exec).map(Some));

    let isolation = format!("ip saddr {address} goto egress");
    has_rule(&isolation)?;
    has_rule("th dport 53 dnat ip to numgen")?;
    is_served("at first")?;
    setting.cluster.component(&host).stop()?;
    is_served("without the agent")?;

    // No rules, as after a reboot.
    nft("flush ruleset; add table ip cut; add chain ip cut out { type filter hook output priority 0; }")?;
    nft("add rule ip cut out tcp dport 6443 reject")?;
    xebec_cluster::start_host(&setting.cluster, &host)?;
    has_rule(&isolation)?;
    is_served("without the masters")?;

    nft("delete table ip cut")?;
    setting.kubectl.run(&["delete", "networkpolicy/client", "service/backend"])?;
    reaches(setting, "client", &url(address))?;
    setting.eventually("n1 to be ready", || Ok(is_ready(&setting.kubectl.get(&["node", "n1"])?).then_some(())))?;
    clean_up(setting)
}

pub fn load_balancer_moves(setting: &Setting) -> Result<()> {
    serve(setting, "one", "n1")?;
    serve(setting, "two", "n2")?;
    // With `Local`, the pod's name tells which node holds the address.
    setting.apply(&service(
        "public",
        json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "selector": {"app": "web"}}),
    ))?;
    setting.apply(&service("outside-pool", json!({"type": "LoadBalancer", "loadBalancerIP": "192.0.2.1"})))?;
    setting.event("outside-pool", "not in the address pool")?;
    let public = setting.eventually("the load balancer's addresses", || {
        let status = &setting.kubectl.get(&["service", "public"])?["status"];
        Ok(Some(addresses(&status["loadBalancer"]["ingress"])).filter(|addresses| addresses.len() == 2))
    })?;
    let get = |address| shell::run("timeout", &["0.3", "busybox", "wget", "-q", "-O", "-", &url(address)]).ok();
    let served = |address| wait_for(LIMIT, &format!("{address} to respond"), || Ok(get(address)));
    served(public[1])?;
    let holder = setting.cluster.spec.worker(if served(public[0])?.trim() == "one" { 1 } else { 2 });
    // As a dead machine: silent at once, with its rules still in place.
    let link = holder.network_namespace.as_deref().context("no namespace")?;
    shell::run("ip", &["link", "set", link, "nomaster"])?;
    let cut = Instant::now();
    let moved = served(public[0]).and_then(|_| served(public[1])).map(|_| cut.elapsed());
    xebec_cluster::network::ensure_host(&setting.cluster.spec, &holder)?;
    let took = moved?;
    eprintln!("    the addresses moved after {took:.1?}");
    ensure!(took < TAKEOVER_MAX, "the addresses moved only after {took:?}");
    setting.kubectl.run(&["delete", "service", "public", "outside-pool"])?;
    clean_up(setting)
}
