//! Checks before `init`, `join` or `restore` changes anything. Each failure is one sentence with its remedy.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use nix::sys::{statfs, statvfs};
use tonic::transport::{Channel, Endpoint};
use xebec_installer_core::advice::CLOCK_SKEW_MAX;
use xebec_machine::{preflight, shell};
use xebec_pki::TlsConnector;
use xebec_proto::cri::{VersionRequest, runtime_service_client::RuntimeServiceClient};

use super::{
    API_PORT, JOIN_PORT, KUBELET_PORT, Machine, NODE_BALANCER_PORT_BESIDE_MASTER, STORE_CLIENT_PORT, STORE_PEER_PORT,
    config::Config, interface::Interface, pod_network,
};

const FREE_BYTES_MIN: u64 = 2 << 30;
/// 2026-01-01. A clock before that has never been set.
const CLOCK_UNIX_SECONDS_MIN: i64 = 1_767_225_600;
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs every check for the machine's future roles, and reports all failures at once.
pub async fn check(machine: &Machine, is_master: bool, is_node: bool) -> Result<()> {
    let mut results = check_host(machine, is_master, is_node).await?;
    if is_node {
        results.extend(pod_network::check(machine).await);
    }
    report(results)
}

/// As [`check`], for a machine that has yet to learn its cluster's pod range, and whose plugin provides the network.
pub async fn check_without_pod_network(machine: &Machine, is_master: bool, is_node: bool) -> Result<()> {
    report(check_host(machine, is_master, is_node).await?)
}

async fn check_host(machine: &Machine, is_master: bool, is_node: bool) -> Result<Vec<Result<()>>> {
    ensure!(preflight::is_root(), "this command needs root; run it with sudo");

    let installed = &machine.installation;
    let mut results = vec![check_address(machine), check_clock_is_set()];
    // A repair must be possible on a disk that has filled since.
    if installed.master.is_none() && installed.node.is_none() {
        results.push(check_disk(&machine.config.data_dir));
    }

    // An installed service that keeps restarting holds its ports now and then.
    let mut ports = Vec::new();
    if is_master {
        if installed.master.is_none() {
            ports.extend([API_PORT, STORE_CLIENT_PORT, STORE_PEER_PORT, JOIN_PORT]);
        }
        results.push(check_program("tar", "tar"));
        if !machine.config.backup.recipients.is_empty() {
            results.push(check_program("age", "age"));
        }
        if let Some(address) = machine.virtual_ip() {
            results.push(Interface::of(address).map(drop));
        }
    }

    if is_node {
        if installed.node.is_none() {
            ports.extend([KUBELET_PORT, if is_master { NODE_BALANCER_PORT_BESIDE_MASTER } else { API_PORT }]);
        }
        let programs = [("ip", "iproute2"), ("conntrack", "conntrack")];
        results.extend(programs.map(|(program, package)| check_program(program, package)));
        results.extend([check_nftables(), check_cgroups(), check_runtime(&machine.config).await]);
    }

    results.extend(ports.iter().map(|port| preflight::check_port_free((Ipv4Addr::UNSPECIFIED, *port).into())));
    Ok(results)
}

fn report(results: Vec<Result<()>>) -> Result<()> {
    let failures: Vec<_> = results.into_iter().filter_map(Result::err).map(|error| format!("\n  - {error}")).collect();
    ensure!(failures.is_empty(), "this machine is not ready, and nothing was changed:{}", failures.concat());
    Ok(())
}

/// Compares this machine's clock with a master's.
pub fn check_clock(master: Timestamp, own: Timestamp) -> Result<()> {
    let skew = own.duration_since(master).abs();
    let seconds = skew.as_secs();
    ensure!(
        skew <= CLOCK_SKEW_MAX,
        "this machine's clock is {seconds} s from the master's; synchronize both (timedatectl set-ntp true)"
    );
    Ok(())
}

/// The time by an API server's clock.
pub async fn server_time(client: &kube::Client) -> Result<Timestamp> {
    let response = client.send(http::Request::get("/livez").body(kube::client::Body::empty())?).await?;
    let date = response.headers().get(http::header::DATE).context("the master sent no date")?;
    Ok(jiff::fmt::rfc2822::parse(date.to_str()?)?.timestamp())
}

pub fn has_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

pub fn check_clock_is_set() -> Result<()> {
    let now = Timestamp::now();
    ensure!(now.as_second() >= CLOCK_UNIX_SECONDS_MIN, "the clock says {now:.0}; set it (timedatectl set-ntp true)");
    Ok(())
}

fn check_address(machine: &Machine) -> Result<()> {
    let address = machine.installation.address;
    let cluster = &machine.config.cluster;

    let is_own = has_address(address) && !address.is_unspecified() && !address.is_loopback();
    ensure!(is_own, "{address} is not an address at which other machines reach this one; pass another with --address");
    ensure!(
        machine.virtual_ip() != Some(address),
        "the virtual IP is this machine's own address; choose an unused one"
    );

    for (key, range) in [("podCIDR", cluster.pod_cidr), ("serviceCIDR", cluster.service_cidr)] {
        ensure!(!range.contains(&address), "{address} is inside cluster.{key} {range}; choose another range");
    }
    Ok(())
}

fn check_disk(data_dir: &Path) -> Result<()> {
    let existing = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let dir = data_dir.display();
    let kind = statfs::statfs(existing)?.filesystem_type();
    ensure!(kind != statfs::TMPFS_MAGIC, "{dir} is in memory; set dataDir to a directory on a disk");
    let space = statvfs::statvfs(existing)?;
    let free_bytes = space.blocks_available() * space.fragment_size();
    ensure!(free_bytes >= FREE_BYTES_MIN, "{dir} has {} MiB free; free 2 GiB, or set dataDir", free_bytes >> 20);
    Ok(())
}

fn check_program(program: &str, package: &str) -> Result<()> {
    ensure!(shell::find_program(program).is_some(), "{program} is not installed; install the package {package}");
    Ok(())
}

fn check_nftables() -> Result<()> {
    check_program("nft", "nftables")?;
    ensure!(shell::succeeds("nft", &["list", "tables"]), "the kernel has no nftables; load the module nf_tables");
    Ok(())
}

fn check_cgroups() -> Result<()> {
    let unified = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    for controller in ["cpu", "memory", "pids"] {
        let is_v1 = Path::new("/sys/fs/cgroup").join(controller).join("tasks").exists();
        if !is_v1 && !unified.split_whitespace().any(|name| name == controller) {
            bail!("the cgroup controller {controller} is missing; boot with cgroup_enable={controller}");
        }
    }
    Ok(())
}

async fn check_runtime(config: &Config) -> Result<()> {
    let responds = runtime(config).version(VersionRequest::default()).await.is_ok();
    ensure!(
        responds,
        "no container runtime serves CRI v1 at {}; install and start containerd, and remove `cri` from its disabled_plugins",
        runtime_socket(config)
    );
    Ok(())
}

fn runtime_socket(config: &Config) -> &str {
    config
        .node_arg("container-runtime-endpoint")
        .unwrap_or("/run/containerd/containerd.sock")
        .trim_start_matches("unix://")
}

/// A client of the node's container runtime.
pub fn runtime(config: &Config) -> RuntimeServiceClient<Channel> {
    let connector = TlsConnector::plaintext().through_socket(Path::new(runtime_socket(config)));
    RuntimeServiceClient::new(
        Endpoint::from_static("http://runtime").timeout(RUNTIME_TIMEOUT).connect_with_connector_lazy(connector),
    )
}

/// The source address of the route to `peer`; of the default route without one.
pub fn source_address(peer: Option<IpAddr>) -> Result<IpAddr> {
    // Connecting a UDP socket only looks up the route; nothing is sent.
    let towards = |peer: IpAddr| {
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect((peer, API_PORT))?;
        socket.local_addr()
    };

    let found = match peer {
        Some(peer) => towards(peer),
        // Documentation addresses (RFC 5737, RFC 3849).
        None => towards(Ipv4Addr::new(203, 0, 113, 1).into())
            .or_else(|_| towards(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into())),
    };
    Ok(found.context("failed to find this machine's address by its routes; pass --address")?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_may_differ_by_a_minute_either_way() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        assert_eq!(
            [939, 940, 1060, 1061].map(|own| check_clock(at(1000), at(own)).is_ok()),
            [false, true, true, false]
        );
    }

    #[tokio::test]
    async fn a_failed_check_names_the_cause_and_the_remedy() {
        let config = crate::machine::config::Config::parse(
            "args: {node: [container-runtime-endpoint=unix:///nonexistent.sock]}",
        )
        .unwrap();
        let runtime = check_runtime(&config).await.unwrap_err().to_string();
        assert!(runtime.contains("at /nonexistent.sock; install and start containerd"), "{runtime}");
        assert!(check_disk(Path::new("/dev/shm/new/dir")).unwrap_err().to_string().contains("in memory; set dataDir"));
    }
}
