//! How a node reaches the other nodes' pods: by a plain route over a shared link, or through VXLAN (ADR 0052).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    str::FromStr,
};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use xebec_api::typed::pod_cidr;
use xebec_api::typed::pod_network::{AUTO, MODE_KEY};

/// The VXLAN device.
pub const DEVICE: &str = "xebec-vxlan";
/// The protocol number of our routes (`ip route list proto 88`); numbers from 64 on are free for anyone.
pub const PROTOCOL: &str = "88";
/// Linux's default UDP port of VXLAN, as flannel and Cilium use it.
pub const PORT: u16 = 8472;
/// The VXLAN network identifier.
pub const NETWORK_ID: u32 = 1;

/// `--pod-network`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Routes to the nodes on a shared link, and VXLAN to the others.
    Auto,
    /// VXLAN to all, for networks that drop packets with a pod's address.
    Vxlan,
    /// The cloud routes the pods' ranges.
    Cloud,
    /// Another CNI plugin does everything.
    None,
}

impl FromStr for Mode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = [("auto", Self::Auto), ("vxlan", Self::Vxlan), ("cloud", Self::Cloud), ("none", Self::None)];
        all.into_iter().find(|(name, _)| *name == text).map(|(_, mode)| mode).ok_or("use auto, vxlan, cloud or none")
    }
}

/// What the network needs to know of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Its pods' ranges.
    pub ranges: Vec<IpNet>,
    /// Its internal addresses; VXLAN runs between the first ones.
    pub addresses: Vec<IpAddr>,
}

impl Peer {
    /// A node that is not ready is a peer still: its pods may be running.
    pub fn of(node: &Node) -> Self {
        let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref()).into_iter().flatten();
        let internal = addresses.filter(|address| address.type_ == "InternalIP");
        Self {
            ranges: pod_cidr::claimed(node),
            addresses: internal.filter_map(|address| address.address.parse().ok()).collect(),
        }
    }
}

/// The next hop to a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hop {
    /// The node at this address, on a shared link.
    Direct(IpAddr),
    /// Through VXLAN to the node at this address.
    Tunnel(IpAddr),
}

/// The next hop to each range of the other nodes. `links` are the subnets of this node's interfaces.
pub fn hops(mode: Mode, links: &[IpNet], peers: impl IntoIterator<Item = Peer>) -> BTreeMap<IpNet, Hop> {
    if !matches!(mode, Mode::Auto | Mode::Vxlan) {
        return BTreeMap::new();
    }

    let mut hops = BTreeMap::new();
    for peer in peers {
        for range in &peer.ranges {
            let is_neighbour = |address: &&IpAddr| {
                mode == Mode::Auto
                    && address.is_ipv4() == range.addr().is_ipv4()
                    && links.iter().any(|link| link.contains(*address))
            };
            let direct = peer.addresses.iter().find(is_neighbour).copied().map(Hop::Direct);
            hops.extend(direct.or(peer.addresses.first().copied().map(Hop::Tunnel)).map(|hop| (*range, hop)));
        }
    }
    hops
}

/// The MTU of new pods on a node whose address `own` is on an interface with `uplink_mtu`.
pub fn pod_mtu(mode: Mode, own: IpAddr, uplink_mtu: u32, hops: &BTreeMap<IpNet, Hop>) -> u32 {
    let has_tunnel = mode == Mode::Vxlan || hops.values().any(|hop| matches!(hop, Hop::Tunnel(_)));
    // The outer IP, UDP and VXLAN headers, and the inner Ethernet header.
    let overhead_bytes = if own.is_ipv4() { 50 } else { 70 };
    if has_tunnel { uplink_mtu.saturating_sub(overhead_bytes) } else { uplink_mtu }
}

/// The MAC of a node's VXLAN device follows from its address, so that nothing needs to be published.
fn mac(node: IpAddr) -> String {
    let bits = match node {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits() ^ (address.to_bits() >> 64),
    };
    bits.to_be_bytes()[11..].iter().fold("02".to_owned(), |text, byte| format!("{text}:{byte:02x}"))
}

/// The `ip` command that creates the VXLAN device on the interface that has the node's address.
pub fn create_device(own: IpAddr, interface: &str) -> String {
    format!(
        "link add {DEVICE} address {} type vxlan id {NETWORK_ID} local {own} dev {interface} dstport {PORT} nolearning\n",
        mac(own)
    )
}

/// The input of `ip -batch` and of `bridge -batch` that makes `wanted` of `applied`. `present` are the ranges of our routes
/// in the kernel.
pub fn commands(
    own_ranges: &[IpNet],
    present: &BTreeSet<IpNet>,
    applied: &BTreeMap<IpNet, Hop>,
    wanted: &BTreeMap<IpNet, Hop>,
) -> (String, String) {
    let mut ip = String::new();
    let mut bridge = String::new();
    for range in present.iter().filter(|range| !wanted.contains_key(range)) {
        ip += &format!("route del {range} proto {PROTOCOL}\n");
    }

    let changed: Vec<_> =
        wanted.iter().filter(|(range, hop)| !present.contains(range) || applied.get(range) != Some(hop)).collect();
    if changed.iter().any(|(_, hop)| matches!(hop, Hop::Tunnel(_))) {
        // The node's own packets get a source in its pods' range, so that the replies come back through the tunnel.
        for range in own_ranges {
            ip += &format!(
                "address replace {} dev {DEVICE}{}\n",
                IpNet::from(range.network()),
                if range.addr().is_ipv6() { " nodad" } else { "" }
            );
        }
        ip += &format!("link set {DEVICE} up\n");
    }

    for (range, hop) in changed {
        match hop {
            Hop::Direct(node) => ip += &format!("route replace {range} via {node} proto {PROTOCOL}\n"),
            Hop::Tunnel(node) => {
                let gateway = range.network();
                let mac = mac(*node);
                bridge += &format!("fdb replace {mac} dev {DEVICE} dst {node} self permanent\n");
                ip += &format!("neigh replace {gateway} lladdr {mac} dev {DEVICE} nud permanent\n");
                ip += &format!("route replace {range} via {gateway} dev {DEVICE} onlink proto {PROTOCOL}\n");
            }
        }
    }

    (ip, bridge)
}

/// Whether the ConfigMap with the cluster's choice says VXLAN. Routes fail on many networks, so a misspelt mode does not choose them.
pub fn chooses_vxlan(choice: &ConfigMap) -> bool {
    choice.data.as_ref().and_then(|data| data.get(MODE_KEY)).is_none_or(|mode| mode != AUTO)
}

/// The ranges whose tunnel lacks an entry. The texts are what `ip neigh show` and `bridge fdb show` print for the device.
pub fn broken_tunnels(applied: &BTreeMap<IpNet, Hop>, neighbors: &str, forwarding: &str) -> Vec<IpNet> {
    let gateways: BTreeSet<&str> = neighbors.lines().filter_map(|line| line.split(' ').next()).collect();
    let macs: BTreeSet<&str> = forwarding.lines().filter_map(|line| line.split(' ').next()).collect();

    let is_broken = |range: &IpNet, hop: &Hop| match hop {
        Hop::Tunnel(node) => !gateways.contains(&*range.network().to_string()) || !macs.contains(&*mac(*node)),
        Hop::Direct(_) => false,
    };
    applied.iter().filter(|(range, hop)| is_broken(range, hop)).map(|(range, _)| *range).collect()
}

/// The destination of a line of `ip route show`, which abbreviates the shortest and the longest prefixes.
pub fn listed_destination(line: &str) -> Option<IpNet> {
    match line.split(' ').next()? {
        "default" => if line.contains(':') { "::/0" } else { "0.0.0.0/0" }.parse().ok(),
        text => text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(ranges: &[&str], address: &str) -> Peer {
        Peer {
            ranges: ranges.iter().map(|range| range.parse().unwrap()).collect(),
            addresses: vec![address.parse().unwrap()],
        }
    }

    fn described(mode: Mode) -> Vec<String> {
        let peers = [peer(&["10.244.1.0/24", "fd00:1::/64"], "10.0.0.2"), peer(&["10.244.2.0/24"], "10.0.9.3")];
        hops(mode, &["10.0.0.1/24".parse().unwrap()], peers)
            .iter()
            .map(|(range, hop)| format!("{range} {hop:?}"))
            .collect()
    }

    #[test]
    fn pods_get_the_mtu_of_the_uplink_less_that_of_a_tunnel() {
        let own = "192.0.2.1".parse().unwrap();
        let with = |hop| BTreeMap::from([(IpNet::default(), hop)]);
        assert_eq!(pod_mtu(Mode::Auto, own, 1400, &with(Hop::Direct(own))), 1400);
        assert_eq!(pod_mtu(Mode::Auto, own, 1400, &with(Hop::Tunnel(own))), 1350);
        assert_eq!(pod_mtu(Mode::Vxlan, "fd00::1".parse().unwrap(), 1500, &BTreeMap::new()), 1430);
    }

    #[test]
    fn only_a_neighbour_with_an_address_of_the_family_gets_a_plain_route() {
        assert_eq!(
            described(Mode::Auto),
            ["10.244.1.0/24 Direct(10.0.0.2)", "10.244.2.0/24 Tunnel(10.0.9.3)", "fd00:1::/64 Tunnel(10.0.0.2)"]
        );
        assert!(described(Mode::Vxlan).iter().all(|hop| hop.contains("Tunnel")));
        assert!(described(Mode::Cloud).is_empty());
    }

    #[test]
    fn routes_that_are_in_place_cost_no_command_and_lost_ones_come_back() {
        let wanted = hops(Mode::Vxlan, &[], [peer(&["10.244.1.0/24"], "10.0.0.2")]);
        assert_eq!(commands(&[], &wanted.keys().copied().collect(), &wanted, &wanted), Default::default());
        let (ip, bridge) = commands(&[], &["10.244.7.0/24".parse().unwrap()].into(), &wanted, &wanted);
        assert!(
            ip.starts_with("route del 10.244.7.0/24") && ip.contains("route replace 10.244.1.0/24 via 10.244.1.0 "),
            "{ip}"
        );
        assert_eq!(bridge, "fdb replace 02:00:0a:00:00:02 dev xebec-vxlan dst 10.0.0.2 self permanent\n");
    }

    #[test]
    fn every_route_of_ours_is_recognized() {
        for (line, range) in [
            ("default via 10.0.0.2 dev eth0", "0.0.0.0/0"),
            ("default via fd00::2 dev eth0", "::/0"),
            ("10.0.0.7 via 10.0.0.2", "10.0.0.7/32"),
            ("10.244.1.0/24 via 10.0.0.2", "10.244.1.0/24"),
        ] {
            assert_eq!(listed_destination(line), Some(range.parse().unwrap()));
        }
    }

    #[test]
    fn a_tunnel_needs_its_neighbor_and_its_forwarding_entry() {
        let range: IpNet = "10.244.1.0/24".parse().unwrap();
        let node = "192.0.2.1".parse().unwrap();
        let applied = BTreeMap::from([(range, Hop::Tunnel(node))]);
        let neighbor = format!("10.244.1.0 lladdr {} PERMANENT", mac(node));
        let entry = format!("{} dst 192.0.2.1 self permanent", mac(node));

        assert!(broken_tunnels(&applied, &neighbor, &entry).is_empty());
        assert_eq!(broken_tunnels(&applied, "", &entry), [range]);
        assert_eq!(broken_tunnels(&applied, &neighbor, ""), [range]);
    }
}
