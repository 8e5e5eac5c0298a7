//! Whether the node agent can create its VXLAN device.

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, UdpSocket},
};

use anyhow::{Result, bail, ensure};
use serde_json::Value;
use xebec_machine::shell;
use xebec_node_core::pod_network::{DEVICE, NETWORK_ID, PORT};

use crate::machine::Machine;

/// Another plugin's device outlives that plugin until a reboot, also after `kubeadm reset`.
pub(super) fn check(machine: &Machine) -> Result<()> {
    if machine.config.node_arg("pod-network") == Some("cloud") {
        return Ok(());
    }

    let listed = shell::run("ip", &["-json", "-details", "link", "show", "type", "vxlan"]).unwrap_or_default();
    let links: Vec<Value> = serde_json::from_str(&listed).unwrap_or_default();
    if let Some(name) = conflicting(&links) {
        bail!(
            "the device {name} of another pod network has UDP port {PORT}, which pods need to reach other nodes; run `ip link delete \
             {name}`, or to keep that network, add pod-network=none under args.node"
        );
    }

    // VXLAN devices share the kernel's socket with each other, but with no program.
    let is_shared = links.iter().any(|link| link["linkinfo"]["info_data"]["port"] == PORT);
    let is_taken =
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    ensure!(
        is_shared || !is_taken,
        "a program has UDP port {PORT}, which pods need to reach other nodes; `ss -ulpn` names it"
    );
    Ok(())
}

/// Devices share a port if their network IDs differ, but an `external` one takes all IDs.
fn conflicting(links: &[Value]) -> Option<&str> {
    let conflicts = |link: &&Value| {
        let vxlan = &link["linkinfo"]["info_data"];
        link["ifname"] != DEVICE && vxlan["port"] == PORT && (vxlan["id"] == NETWORK_ID || vxlan["external"] == true)
    };
    links.iter().find(conflicts)?["ifname"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_device_that_has_the_agents_port_and_id_conflicts() {
        for (name, vxlan, is_found) in [
            ("flannel.1", json!({"id": 1, "port": 8472}), true),
            ("cilium_vxlan", json!({"external": true, "id": 0, "port": 8472}), true),
            ("vxlan.calico", json!({"id": 4096, "port": 4789}), false),
            ("other", json!({"external": false, "id": 2, "port": 8472}), false),
            (DEVICE, json!({"id": 1, "port": 8472}), false),
        ] {
            let links = [json!({"ifname": name, "linkinfo": {"info_data": vxlan}})];
            assert_eq!(conflicting(&links), is_found.then_some(name));
        }
    }
}
