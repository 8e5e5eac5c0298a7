//! The messages that probe and announce the virtual IP: ARP (RFC 5227) and Neighbor Discovery (RFC 4861).

use std::{fmt, net::IpAddr};

pub use xebec_neighbor::{Mac, probe, solicited_node};

use crate::plan::Refusal;

const ADVERTISEMENT: u8 = 136;
/// The type and length of the option that carries the link-layer address.
const TARGET_OPTION: [u8; 2] = [2, 1];

/// A host that says that it has an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    pub address: IpAddr,
    pub mac: Option<Mac>,
}

/// Says that `mac` has `address`, in the form of [`probe`].
pub fn announcement(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => xebec_neighbor::arp(mac, address, None),
        IpAddr::V6(address) => xebec_neighbor::advertisement(mac, address, false),
    }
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
