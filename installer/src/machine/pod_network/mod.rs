//! Whether pods will have a network on this machine: the runtime's CNI directories, the firewall, the MTU and the tunnel.

mod cni;
pub(crate) mod firewall;
mod mtu;
mod probe;
mod tunnel;

use anyhow::Result;

use self::cni::CniDirs;
use super::Machine;

/// The results of the checks. They leave no change behind.
pub(crate) async fn check(machine: &Machine) -> Vec<Result<()>> {
    if has_other_plugin(machine) {
        if machine.config.node_arg("disable-dns").is_none() {
            errln!(
                "warning: Cilium drops queries to the nodes' own DNS; with it, add disable-dns under args.node, and install CoreDNS"
            );
        }
        return Vec::new();
    }

    if machine.config.node_arg("pod-network") != Some("cloud") && probe::lacks_vxlan() {
        errln!(
            "warning: this kernel has no module vxlan, which a new cluster's pods need to reach other nodes; install it, or, with all \
             nodes on one subnet of your own, run `xebec config pod-network auto` on a master"
        );
    }

    let dirs = CniDirs::of(&machine.config).await;
    vec![
        dirs.missing_links().map(drop),
        dirs.check_configuration(),
        mtu::check(machine),
        tunnel::check(machine),
        firewall::check(machine),
    ]
}

/// Links installed CNI plugins into the directory where the runtime looks for them.
pub(crate) async fn prepare(machine: &Machine) -> Result<()> {
    if has_other_plugin(machine) {
        return Ok(());
    }
    CniDirs::of(&machine.config).await.link_plugins()
}

fn has_other_plugin(machine: &Machine) -> bool {
    machine.config.node_arg("pod-network") == Some("none")
}
