//! Keeps the routes to the other nodes' pods, and the VXLAN device if one is needed.
//!
//! The routes carry a protocol number of their own, by which a restarted agent recognizes its earlier ones, and removes
//! only those.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use nix::sys::socket::SockaddrStorage;
use rtnetlink::Handle;
use tokio::{process::Command, sync::Notify};
use tokio_util::task::AbortOnDropHandle;
use xebec_api::typed::pod_cidr;
use xebec_client::cache::Cache;
use xebec_node_core::pod_network::{self, DEVICE, Hop, Mode, PROTOCOL, Peer};

use crate::process;

/// Pause after a failed change.
const RETRY: Duration = Duration::from_secs(2);
/// Time between two looks for routes that another program has removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Why the routing table cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Netlink is not available.
    #[error("netlink: {0}")]
    Socket(#[from] std::io::Error),
    /// The kernel rejected.
    #[error("netlink: {0}")]
    Refused(#[from] rtnetlink::Error),
}

/// `changed` must be notified when `mode` changes.
pub async fn follow(
    node_name: String,
    mode: impl Fn() -> Mode,
    changed: Arc<Notify>,
    cluster: Vec<IpNet>,
    nodes: Cache<Node>,
) {
    let wake = changed.clone();
    nodes.on_change(move |change| {
        // An API server without projections also sends the updates that change neither ranges nor addresses.
        if change.old.as_deref().map(Peer::of) != change.new.as_deref().map(Peer::of) {
            wake.notify_one();
        }
    });
    nodes.synced().await;

    let mut applied = BTreeMap::new();
    let mut ignored = BTreeSet::new();
    loop {
        let (own, others): (Vec<_>, Vec<_>) =
            nodes.list().into_iter().partition(|node| node.metadata.name.as_ref() == Some(&node_name));
        let own = own.first().map(|node| Peer::of(node)).unwrap_or_default();
        let routable = pod_cidr::routable(others.iter().map(AsRef::as_ref), &cluster, &own.ranges);
        warn_of_ignored(&others, &routable, &mut ignored);
        let peers = routable.into_iter().map(|(node, range)| Peer { ranges: vec![range], ..Peer::of(node) }).collect();

        let pause = match reconcile(mode(), &own, peers, &mut applied).await {
            Ok(()) => CHECK_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "failed to set up routes to other nodes' pods; retrying");
                applied.clear();
                RETRY
            }
        };
        tokio::time::timeout(pause, changed.notified()).await.ok();
    }
}

/// Warns once of each range that gets no route.
fn warn_of_ignored(nodes: &[Arc<Node>], routable: &[(&Node, IpNet)], known: &mut BTreeSet<(String, IpNet)>) {
    let key = |node: &Node, range| (node.metadata.name.clone().unwrap_or_default(), range);
    let mut ignored: BTreeSet<_> =
        nodes.iter().flat_map(|node| pod_cidr::claimed(node).into_iter().map(move |range| key(node, range))).collect();
    for (node, range) in routable {
        ignored.remove(&key(node, *range));
    }

    for (node, range) in ignored.difference(known) {
        tracing::warn!(node, %range, "podCIDR is not routed: outside --cluster-cidr, not of a node's size, or in use");
    }
    *known = ignored;
}

async fn reconcile(mode: Mode, own: &Peer, others: Vec<Peer>, applied: &mut BTreeMap<IpNet, Hop>) -> io::Result<()> {
    let interfaces = interfaces()?;
    let links: Vec<IpNet> = interfaces.iter().map(|(_, subnet)| *subnet).collect();
    let mut wanted = pod_network::hops(mode, &links, others);
    let is_tunnel = |hop: &Hop| matches!(hop, Hop::Tunnel(_));
    // The tunnel needs this node's own range, which comes with its next change.
    wanted.retain(|_, hop| !(is_tunnel(hop) && own.ranges.is_empty()));

    let mut device = String::new();
    if wanted.values().any(is_tunnel) && nix::net::if_::if_nametoindex(DEVICE).is_err() {
        let address = own.addresses.first().copied();
        let (interface, subnet) = (interfaces.iter().find(|(_, subnet)| Some(subnet.addr()) == address))
            .ok_or_else(|| io::Error::other("VXLAN needs the node's InternalIP on one of its interfaces"))?;
        device = pod_network::create_device(subnet.addr(), interface);
    }
    if device.is_empty() && wanted.values().any(is_tunnel) {
        for range in broken_tunnels(applied).await? {
            applied.remove(&range);
        }
    }
    let (ip, bridge) = pod_network::commands(&own.ranges, &present().await?, applied, &wanted);

    // `-force`: one node's trouble does not hold up the others.
    let mut result = Ok(());
    for (program, input) in
        [("ip", device + &ip), ("bridge", bridge)].into_iter().filter(|(_, input)| !input.is_empty())
    {
        let ran =
            process::output(Command::new(program).args(["-force", "-batch", "-"]), input.as_bytes(), process::TIMEOUT)
                .await;
        result = result.and(ran.map(drop));
    }

    if result.is_ok() && *applied != wanted {
        tracing::info!(
            routes = wanted.len(),
            tunnels = wanted.values().filter(|hop| is_tunnel(hop)).count(),
            "pod routes changed"
        );
    }
    *applied = wanted;
    result
}

/// Those whose entries another program has removed.
async fn broken_tunnels(applied: &BTreeMap<IpNet, Hop>) -> io::Result<Vec<IpNet>> {
    let list = async |program: &str, table: &str| {
        let listed =
            process::output(Command::new(program).args([table, "show", "dev", DEVICE]), &[], process::TIMEOUT).await?;
        io::Result::Ok(String::from_utf8_lossy(&listed).into_owned())
    };
    Ok(pod_network::broken_tunnels(applied, &list("ip", "neigh").await?, &list("bridge", "fdb").await?))
}

/// Removes our routes and the VXLAN device.
pub(crate) async fn remove_all() -> io::Result<()> {
    let mut commands: String =
        present().await?.iter().map(|range| format!("route del {range} proto {PROTOCOL}\n")).collect();
    if nix::net::if_::if_nametoindex(DEVICE).is_ok() {
        commands += &format!("link del {DEVICE}\n");
    }
    process::output(Command::new("ip").args(["-force", "-batch", "-"]), commands.as_bytes(), process::TIMEOUT)
        .await
        .map(drop)
}

/// The ranges of our routes in the kernel.
async fn present() -> io::Result<BTreeSet<IpNet>> {
    destinations(PROTOCOL).await
}

/// Of the kernel's routes with this protocol number.
pub(crate) async fn destinations(protocol: &str) -> io::Result<BTreeSet<IpNet>> {
    let listed = process::output(
        Command::new("ip").args(["route", "show", "table", "all", "proto", protocol]),
        &[],
        process::TIMEOUT,
    )
    .await?;
    Ok(String::from_utf8_lossy(&listed).lines().filter_map(pod_network::listed_destination).collect())
}

/// Each address of this host with its prefix length, and its interface.
pub(crate) fn interfaces() -> io::Result<Vec<(String, IpNet)>> {
    let ip = |address: Option<SockaddrStorage>| {
        let ipv4 = address?.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        ipv4.or(address?.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    let subnets = nix::ifaddrs::getifaddrs()?.filter_map(|entry| {
        Some((entry.interface_name, IpNet::with_netmask(ip(entry.address)?, ip(entry.netmask)?).ok()?))
    });
    Ok(subnets.collect())
}

/// A netlink handle, and the task that serves it as long as it is kept.
pub(crate) fn connect() -> Result<(Handle, AbortOnDropHandle<()>), Error> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    Ok((handle, AbortOnDropHandle::new(tokio::spawn(connection))))
}
