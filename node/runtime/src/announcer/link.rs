//! The raw sockets of ARP and NDP. No interface gets the address: its packets only have to arrive, for the proxy to translate.
//!
//! `listen` opens a family's socket with its first address, and joins an IPv6 address's solicited-node multicast group,
//! to which requests for it are sent. `receive` returns the next request or announcement, and `send` replies to one
//! host or announces to all.
//!
//! - NDP is sent with hop limit 255, since hosts discard any other.
//! - A solicitation from the unspecified address has no sender to reply to, so the advertisement goes to all nodes.
//! - The receive loop yields to the runtime, so that a flood of other packets cannot delay announcements.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd as _,
};

use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrIn6, SockaddrLike, recvfrom, sendto};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{Interest, unix::AsyncFd};
use xebec_node_core::announcement::{self, Heard, Mac};

const ETH_P_ARP: u16 = 0x0806;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// What is read of a packet, in bytes.
const PACKET_BYTES: usize = 128;

/// An Ethernet interface.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) mac: Mac,
    address: LinkAddr,
}

impl Link {
    pub(super) fn find(name: &str) -> Option<Self> {
        let mut entries = nix::ifaddrs::getifaddrs().ok()?.filter(|entry| entry.interface_name == name);
        let address = entries.find_map(|entry| entry.address?.as_link_addr().copied())?;
        Some(Self { mac: address.addr()?, address })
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

/// Each is opened with its family's first address.
#[derive(Default)]
pub(super) struct Sockets {
    arp: Option<AsyncFd<Socket>>,
    ndp: Option<AsyncFd<Socket>>,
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
                // Hosts accept neighbour discovery only with this hop limit.
                socket.get_ref().set_unicast_hops_v6(255)?;
                socket.get_ref().set_multicast_hops_v6(255)?;
                socket.get_ref().set_multicast_loop_v6(false)?;
                self.ndp = Some(socket);
                return self.listen(address, link);
            }
            (IpAddr::V6(address), Some(socket)) => {
                let joined =
                    socket.get_ref().join_multicast_v6(&announcement::solicited_node(address), link.index() as u32);
                return joined
                    .or_else(|error| if error.kind() == io::ErrorKind::AddrInUse { Ok(()) } else { Err(error) });
            }
        }
        Ok(())
    }

    pub(super) fn leave(&self, address: IpAddr, link: &Link) {
        if let (IpAddr::V6(address), Some(socket)) = (address, &self.ndp)
            && let Err(error) =
                socket.get_ref().leave_multicast_v6(&announcement::solicited_node(address), link.index() as u32)
        {
            tracing::debug!(%address, %error, "failed to leave a multicast group");
        }
    }

    /// The next packet about an address, with the index of its interface, or 0 if NDP came from a global address.
    pub(super) async fn receive(&self) -> (Heard, usize, Sender) {
        let arp = next(&self.arp, |frame, from: LinkAddr| {
            announcement::parse_arp(frame)
                .map(|(heard, (mac, address))| (heard, from.ifindex(), Sender::Arp(mac, address)))
        });
        let ndp = next(&self.ndp, |message, from: SockaddrIn6| {
            Some((announcement::parse_ndp(message)?, from.scope_id() as usize, Sender::Ndp(from.ip())))
        });
        tokio::select! {
            heard = arp => heard,
            heard = ndp => heard,
        }
    }

    /// Says that this node has the address: to one host, or to all.
    pub(super) fn send(&self, address: IpAddr, link: &Link, to: Option<Sender>) {
        let sent = match (address, &self.arp, &self.ndp) {
            (IpAddr::V4(address), Some(socket), _) => {
                let to = if let Some(Sender::Arp(mac, address)) = to { Some((mac, address)) } else { None };
                sendto(socket.as_raw_fd(), &announcement::arp(link.mac, address, to), &link.address, MsgFlags::empty())
            }
            (IpAddr::V6(address), _, Some(socket)) => {
                let to = if let Some(Sender::Ndp(address)) = to {
                    Some(address).filter(|to| !to.is_unspecified())
                } else {
                    None
                };
                let destination =
                    SockaddrIn6::from(SocketAddrV6::new(to.unwrap_or(ALL_NODES), 0, 0, link.index() as u32));
                sendto(
                    socket.as_raw_fd(),
                    &announcement::advertisement(link.mac, address, to.is_some()),
                    &destination,
                    MsgFlags::empty(),
                )
            }
            _ => return,
        };

        if let Err(error) = sent {
            tracing::warn!(%address, %error, "failed to announce a load balancer's address");
        }
    }
}

/// The next packet that `parse` takes; never, without a socket.
async fn next<A: SockaddrLike, T>(socket: &Option<AsyncFd<Socket>>, parse: impl Fn(&[u8], A) -> Option<T>) -> T {
    let Some(socket) = socket else { return std::future::pending().await };
    let mut buffer = [0; PACKET_BYTES];
    loop {
        // Other packets must not keep the announcements from being sent.
        tokio::task::coop::consume_budget().await;

        let received =
            socket.async_io(Interest::READABLE, |socket| Ok(recvfrom::<A>(socket.as_raw_fd(), &mut buffer)?)).await;
        if let Some(parsed) = received.ok().and_then(|(length, from)| parse(&buffer[..length.min(PACKET_BYTES)], from?))
        {
            return parsed;
        }
    }
}
