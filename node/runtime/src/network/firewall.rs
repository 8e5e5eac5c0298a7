//! Keeps pods' traffic accepted in iptables' FORWARD chain. Docker may start, and a firewall reload, at any time.

use std::{fs, io};

use ipnet::IpNet;
use tokio::process::Command;
use xebec_machine::shell::find_program;
use xebec_node_core::firewall::{self, CHAIN};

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
    let Some(input) = firewall::accept_pods(&list(program).await?, cluster_cidr) else { return Ok(()) };

    restore(program, &input).await?;
    tracing::info!(program, "the FORWARD chain drops by default; added rules that accept pods' traffic");
    Ok(())
}

/// Removes those rules. They would accept what another CNI plugin leaves to the chain's default.
pub(super) async fn remove(cluster_cidr: IpNet) -> io::Result<()> {
    for program in programs(cluster_cidr) {
        if let Some(input) = removal(&list(&program).await?) {
            restore(&program, &input).await?;
        }
    }
    Ok(())
}

/// The input of `iptables-restore --noflush`; `None` if the listing lacks our chain.
fn removal(listing: &str) -> Option<String> {
    let count = |wanted: String| listing.lines().filter(|line| *line == wanted).count();
    let jumps = format!("-D FORWARD -j {CHAIN}\n").repeat(count(format!("-A FORWARD -j {CHAIN}")));
    (count(format!("-N {CHAIN}")) > 0).then(|| format!("*filter\n{jumps}-F {CHAIN}\n-X {CHAIN}\nCOMMIT\n"))
}

async fn list(program: &str) -> io::Result<String> {
    let listing = process::output(Command::new(program).args(LOCK_WAIT).arg("-S"), &[], process::TIMEOUT).await?;
    Ok(String::from_utf8_lossy(&listing).into_owned())
}

async fn restore(program: &str, input: &str) -> io::Result<()> {
    let mut restore = Command::new(format!("{program}-restore"));
    process::output(restore.args(LOCK_WAIT).arg("--noflush"), input.as_bytes(), process::TIMEOUT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_chain_and_its_jumps_are_removed() {
        let docker = "-P FORWARD DROP\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n";
        assert_eq!(removal(docker), None);

        let input = removal(&format!("{docker}-N XEBEC-FORWARD\n-A FORWARD -j XEBEC-FORWARD\n")).unwrap();
        assert_eq!(input, "*filter\n-D FORWARD -j XEBEC-FORWARD\n-F XEBEC-FORWARD\n-X XEBEC-FORWARD\nCOMMIT\n");
    }
}
