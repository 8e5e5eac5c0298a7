//! The raw sockets of ARP and NDP. No interface gets the address: its packets only have to arrive, for the proxy to translate.
//!
//! `listen` opens a family's socket with its first address, and joins an IPv6 address's solicited-node multicast group,
//! to which requests for it are sent. `receive` returns the next request or announcement, and the other methods
//! each send one kind of packet.
//!
//! - NDP is sent with hop limit 255, and any other is discarded: it has passed a router (RFC 4861, 7.1).
//! - A solicitation from the unspecified address has no sender to reply to, so the advertisement goes to all nodes.
//! - The receive loop yields to the runtime, so that a flood of other packets cannot delay announcements.

use std::{
    collections::BTreeSet,
    io::{self, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd as _,
};

use nix::sys::socket::{ControlMessageOwned, LinkAddr, MsgFlags, SockaddrIn6, SockaddrLike, recvmsg, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{Interest, unix::AsyncFd};
use xebec_node_core::{
    announcement::{self, Heard, Mac},
    cluster_view::{ClusterView, STALE_NOTICE},
    restart_notice,
};

const ETH_P_ARP: u16 = 0x0806;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const NDP_HOP_LIMIT: u8 = 255;
/// Where an Ethernet frame has its source.
const ETHERNET_SOURCE: std::ops::Range<usize> = 6..12;
/// What is read of a packet, in bytes.
const PACKET_BYTES: usize = 128;

/// An Ethernet interface.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) mac: Mac,
    address: LinkAddr,
    /// This machine's address in the announced one's subnet.
    machine: IpAddr,
}

impl Link {
    pub(super) fn find(name: &str, machine: IpAddr) -> Option<Self> {
        let mut entries = nix::ifaddrs::getifaddrs().ok()?.filter(|entry| entry.interface_name == name);
        let address = entries.find_map(|entry| entry.address?.as_link_addr().copied())?;
        Some(Self { mac: address.addr()?, address, machine })
    }

    pub(super) fn index(&self) -> usize {
        self.address.ifindex()
    }
}

/// Who has sent a packet.
#[derive(Clone, Copy)]
pub(super) enum Sender {
    Arp(Mac, Ipv4Addr),
    Ndp(Ipv6Addr),
}

/// A packet about an address.
pub(super) struct Received {
    pub(super) heard: Heard,
    pub(super) sender: Sender,
    /// Of its interface, or 0 if NDP came from a global address.
    pub(super) index: usize,
    /// The address in its restart notice.
    pub(super) restarting: Option<IpAddr>,
    /// Whether it has a stale notice.
    pub(super) is_stale: bool,
}

/// Each is opened with its family's first address.
#[derive(Default)]
pub(super) struct Sockets {
    arp: Option<AsyncFd<Socket>>,
    ndp: Option<AsyncFd<Socket>>,
    /// The multicast groups that were joined, each with its interface.
    groups: BTreeSet<(Ipv6Addr, u32)>,
}

impl Sockets {
    pub(super) fn listen(&mut self, address: IpAddr, link: &Link) -> io::Result<()> {
        #[allow(deprecated, reason = "a Socket owns its descriptor, which is all that the unsafe successor demands")]
        let open = |domain, protocol| AsyncFd::new(Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?);

        match (address, &self.ndp) {
            (IpAddr::V4(_), _) if self.arp.is_none() => {
                self.arp = Some(open(Domain::PACKET, i32::from(ETH_P_ARP.to_be()).into())?)
            }
            (IpAddr::V4(_), _) => {}
            (IpAddr::V6(_), None) => {
                let socket = open(Domain::IPV6, Protocol::ICMPV6)?;
                socket.get_ref().set_recv_hoplimit_v6(true)?;
                socket.get_ref().set_unicast_hops_v6(NDP_HOP_LIMIT.into())?;
                socket.get_ref().set_multicast_hops_v6(NDP_HOP_LIMIT.into())?;
                socket.get_ref().set_multicast_loop_v6(false)?;
                self.ndp = Some(socket);
                return self.listen(address, link);
            }
            (IpAddr::V6(address), Some(socket)) => {
                let (group, index) = group_of(address, link);
                if !self.groups.contains(&(group, index)) {
                    socket.get_ref().join_multicast_v6(&group, index)?;
                    self.groups.insert((group, index));
                }
            }
        }
        Ok(())
    }

    /// Leaves the groups that none of these addresses needs. Addresses with the same last three bytes share one.
    pub(super) fn retain<'a>(&mut self, addresses: impl Iterator<Item = (IpAddr, &'a Link)>) {
        let Some(socket) = &self.ndp else { return };
        let mut needed = BTreeSet::new();
        for (address, link) in addresses {
            if let IpAddr::V6(address) = address {
                needed.insert(group_of(address, link));
            }
        }

        for (group, index) in self.groups.extract_if(.., |joined| !needed.contains(joined)) {
            if let Err(error) = socket.get_ref().leave_multicast_v6(&group, index) {
                tracing::debug!(%group, %error, "failed to leave a multicast group");
            }
        }
    }

    pub(super) async fn receive(&self) -> Received {
        let arp = next(&self.arp, |frame, from: LinkAddr| {
            let (heard, (mac, address)) = announcement::parse_arp(frame)?;
            let restarting = restart_notice::decode(frame);
            let is_stale = frame.ends_with(STALE_NOTICE);
            Some(Received { heard, sender: Sender::Arp(mac, address), index: from.ifindex(), restarting, is_stale })
        });
        let ndp = next(&self.ndp, |message, from: SockaddrIn6| {
            let heard = announcement::parse_ndp(message)?;
            let restarting = restart_notice::decode(message);
            let is_stale = message.ends_with(STALE_NOTICE);
            Some(Received {
                heard,
                sender: Sender::Ndp(from.ip()),
                index: from.scope_id() as usize,
                restarting,
                is_stale,
            })
        });
        tokio::select! {
            heard = arp => heard,
            heard = ndp => heard,
        }
    }

    /// Tells all hosts that this node has the address.
    pub(super) fn announce(&self, address: IpAddr, link: &Link, view: ClusterView) {
        let mut packet = announcement_of(address, link);
        if view == ClusterView::Stale {
            packet.extend(STALE_NOTICE);
        }
        self.send(address, link, &packet, ALL_NODES);
    }

    pub(super) fn announce_restart(&self, address: IpAddr, link: &Link) {
        let packet = [announcement_of(address, link), restart_notice::encode(link.machine)].concat();
        self.send(address, link, &packet, ALL_NODES);
    }

    /// Tells one host that `holder` has the address.
    pub(super) fn reply(&self, address: IpAddr, link: &Link, holder: Mac, to: Sender) {
        match (address, to) {
            (IpAddr::V4(target), Sender::Arp(mac, sender)) => {
                let mut frame = announcement::arp(holder, target, Some((mac, sender)));
                // A switch would otherwise learn that the holder is at this node's port.
                frame[ETHERNET_SOURCE].copy_from_slice(&link.mac);
                self.send(address, link, &frame, ALL_NODES);
            }
            (IpAddr::V6(target), Sender::Ndp(sender)) => {
                let to = if sender.is_unspecified() { ALL_NODES } else { sender };
                self.send(address, link, &announcement::advertisement(holder, target, to == sender), to);
            }
            _ => {}
        }
    }

    /// Asks who has a machine's own address, to which its kernel replies.
    pub(super) fn probe(&self, machine: IpAddr, link: &Link) {
        let to = if let IpAddr::V6(machine) = machine { announcement::solicited_node(machine) } else { ALL_NODES };
        self.send(machine, link, &restart_notice::probe(link.mac, machine), to);
    }

    /// An ARP frame has its destination in it.
    fn send(&self, address: IpAddr, link: &Link, packet: &[u8], ndp_destination: Ipv6Addr) {
        let sent = match (address, &self.arp, &self.ndp) {
            (IpAddr::V4(_), Some(socket), _) => sendto(socket.as_raw_fd(), packet, &link.address, MsgFlags::empty()),
            (IpAddr::V6(_), _, Some(socket)) => {
                let destination = SockaddrIn6::from(SocketAddrV6::new(ndp_destination, 0, 0, link.index() as u32));
                sendto(socket.as_raw_fd(), packet, &destination, MsgFlags::empty())
            }
            _ => return,
        };

        if let Err(error) = sent {
            tracing::warn!(%address, %error, "failed to announce a load balancer's address");
        }
    }
}

fn announcement_of(address: IpAddr, link: &Link) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => announcement::arp(link.mac, address, None),
        IpAddr::V6(address) => announcement::advertisement(link.mac, address, false),
    }
}

fn group_of(address: Ipv6Addr, link: &Link) -> (Ipv6Addr, u32) {
    (announcement::solicited_node(address), link.index() as u32)
}

/// A packet's length and sender; `None` if its hop limit shows that it comes from beyond the link.
fn receive_on_link<A: SockaddrLike>(socket: &Socket, buffer: &mut [u8]) -> io::Result<Option<(usize, A)>> {
    let mut control = nix::cmsg_space!(i32);
    let mut buffers = [IoSliceMut::new(buffer)];
    let message = recvmsg::<A>(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::empty())?;

    let is_routed =
        |entry| matches!(entry, ControlMessageOwned::Ipv6HopLimit(hops) if hops != i32::from(NDP_HOP_LIMIT));
    if message.cmsgs()?.any(is_routed) {
        return Ok(None);
    }
    Ok(message.address.map(|from| (message.bytes, from)))
}

/// The next packet that `parse` takes; never, without a socket.
async fn next<A: SockaddrLike, T>(socket: &Option<AsyncFd<Socket>>, parse: impl Fn(&[u8], A) -> Option<T>) -> T {
    let Some(socket) = socket else { return std::future::pending().await };
    let mut buffer = [0; PACKET_BYTES];
    loop {
        // Other packets must not keep the announcements from being sent.
        tokio::task::coop::consume_budget().await;

        let received = socket.async_io(Interest::READABLE, |socket| receive_on_link::<A>(socket, &mut buffer)).await;
        if let Some(parsed) =
            received.ok().flatten().and_then(|(length, from)| parse(&buffer[..length.min(PACKET_BYTES)], from))
        {
            return parsed;
        }
    }
}
