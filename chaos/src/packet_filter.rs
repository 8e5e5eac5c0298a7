//! Network partitions: nftables rules that drop packets in a host's network namespace.

use anyhow::{Context as _, Result};
use xebec_cluster::Host;

use xebec_machine::shell::run_with_input;

/// The nftables table that holds the rules.
const TABLE: &str = "xebec_chaos";

/// Drops all packets between a host, including its containers, and `others`, in both directions.
pub(crate) fn cut_off(host: &Host, others: &[Host]) -> Result<()> {
    let addresses: Vec<_> = others.iter().map(|other| other.address.to_string()).collect();
    let addresses = addresses.join(", ");
    let from = format!("ip saddr {{ {addresses} }}");
    let to = format!("ip daddr {{ {addresses} }}");
    drop_packets(host, &[("prerouting", &from), ("postrouting", &to)])
}

/// Replaces a host's drop rules with these pairs of hook and packet match.
pub(crate) fn drop_packets(host: &Host, kinds: &[(&str, &str)]) -> Result<()> {
    let namespace = host.network_namespace.as_deref().context("hosts share one network: nothing to cut")?;
    // One nft transaction, so that no packet slips through. The table is added first because deleting a missing one fails.
    let mut rules = format!("add table inet {TABLE}\ndelete table inet {TABLE}\n");
    for (hook, packets) in kinds {
        let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {packets} drop; }}");
        rules += &format!("table inet {TABLE} {{ {chain}; }}\n");
    }
    run_with_input("ip", &["netns", "exec", namespace, "nft", "-f", "-"], &rules).map(drop)
}

/// Removes a host's drop rules.
pub(crate) fn let_through(host: &Host) -> Result<()> {
    drop_packets(host, &[])
}

/// Drops the matching IP packets that arrive at a link, of a namespace or of this thread's; `None` ends that. ARP passes.
pub(crate) fn drop_arriving(namespace: Option<&str>, link: &str, packets: Option<&str>) -> Result<()> {
    let table = format!("netdev {TABLE}_{}", link.replace('-', "_"));
    let mut rules = format!("add table {table}\ndelete table {table}\n");
    if let Some(packets) = packets {
        let hook = format!("type filter hook ingress device \"{link}\" priority 0");
        rules += &format!("table {table} {{ chain ingress {{ {hook}; meta protocol ip {packets} drop; }}; }}\n");
    }

    match namespace {
        Some(namespace) => run_with_input("ip", &["netns", "exec", namespace, "nft", "-f", "-"], &rules).map(drop),
        None => run_with_input("nft", &["-f", "-"], &rules).map(drop),
    }
}
