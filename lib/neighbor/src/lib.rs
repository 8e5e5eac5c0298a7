//! ARP and Neighbor Discovery packets, with which masters hold the virtual IP and nodes the addresses of load balancers.
//!
//! There are three messages: a probe asks who has an address without claiming it, a reply tells one host, and an
//! announcement tells all. The crate does no I/O and keeps no state.
//!
//! - ARP packets are whole Ethernet frames. NDP packets are bare ICMPv6 messages, whose checksum the kernel fills in.
//! - A gratuitous ARP request (sender equals target) claims the address, and so is parsed as an announcement.
//! - Advertisements set the Override flag, so that neighbors replace the MAC of the address's last holder.
//! - Any host on the link can send a packet, so the parsers check the length before they index.

#![forbid(unsafe_code)]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An Ethernet address.
pub type Mac = [u8; 6];

/// A packet about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// The host with this MAC says that it has the address.
    Announcement(IpAddr, Mac),
    /// Some host asks who has it.
    Request(IpAddr),
}

/// The ARP EtherType; Ethernet and IPv4 with their address lengths.
const ARP_HEADER: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4];
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const SOURCE_LINK_ADDRESS: [u8; 2] = [1, 1];
const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];

/// Reads an Ethernet frame with ARP (RFC 826); also returns its sender.
pub fn parse_arp(frame: &[u8]) -> Option<(Heard, (Mac, Ipv4Addr))> {
    let arp = frame.get(12..42)?.strip_prefix(&ARP_HEADER)?;
    let address = |at: usize| <[u8; 4]>::try_from(&arp[at..at + 4]).ok().map(Ipv4Addr::from);
    let mac = arp[2..8].try_into().ok()?;
    let sender = address(8)?;
    let target = address(18)?;

    let is_request = arp[..2] == [0, 1] && sender != target;
    let heard = if is_request { Heard::Request(target.into()) } else { Heard::Announcement(sender.into(), mac) };
    Some((heard, (mac, sender)))
}

/// An Ethernet frame that says that `mac` has `address`: a reply to one host, or an announcement (RFC 5227, section 2.3).
pub fn arp(mac: Mac, address: Ipv4Addr, to: Option<(Mac, Ipv4Addr)>) -> Vec<u8> {
    match to {
        Some((target_mac, target)) => arp_frame(mac, address, Some(target_mac), target),
        None => arp_frame(mac, address, None, address),
    }
}

/// Asks who has `address`, without claiming it. An Ethernet frame for IPv4; for IPv6 an ICMPv6 message, whose checksum the
/// kernel fills in.
pub fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_frame(mac, Ipv4Addr::UNSPECIFIED, None, address),
        IpAddr::V6(address) => {
            [&[NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets(), &SOURCE_LINK_ADDRESS, &mac].concat()
        }
    }
}

/// A reply to the target's MAC, or without one a request to all.
fn arp_frame(mac: Mac, sender: Ipv4Addr, target_mac: Option<Mac>, target: Ipv4Addr) -> Vec<u8> {
    let destination = target_mac.unwrap_or([0xff; 6]);
    let operation = [0, if target_mac.is_some() { 2 } else { 1 }];
    let target_mac = target_mac.unwrap_or_default();
    [&destination[..], &mac, &ARP_HEADER, &operation, &mac, &sender.octets(), &target_mac, &target.octets()].concat()
}

/// Reads an ICMPv6 message (RFC 4861, sections 4.3 and 4.4).
pub fn parse_ndp(message: &[u8]) -> Option<Heard> {
    let target = IpAddr::from(<[u8; 16]>::try_from(message.get(8..24)?).ok()?);
    match message[0] {
        NEIGHBOR_SOLICITATION => Some(Heard::Request(target)),
        NEIGHBOR_ADVERTISEMENT => {
            Some(Heard::Announcement(target, message.get(24..32)?.strip_prefix(&TARGET_LINK_ADDRESS)?.try_into().ok()?))
        }
        _ => None,
    }
}

/// A neighbour advertisement that overrides caches; the kernel adds the checksum.
pub fn advertisement(mac: Mac, address: Ipv6Addr, is_solicited: bool) -> Vec<u8> {
    let flags = if is_solicited { 0x60 } else { 0x20 };
    [&[NEIGHBOR_ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0][..], &address.octets(), &TARGET_LINK_ADDRESS, &mac].concat()
}

/// The multicast group to which requests for an address are sent.
pub fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | (address.to_bits() & 0xff_ffff))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_read_as_they_were_written() {
        let mac = [2; 6];
        let ipv4 = Ipv4Addr::new(192, 0, 2, 1);
        let ipv6 = "2001:db8::ab:cdef".parse().unwrap();
        assert_eq!(parse_arp(&arp(mac, ipv4, None)), Some((Heard::Announcement(ipv4.into(), mac), (mac, ipv4))));
        assert_eq!(parse_ndp(&advertisement(mac, ipv6, false)), Some(Heard::Announcement(ipv6.into(), mac)));
        assert_eq!((parse_arp(&[0; 41]), parse_ndp(&[135; 23])), (None, None));
        assert_eq!(solicited_node(ipv6).to_string(), "ff02::1:ffab:cdef");
    }
}
