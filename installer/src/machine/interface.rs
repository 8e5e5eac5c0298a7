//! The network interface of the virtual IP, and the socket on which that address is probed and announced.

use std::{
    io::{self, Read as _},
    net::{IpAddr, Ipv6Addr, SocketAddrV6},
    os::fd::AsRawFd as _,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use ipnet::IpNet;
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::InterfaceFlags,
    sys::socket::{LinkAddr, MsgFlags, SockaddrStorage, bind, sendto},
};
use socket2::{Domain, Protocol, Socket, Type};
use xebec_installer_core::{
    neighbor::{self, Holder, Mac},
    virtual_ip,
};

const ETH_P_ARP: u16 = 0x0806;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Hosts accept Neighbor Discovery only with this hop limit.
const HOP_LIMIT: u32 = 255;
/// As many as RFC 5227 sends, but much closer, since they delay every failover.
const PROBES: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(70);
/// A command is in no hurry, and listens for so many rounds of probes: longer than a round trip of 1 s.
const COMMAND_PROBE_ROUNDS: usize = 6;
/// What is read of a message, and the messages that are read at once.
const MESSAGE_BYTES: usize = 64;
const MESSAGES_MAX: usize = 4096;

/// The interface on whose subnet the virtual IP is.
pub struct Interface {
    address: IpAddr,
    name: String,
    link: LinkAddr,
    mac: Mac,
    flags: InterfaceFlags,
    /// Of all interfaces: Linux answers ARP on each of them for the addresses of the others.
    own_macs: Vec<Mac>,
}

/// The ARP or ICMPv6 socket of an [`Interface`].
pub struct Neighbors {
    interface: Interface,
    socket: Socket,
}

/// What other hosts have sent about the address.
#[derive(Default)]
pub struct Messages {
    /// A host that says that it has the address.
    pub claim: Option<Holder>,
    /// Whether a host has probed it, as a master does that wants it.
    pub is_probed: bool,
}

fn ip(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    address.as_sockaddr_in().map(|v4| v4.ip().into()).or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

pub fn own_addresses() -> Result<Vec<IpAddr>> {
    Ok(getifaddrs()?.filter_map(|entry| ip(entry.address)).collect())
}

/// The other host that answers for the virtual IP.
pub async fn find_holder(virtual_ip: Option<IpAddr>) -> Result<Option<Holder>> {
    let Some(address) = virtual_ip else { return Ok(None) };
    let interface = Interface::of(address)?;
    if let Err(error) = interface.check_carrier() {
        errln!("warning: {error}; the master probes the virtual IP when it has one");
        return Ok(None);
    }
    let neighbors = interface.listen()?;

    for _ in 0..COMMAND_PROBE_ROUNDS {
        let holder = neighbors.probe().await.with_context(|| format!("failed to probe the virtual IP {address}"))?;
        if holder.is_some() {
            return Ok(holder);
        }
    }
    Ok(None)
}

impl Interface {
    pub fn of(address: IpAddr) -> Result<Self> {
        let entries: Vec<_> = getifaddrs()?.collect();
        let link_of = |entry: &InterfaceAddress| entry.address?.as_link_addr().copied();
        let has_subnet = |entry: &&InterfaceAddress| {
            let subnet = || IpNet::with_netmask(ip(entry.address)?, ip(entry.netmask)?).ok();
            subnet().is_some_and(|subnet| subnet.addr() != address && subnet.contains(&address))
        };

        let find = || {
            let InterfaceAddress { interface_name: name, flags, .. } = entries.iter().find(has_subnet)?.clone();
            let link = entries.iter().filter(|entry| entry.interface_name == name).find_map(link_of)?;
            let own_macs = entries.iter().filter_map(|entry| link_of(entry)?.addr()).collect();
            Some(Self { address, name, link, mac: link.addr()?, flags, own_macs })
        };
        find().with_context(|| {
            format!("the virtual IP {address} is on no subnet of this machine; choose one on the masters' subnet")
        })
    }

    pub fn index(&self) -> u32 {
        self.link.ifindex() as u32
    }

    pub fn check_carrier(&self) -> Result<()> {
        ensure!(
            self.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOWER_UP),
            "{} has no carrier",
            self.name
        );
        Ok(())
    }

    pub fn listen(self) -> Result<Neighbors> {
        let kind = Type::RAW.nonblocking();
        let socket;
        if self.address.is_ipv4() {
            socket = Socket::new(Domain::PACKET, kind, Some(i32::from(ETH_P_ARP.to_be()).into()))?;
            bind(socket.as_raw_fd(), &self.link)?;
        } else {
            socket = Socket::new(Domain::IPV6, kind, Some(Protocol::ICMPV6))?;
            socket.bind_device(Some(self.name.as_bytes()))?;
            socket.set_multicast_hops_v6(HOP_LIMIT)?;
            socket.set_multicast_loop_v6(false)?;
        }
        Ok(Neighbors { interface: self, socket })
    }
}

impl Neighbors {
    /// Asks whether another host has the address.
    pub async fn probe(&self) -> Result<Option<Holder>> {
        Ok(self.probe_and_listen().await?.claim)
    }

    /// The same, with all that has arrived since the last look.
    pub async fn probe_and_listen(&self) -> Result<Messages> {
        for _ in 0..PROBES {
            self.send_probe()?;
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        self.take_messages()
    }

    pub fn send_probe(&self) -> Result<()> {
        self.send(&virtual_ip::probe(self.interface.mac, self.interface.address), neighbor::solicited_node)
    }

    pub fn announce(&self) -> Result<()> {
        self.send(&neighbor::announcement(self.interface.mac, self.interface.address), |_| ALL_NODES)
    }

    /// What has arrived since the last call.
    pub fn take_messages(&self) -> Result<Messages> {
        let address = self.interface.address;
        let is_other = |mac: Mac| !self.interface.own_macs.contains(&mac);
        let mut buffer = [0; MESSAGE_BYTES];
        let mut messages = Messages::default();

        for _ in 0..MESSAGES_MAX {
            let message = match (&self.socket).read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                length => &buffer[..length?],
            };
            let claim = Holder::of(message, address).filter(|holder| holder.mac.is_none_or(is_other));
            messages.claim = claim.or(messages.claim);
            messages.is_probed |= virtual_ip::prober(message, address).is_some_and(is_other);
        }
        Ok(messages)
    }

    fn send(&self, message: &[u8], group: fn(Ipv6Addr) -> Ipv6Addr) -> Result<()> {
        match self.interface.address {
            IpAddr::V4(_) => sendto(self.socket.as_raw_fd(), message, &self.interface.link, MsgFlags::empty())?,
            IpAddr::V6(address) => {
                self.socket.send_to(message, &SocketAddrV6::new(group(address), 0, 0, self.interface.index()).into())?
            }
        };
        Ok(())
    }
}
