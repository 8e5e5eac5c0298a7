//! The messages that probe and announce the virtual IP: ARP (RFC 5227) and Neighbor Discovery (RFC 4861).

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use crate::plan::Refusal;

pub type Mac = [u8; 6];

const BROADCAST: Mac = [0xff; 6];
/// The ARP EtherType; Ethernet and IPv4 with their address lengths; a request.
const ARP_REQUEST: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const OVERRIDE_FLAG: u8 = 0x20;
/// The type and length of the options that carry a link-layer address.
const SOURCE_OPTION: [u8; 2] = [1, 1];
const TARGET_OPTION: [u8; 2] = [2, 1];

/// A host that says that it has an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    pub address: IpAddr,
    pub mac: Option<Mac>,
}

/// Asks who has `address`, without claiming it. An Ethernet frame for IPv4; for IPv6 an ICMPv6 message, whose checksum the
/// kernel fills in.
pub fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(mac, Ipv4Addr::UNSPECIFIED, address),
        IpAddr::V6(address) => {
            [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets(), &SOURCE_OPTION, &mac].concat()
        }
    }
}

/// Says that `mac` has `address`, in the form of [`probe`].
pub fn announcement(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(mac, address, address),
        IpAddr::V6(address) => {
            [&[ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0][..], &address.octets(), &TARGET_OPTION, &mac].concat()
        }
    }
}

fn arp(mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    [&BROADCAST[..], &mac, &ARP_REQUEST, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// The multicast group in which the holder of an address gets probes.
pub fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}

impl Holder {
    /// The sender of a message that claims `address`.
    pub fn of(message: &[u8], address: IpAddr) -> Option<Self> {
        let (is_claim, mac) = match address {
            IpAddr::V4(address) => (message.get(28..32)? == address.octets(), message.get(22..28)),
            IpAddr::V6(address) => {
                let mac = message.get(24..32).and_then(|option| option.strip_prefix(&TARGET_OPTION));
                (message.get(8..24)? == address.octets() && message[0] == ADVERTISEMENT, mac)
            }
        };
        is_claim.then(|| Self { address, mac: mac.and_then(|mac| mac.try_into().ok()) })
    }

    pub(crate) fn require_none(holder: Option<Self>, remedy: &str) -> Result<(), Refusal> {
        let Some(holder) = holder else { return Ok(()) };
        let refusal = Refusal::new(format!("the virtual IP {} is in use", holder.address), remedy);
        Err(refusal.with_evidence(vec![format!("asked the subnet who has it: {holder}")]))
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mac = self.mac.map_or("unknown".into(), |mac| mac.map(|byte| format!("{byte:02x}")).join(":"));
        write!(out, "another host (MAC {mac}) answers for {}", self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_is_a_claim_and_a_probe_is_none() {
        let mac = [2, 0, 0, 0, 0, 1];
        for pair in [["192.0.2.1", "192.0.2.2"], ["fd00::1", "fd00::2"]] {
            let [address, other] = pair.map(|text| text.parse().unwrap());
            let message = announcement(mac, address);

            assert_eq!(Holder::of(&message, address), Some(Holder { address, mac: Some(mac) }));
            assert_eq!(Holder::of(&message, other), None);
            assert_eq!(Holder::of(&message[..20], address), None);
            assert_eq!(Holder::of(&probe(mac, address), address), None);
        }
    }

    #[test]
    fn the_solicited_node_group_has_the_last_three_bytes() {
        assert_eq!(solicited_node("4037::1:800:200e:8c6c".parse().unwrap()).to_string(), "ff02::1:ff0e:8c6c");
    }
}
