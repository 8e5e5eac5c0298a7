//! The kernel's connection tracking: its settings, and the listing and deletion of flows. Without the program `conntrack`, flows
//! time out by themselves.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use tokio::process::Command;
use xebec_node_core::proxy::{Family, UdpTarget};

use crate::{kernel::set_sysctl, process};

const SETTINGS_DIR: &str = "/proc/sys/net/netfilter";
/// kube-proxy's `--conntrack-min`.
const ENTRIES_MIN: u64 = 131_072;
/// The default of `--conntrack-max-per-core`.
pub(crate) const ENTRIES_PER_CORE: u64 = 32_768;
/// kube-proxy's bound on the size that follows from the CPUs. A larger table would take much of a large machine's memory.
const ENTRIES_MAX: u64 = 1 << 20;
/// kube-proxy's, in seconds. By the kernel's 60 s, a half-closed connection loses its NAT before a late response.
const TIMEOUTS: [(&str, &str); 2] =
    [("nf_conntrack_tcp_timeout_close_wait", "3600"), ("nf_conntrack_tcp_timeout_established", "86400")];

/// The settings exist only once a rule has loaded the kernel's module.
pub(crate) fn tune(entries_per_core: u64) {
    let dir = Path::new(SETTINGS_DIR);
    for (name, seconds) in TIMEOUTS {
        set_sysctl(&dir.join(name), seconds);
    }

    // The size is only ever raised, and can be set only in the host's own network namespace.
    let path = dir.join("nf_conntrack_max");
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let wanted = table_size(entries_per_core, cores);
    let current = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<u64>().ok());
    if entries_per_core > 0 && current.is_some_and(|current| current < wanted) {
        set_sysctl(&path, &wanted.to_string());
    }
}

/// An operator who asks for more than the default gets it.
fn table_size(entries_per_core: u64, cores: u64) -> u64 {
    let entries = entries_per_core.saturating_mul(cores).max(ENTRIES_MIN);
    if entries_per_core > ENTRIES_PER_CORE { entries } else { entries.min(ENTRIES_MAX) }
}

pub(crate) async fn list_udp<A: Family>() -> io::Result<String> {
    let mut conntrack = Command::new("conntrack");
    conntrack.args(["-L", "-f", &A::NAME.to_lowercase(), "-p", "udp"]);
    let listing = process::output(&mut conntrack, &[], process::TIMEOUT).await?;
    Ok(String::from_utf8_lossy(&listing).into_owned())
}

pub(crate) async fn delete_udp<A: Family>(target: &UdpTarget<A>) -> io::Result<()> {
    let mut conntrack = Command::new("conntrack");
    conntrack.args(["-D", "-f", &A::NAME.to_lowercase(), "-p", "udp", "--orig-port-dst", &target.port.to_string()]);
    for (flag, address) in [("--orig-dst", target.address), ("--reply-src", target.endpoint)] {
        conntrack.args(address.iter().flat_map(|address| [flag.to_owned(), address.to_string()]));
    }
    delete(conntrack).await
}

/// Some of the UDP flows of a server on this node.
#[derive(Clone, Copy)]
pub(crate) enum ServerFlows {
    /// It answers them itself.
    Local,
    /// Destination NAT sends them elsewhere.
    Redirected,
    /// They began with its response, since the query's entry had been deleted.
    Reversed,
}

pub(crate) async fn delete_udp_of_server(server: SocketAddr, flows: ServerFlows) -> io::Result<()> {
    let family = if server.is_ipv4() { "ipv4" } else { "ipv6" };
    let address = &server.ip().to_string();
    let port = &server.port().to_string();

    let mut conntrack = Command::new("conntrack");
    conntrack.args(["-D", "-f", family, "-p", "udp"]);
    match flows {
        ServerFlows::Local => conntrack.args(["--orig-dst", address, "--orig-port-dst", port, "--reply-src", address]),
        ServerFlows::Redirected => conntrack.args(["--orig-dst", address, "--orig-port-dst", port, "--dst-nat"]),
        ServerFlows::Reversed => conntrack.args(["--orig-src", address, "--orig-port-src", port]),
    };
    delete(conntrack).await
}

/// Deletes the flows from and to an address, also those through a Service.
pub(crate) async fn delete_of_address(address: IpAddr) -> io::Result<()> {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    for side in ["--orig-src", "--reply-src"] {
        let mut conntrack = Command::new("conntrack");
        conntrack.args(["-D", "-f", family, side, &address.to_string()]);
        delete(conntrack).await?;
    }
    Ok(())
}

async fn delete(mut conntrack: Command) -> io::Result<()> {
    match process::output(&mut conntrack, &[], process::TIMEOUT).await {
        // It also exits with an error when there was nothing to delete.
        Err(error) if error.kind() != io::ErrorKind::Other => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_size_of_the_table_stops_growing_with_the_cores() {
        assert_eq!([1, 8, 256].map(|cores| table_size(ENTRIES_PER_CORE, cores)), [131_072, 262_144, 1_048_576]);
        assert_eq!(table_size(65_536, 64), 4_194_304);
    }
}
