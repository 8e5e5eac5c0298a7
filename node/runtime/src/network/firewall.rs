//! Keeps pods' traffic accepted in iptables' FORWARD chain. Docker may start, and a firewall reload, at any time.

use std::{fs, io};

use ipnet::IpNet;
use tokio::process::Command;
use xebec_machine::shell::find_program;
use xebec_node_core::firewall;

use crate::process;

/// Time that iptables waits for the lock of its legacy backend, in seconds.
const LOCK_WAIT: [&str; 2] = ["-w", "5"];

pub(super) async fn accept_pods(cluster_cidr: IpNet) {
    for program in programs(cluster_cidr) {
        if let Err(error) = accept_with(&program, cluster_cidr).await {
            tracing::warn!(%error, "failed to accept pods' traffic in the FORWARD chain");
        }
    }
}

/// The installed programs for a range's family. Both of iptables' backends can have rules at once.
fn programs(range: IpNet) -> Vec<String> {
    let family = if range.addr().is_ipv4() { "ip" } else { "ip6" };
    let mut programs = vec![format!("{family}tables")];
    // Listing the legacy table would create it.
    if fs::read_to_string(format!("/proc/net/{family}_tables_names")).is_ok_and(|names| names.contains("filter")) {
        programs.push(format!("{family}tables-legacy"));
    }
    programs.retain(|program| find_program(program).is_some());
    programs
}

async fn accept_with(program: &str, cluster_cidr: IpNet) -> io::Result<()> {
    let listing = process::output(Command::new(program).args(LOCK_WAIT).arg("-S"), &[], process::TIMEOUT).await?;
    let Some(input) = firewall::accept_pods(&String::from_utf8_lossy(&listing), cluster_cidr) else { return Ok(()) };

    let mut restore = Command::new(format!("{program}-restore"));
    process::output(restore.args(LOCK_WAIT).arg("--noflush"), input.as_bytes(), process::TIMEOUT).await?;
    tracing::info!(program, "the FORWARD chain drops by default; added rules that accept pods' traffic");
    Ok(())
}
