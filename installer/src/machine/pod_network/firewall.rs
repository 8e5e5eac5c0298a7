//! Whether the machine's firewall lets pods' traffic pass, and the commands that make it.
//!
//! The node agent opens iptables' FORWARD chain by itself. All other rules are the administrator's.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, bail};
use ipnet::{IpNet, Ipv4Net};
use serde_json::Value;
use xebec_machine::shell;
use xebec_node_core::pod_network::PORT as VXLAN_PORT;

use super::probe::{self, LINKS, Reachability};
use crate::machine::Machine;

/// The node agent's chain in iptables' table `filter`.
const AGENT_CHAIN: &str = "XEBEC-FORWARD";
/// A node's TCP ports for the masters and for load balancers, which may be on any subnet.
const TCP_PORTS: [u16; 2] = [10250, 10256];

pub(super) fn check(machine: &Machine) -> Result<()> {
    let cluster = &machine.config.cluster;
    let ranges: Vec<IpNet> = [cluster.pod_cidr].into_iter().chain(cluster.secondary_pod_cidr).collect();
    let nodes = own_subnet(machine.installation.address);
    let managed = managed_commands(&ranges, nodes);
    // An installed node has the addresses that the probe would take.
    if machine.installation.node.is_some() || (managed.is_none() && !has_rules_that_drop()) {
        return Ok(());
    }

    let found = match (cluster.pod_cidr, cluster.dns_service_ip()?) {
        (IpNet::V4(range), IpAddr::V4(dns)) => probe_with_agent_rules(range, dns),
        _ => Err(anyhow::anyhow!("only IPv4 is probed")),
    };
    let is_managed = managed.is_some();
    let mut lines = managed.unwrap_or_else(|| plain_commands(&ranges, nodes));
    lines.push(format!(
        "# VXLAN is not authenticated: unless {nodes} has all nodes and nothing else, name each node instead"
    ));
    let commands: String = lines.iter().map(|line| format!("\n      {line}")).collect();
    match found {
        Ok(Reachability { pod_to_pod: false, .. }) => {
            bail!("the firewall drops packets that are forwarded between pods; run:{commands}")
        }
        Ok(Reachability { pod_to_dns: false, .. }) if machine.config.node_arg("disable-dns").is_none() => {
            bail!("the firewall drops pods' DNS queries to this machine; run:{commands}")
        }
        Ok(_) if is_managed => {
            errln!("a firewall is active, and other machines must pass it too; unless done, run:{commands}")
        }
        Ok(_) => {}
        Err(error) => errln!("warning: failed to probe the firewall: {error:#}; pods may need:{commands}"),
    }
    Ok(())
}

/// Where the other nodes most likely are.
fn own_subnet(address: IpAddr) -> IpNet {
    let listed = shell::run("ip", &["-json", "address", "show", "to", &address.to_string()]).unwrap_or_default();
    let links: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();

    let mut addresses = links.iter().filter_map(|link| link["addr_info"].as_array()).flatten();
    let prefix = addresses.find_map(|found| u8::try_from(found["prefixlen"].as_u64()?).ok());
    prefix.and_then(|prefix| IpNet::new(address, prefix).ok()).map_or_else(|| address.into(), |subnet| subnet.trunc())
}

fn family(range: IpNet) -> &'static str {
    if range.addr().is_ipv4() { "ip" } else { "ip6" }
}

/// Removes the node agent's rules from iptables.
pub(crate) fn remove_agent_rules() -> Result<()> {
    for (program, rules) in iptables("ip").into_iter().chain(iptables("ip6")) {
        // Both programs of a family may be the same one.
        if !shell::succeeds(&program, &["-w", "-S", AGENT_CHAIN]) {
            continue;
        }

        for _ in rules.matches(&format!("-A FORWARD -j {AGENT_CHAIN}")) {
            shell::run(&program, &["-w", "-D", "FORWARD", "-j", AGENT_CHAIN])?;
        }
        shell::run(&program, &["-w", "-F", AGENT_CHAIN])?;
        shell::run(&program, &["-w", "-X", AGENT_CHAIN])?;
    }
    Ok(())
}

/// The working programs of the family `ip` or `ip6`, each with its rules.
fn iptables(family: &str) -> Vec<(String, String)> {
    let mut programs = vec![format!("{family}tables")];
    // Listing the legacy table would create it.
    if std::fs::read_to_string(format!("/proc/thread-self/net/{family}_tables_names"))
        .is_ok_and(|names| names.contains("filter"))
    {
        programs.push(format!("{family}tables-legacy"));
    }
    programs
        .into_iter()
        .filter_map(|program| shell::run(&program, &["-w", "-S"]).ok().map(|rules| (program, rules)))
        .collect()
}

fn has_rules_that_drop() -> bool {
    let mut rules = shell::run("nft", &["--terse", "list", "ruleset"]).unwrap_or_default();
    rules.extend(iptables("ip").into_iter().map(|(_, rules)| rules.to_lowercase()));
    rules.contains("drop") || rules.contains("reject")
}

/// The number of the rule before which the agent accepts pods' traffic; `None` if the chain accepts by default.
fn agent_position(rules: &str) -> Option<usize> {
    let forward: Vec<&str> = rules.lines().filter_map(|line| line.strip_prefix("-A FORWARD ")).collect();
    let final_drop = forward.iter().position(|rule| *rule == "-j DROP" || rule.starts_with("-j REJECT"));
    Some(final_drop.or(rules.contains("-P FORWARD DROP").then_some(forward.len()))? + 1)
}

/// For the time of the probe, its own links are accepted where the agent will accept pods.
fn probe_with_agent_rules(pod_cidr: Ipv4Net, dns: Ipv4Addr) -> Result<Reachability> {
    let links = LINKS[0].replace('0', "+");
    let rule = ["-i", &links, "-o", &links, "-j", "ACCEPT"];
    let mut opened = Vec::new();
    for (program, rules) in iptables("ip") {
        if let Some(position) = agent_position(&rules)
            && shell::succeeds(&program, &[&["-w", "-I", "FORWARD", &position.to_string()], &rule[..]].concat())
        {
            opened.push(program);
        }
    }

    let found = probe::run(pod_cidr, dns);
    for program in opened {
        shell::run(&program, &[&["-w", "-D", "FORWARD"], &rule[..]].concat())?;
    }
    found
}

/// The commands for ufw or firewalld, if one of them is active.
fn managed_commands(ranges: &[IpNet], nodes: IpNet) -> Option<Vec<String>> {
    let mut commands = Vec::new();
    if shell::run("env", &["LC_ALL=C", "ufw", "status"]).is_ok_and(|status| status.contains("Status: active")) {
        for range in ranges {
            commands
                .extend(["allow from", "route allow from", "route allow to"].map(|rule| format!("ufw {rule} {range}")));
        }
        commands.extend(TCP_PORTS.map(|port| format!("ufw allow {port}/tcp")));
        commands.push(format!("ufw allow proto udp from {nodes} to any port {VXLAN_PORT}"));
    } else if shell::succeeds("firewall-cmd", &["--state"]) {
        commands
            .extend(ranges.iter().map(|range| format!("firewall-cmd --permanent --zone=trusted --add-source={range}")));
        commands.extend(TCP_PORTS.map(|port| format!("firewall-cmd --permanent --add-port={port}/tcp")));

        let family = if nodes.addr().is_ipv4() { "ipv4" } else { "ipv6" };
        let rule = format!("rule family={family} source address={nodes} port port={VXLAN_PORT} protocol=udp accept");
        commands.push(format!("firewall-cmd --permanent --add-rich-rule='{rule}'"));
        commands.push("firewall-cmd --reload".to_owned());
    } else {
        return None;
    }
    Some(commands)
}

/// The commands for each chain that filters pods' packets: an accept in one does not override a drop in another.
fn plain_commands(ranges: &[IpNet], nodes: IpNet) -> Vec<String> {
    let listed = shell::run("nft", &["--json", "list", "chains"]).unwrap_or_default();
    let chains: Value = serde_json::from_str(&listed).unwrap_or_default();
    let dropping =
        |ip| iptables(ip).into_iter().filter(|(_, rules)| rules.contains("DROP") || rules.contains("REJECT"));

    let mut commands = Vec::new();
    for range in ranges {
        let ip = family(*range);
        for (program, _) in dropping(ip) {
            let rules = ["INPUT -s", "FORWARD -s", "FORWARD -d"];
            commands.extend(rules.map(|rule| format!("{program} -I {rule} {range} -j ACCEPT")));
        }
        for (hook, side) in [("input", "saddr"), ("forward", "saddr"), ("forward", "daddr")] {
            let inserts = nft_inserts(&chains, ip, hook).into_iter();
            commands.extend(inserts.map(|insert| format!("{insert} {ip} {side} {range} accept")));
        }
    }

    let ip = family(nodes);
    for (program, _) in dropping(ip) {
        commands.extend(TCP_PORTS.map(|port| format!("{program} -I INPUT -p tcp --dport {port} -j ACCEPT")));
        commands.push(format!("{program} -I INPUT -s {nodes} -p udp --dport {VXLAN_PORT} -j ACCEPT"));
    }
    for insert in nft_inserts(&chains, ip, "input") {
        commands.extend(TCP_PORTS.map(|port| format!("{insert} tcp dport {port} accept")));
        commands.push(format!("{insert} {ip} saddr {nodes} udp dport {VXLAN_PORT} accept"));
    }

    commands.push("# and add these rules to the firewall's configuration, so that they outlive a reboot".to_owned());
    commands
}

/// For each of the administrator's nftables chains at this hook, the beginning of a command that puts a rule first in it.
fn nft_inserts(chains: &Value, ip: &str, wanted_hook: &str) -> Vec<String> {
    let mut inserts = Vec::new();
    for entry in chains["nftables"].as_array().into_iter().flatten() {
        let [family, table, name, hook] =
            ["family", "table", "name", "hook"].map(|key| entry["chain"][key].as_str().unwrap_or_default());

        let is_of_iptables = family == ip && name == hook.to_uppercase() && shell::find_program("iptables").is_some();
        if hook == wanted_hook && ["inet", ip].contains(&family) && !is_of_iptables && !table.starts_with("xebec-") {
            inserts.push(format!("nft insert rule {family} {table} {name}"));
        }
    }
    inserts
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn the_printed_commands_open_what_the_agent_cannot() {
        let in_own_namespace = || {
            let sh = |script: &str| shell::run("sh", &["-ec", script]);
            if unshare(CloneFlags::CLONE_NEWNET).is_err()
                || sh("ip link set lo up; nft list tables; iptables -S").is_err()
            {
                return xebec_machine::skip::report("needs root, nft and iptables");
            }
            let range: Ipv4Net = "10.244.0.0/16".parse().unwrap();
            let probe = || probe_with_agent_rules(range, Ipv4Addr::new(10, 96, 0, 10)).unwrap();
            let open = Reachability { pod_to_pod: true, pod_to_dns: true };
            assert!(!has_rules_that_drop());

            sh("iptables -P FORWARD DROP").unwrap();
            assert!(has_rules_that_drop());
            assert_eq!(probe(), open);
            assert!(!sh("iptables -S; ip link").unwrap().contains("veth"));

            sh("iptables -P INPUT DROP; nft 'add table inet f; add chain inet f c { type filter hook forward priority 0; policy drop; }'").unwrap();
            assert_eq!(probe(), Reachability { pod_to_pod: false, pod_to_dns: false });

            sh(&plain_commands(&[range.into()], own_subnet(Ipv4Addr::LOCALHOST.into())).join("\n")).unwrap();
            let rules = sh("iptables -S INPUT").unwrap();
            let of_vxlan: Vec<_> = rules.lines().filter(|rule| rule.contains("8472")).collect();
            assert_eq!(of_vxlan, ["-A INPUT -s 127.0.0.0/8 -p udp -m udp --dport 8472 -j ACCEPT"]);
            assert_eq!(probe(), open);
        };
        std::thread::spawn(in_own_namespace).join().unwrap();
    }
}
