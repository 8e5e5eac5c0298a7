//! Whether a configured MTU of pods fits the machine's interface. Without one, the node agent derives it.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use xebec_machine::shell;

use crate::machine::Machine;

/// The smallest MTU on which Linux enables IPv6.
const IPV6_MTU_MIN: u64 = 1280;

pub(super) fn check(machine: &Machine) -> Result<()> {
    let address = machine.installation.address;
    // A missing `ip` or address fails a check of its own.
    let listed = shell::run("ip", &["-json", "address", "show", "to", &address.to_string()]).unwrap_or_default();
    let links: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
    let Some(uplink) = links.iter().find_map(|link| link["mtu"].as_u64()) else { return Ok(()) };

    let config = &machine.config;
    let overhead = match config.node_arg("pod-network") {
        Some("vxlan") if address.is_ipv4() => 50,
        Some("vxlan") => 70,
        _ => 0,
    };
    let configured =
        config.node_arg("network-plugin-mtu").unwrap_or("0").parse().context("network-plugin-mtu is not a number")?;
    let has_ipv6 = config.cluster.secondary_pod_cidr.is_some() || config.cluster.pod_cidr.addr().is_ipv6();
    fits(configured, uplink.saturating_sub(overhead), if has_ipv6 { IPV6_MTU_MIN } else { 0 })
}

fn fits(configured: u64, available: u64, needed: u64) -> Result<()> {
    ensure!(
        configured <= available,
        "network-plugin-mtu is {configured}, but this machine's interface leaves pods an MTU of {available}; lower or remove it"
    );

    let mtu = if configured == 0 { available } else { configured };
    ensure!(
        mtu >= needed,
        "pods would have an MTU of {mtu}, and IPv6 needs {needed}; raise it (ip link set INTERFACE mtu BYTES)"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mtu_lies_between_the_minimum_of_ipv6_and_that_of_the_interface() {
        assert_eq!([0, 1279, 1450, 1451].map(|mtu| fits(mtu, 1450, IPV6_MTU_MIN).is_ok()), [true, false, true, false]);
        assert!(fits(0, 1230, IPV6_MTU_MIN).is_err());
    }
}
