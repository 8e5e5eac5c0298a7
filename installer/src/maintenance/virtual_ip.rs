//! The virtual IP: the leading master adds it to its interface and announces it by gratuitous ARP.

use std::{net::Ipv4Addr, os::fd::AsRawFd as _, time::Duration};

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use netlink_packet_route::address::{AddressAttribute, CacheInfo};
use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket},
};
use rtnetlink::{AddressMessageBuilder, Handle};
use tokio_util::sync::CancellationToken;
use xebec_client::{Campaign, run_while_leading};

use crate::machine::Machine;

/// The name of the leadership, and of its Lease in `kube-system`.
const LEADERSHIP: &str = "xebec-virtual-ip";
/// The kernel removes the address this long after its last renewal, so a killed or paused master does not keep it. As long as
/// the leadership's own lease.
const ADDRESS_LIFETIME_SECONDS: u32 = 2;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The interface on whose subnet the virtual IP is.
pub struct Interface {
    link: LinkAddr,
    mac: [u8; 6],
}

impl Interface {
    pub fn of(address: Ipv4Addr) -> Result<Self> {
        let entries: Vec<_> = getifaddrs()?.collect();
        let on_subnet = entries.iter().find(|entry| {
            let subnet = || {
                let (own, mask) = (entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip());
                Ipv4Net::with_netmask(own, mask).ok().filter(|_| own != address)
            };
            subnet().is_some_and(|subnet| subnet.contains(&address))
        });
        let name = on_subnet.map(|entry| &entry.interface_name);
        let mut links = entries.iter().filter(|entry| Some(&entry.interface_name) == name);
        let link = links.find_map(|entry| entry.address?.as_link_addr().copied());
        let found = link.and_then(|link| Some(Self { link, mac: link.addr()? }));
        found.with_context(|| {
            format!("the virtual IP {address} is on no subnet of this machine; choose one on the masters' subnet")
        })
    }

    fn index(&self) -> Result<u32> {
        Ok(u32::try_from(self.link.ifindex())?)
    }

    async fn claim(&self, netlink: &Handle, address: Ipv4Addr) -> Result<()> {
        let mut lifetime = CacheInfo::default();
        (lifetime.ifa_preferred, lifetime.ifa_valid) = (ADDRESS_LIFETIME_SECONDS, ADDRESS_LIFETIME_SECONDS);
        let mut request = netlink.address().add(self.index()?, address.into(), 32).replace();
        request.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetime));
        request.execute().await?;
        // With every renewal: one lost announcement must not leave a neighbour with the old master's MAC.
        let raw = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
        sendto(raw.as_raw_fd(), &gratuitous_arp(self.mac, address), &self.link, MsgFlags::empty())?;
        Ok(())
    }

    async fn release(&self, netlink: &Handle, address: Ipv4Addr) -> Result<()> {
        let message = AddressMessageBuilder::<Ipv4Addr>::new().index(self.index()?).address(address, 32).build();
        Ok(netlink.address().del(message).execute().await?)
    }
}

/// Campaigns for the virtual IP until `stop`; returns at once if the cluster has none.
pub(super) async fn hold_while_leading(machine: &Machine, stop: CancellationToken) -> Result<()> {
    let Some(address) = machine.config.cluster.virtual_ip else { return Ok(()) };
    let (connection, netlink, _) = rtnetlink::new_connection()?;
    tokio::spawn(connection);
    let identity = machine.installation.name.clone();
    let campaign = Campaign { connection: machine.connection().await?, name: LEADERSHIP.into(), identity };
    let term = |_, lost: CancellationToken| {
        let netlink = netlink.clone();
        async move {
            // Ending the term lets another master try.
            if let Err(error) = hold(&netlink, address, &lost).await {
                tracing::warn!(%address, error = format!("{error:#}"), "failed to hold the virtual IP");
            }
        }
    };
    run_while_leading(campaign, stop, term).await;
    Ok(())
}

async fn hold(netlink: &Handle, address: Ipv4Addr, lost: &CancellationToken) -> Result<()> {
    let interface = Interface::of(address)?;
    loop {
        interface.claim(netlink, address).await?;
        if lost.run_until_cancelled(tokio::time::sleep(RENEWAL_INTERVAL)).await.is_none() {
            return interface.release(netlink, address).await;
        }
    }
}

/// An Ethernet frame with an ARP announcement (RFC 5227, section 2.3).
fn gratuitous_arp(mac: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    const BROADCAST: [u8; 6] = [0xff; 6];
    /// The ARP EtherType; Ethernet and IPv4 with their address lengths; a request.
    const HEADER: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1];
    [&BROADCAST[..], &mac, &HEADER, &mac, &address.octets(), &[0; 6], &address.octets()].concat()
}
