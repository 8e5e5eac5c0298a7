//! The two servers that are compared: a real etcd, and this crate's.

use std::env;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tonic::transport::Channel;
use xebec_proto::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};

use crate::differential::generate::CLIENTS;
use crate::processes::Cluster;

/// Timings that both servers get, since the smallest time to live of a lease follows from them.
const TIMINGS: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=1000"];

/// A server under comparison.
pub struct Server {
    /// One connection for each client, one more for watches.
    pub channels: Vec<Channel>,
    /// Of this server alone.
    cluster: Cluster,
}

/// Whether there is an etcd to compare with. If not, the calling test is reported as skipped and must return.
#[track_caller]
pub fn has_etcd() -> bool {
    env::var_os("ETCD_BIN").is_some() || xebec_machine::skip::program("etcd").is_some()
}

/// The real etcd: `$ETCD_BIN`, or the one in the path.
///
/// # Panics
/// If there is none: a comparison with nothing proves nothing.
pub fn etcd_binary() -> PathBuf {
    if let Some(named) = env::var_os("ETCD_BIN") {
        let named = PathBuf::from(named);
        assert!(named.is_file(), "ETCD_BIN names {}, which is no file", named.display());
        return named;
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).map(|dir| dir.join("etcd")).find(|file| file.is_file());
    found.expect("no etcd to compare with: install the package etcd-server (`cargo xtask test` does), or set ETCD_BIN")
}

/// Slots for etcd members, none started. In memory where possible, since this compares responses and not disks.
pub fn etcds(size: usize, more_flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepared(size, more_flags);
    let shm = Path::new("/dev/shm");
    if shm.is_dir() {
        cluster.dir = TempDir::new_in(shm).unwrap();
    }
    cluster
}

/// Starts an etcd in the place of a member of ours, with the flags that [`Cluster::start_with`] gives.
pub fn start_etcd(cluster: &mut Cluster, number: usize, flags: &[String]) {
    let client = cluster.client_url(number);
    let peer = cluster.peer_url(number);
    // Where the cluster looks for it.
    let log = File::create(cluster.dir.path().join(format!("m{number}.log"))).unwrap();
    let child = Command::new(etcd_binary())
        .arg(format!("--name=m{number}"))
        .arg(format!("--data-dir={}", cluster.data_dir(number).display()))
        .args([format!("--listen-client-urls={client}"), format!("--advertise-client-urls={client}")])
        .args([format!("--listen-peer-urls={peer}"), format!("--initial-advertise-peer-urls={peer}")])
        .args(flags)
        .args(&cluster.more_flags)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    cluster.members[number] = Some(child);
}

/// The version that a server says it has, as numbers.
pub async fn version(channel: &Channel) -> (u32, u32) {
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let version = maintenance.status(StatusRequest {}).await.unwrap().into_inner().version;
    let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

impl Server {
    pub async fn etcd(more_flags: &[&str]) -> Server {
        let mut cluster = etcds(1, &with_timings(more_flags));
        let initial = cluster.initial_cluster([0]);
        start_etcd(&mut cluster, 0, &[format!("--initial-cluster={initial}")]);
        Server::ready(cluster).await
    }

    pub async fn xebec(more_flags: &[&str]) -> Server {
        Server::ready(Cluster::with_flags(1, &with_timings(more_flags))).await
    }

    async fn ready(cluster: Cluster) -> Server {
        let server = Server { channels: (0..=CLIENTS).map(|_| cluster.channel(0)).collect(), cluster };
        server.cluster.ready(0).await;
        server
    }
}

fn with_timings<'f>(more_flags: &[&'f str]) -> Vec<&'f str> {
    TIMINGS.iter().chain(more_flags).copied().collect()
}
