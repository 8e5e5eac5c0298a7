//! Which node announces a load balancer's address on its link, and the ARP and NDP packets for that (ADR 0054).
//!
//! The holder repeats an unsolicited announcement, and the other candidates take over when those stop. No master is involved,
//! so the address stays reachable and can still move while the control plane is down.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use k8s_openapi::api::core::v1::Service;

/// The annotation with which the `metal` provider marks its Services.
pub const ANNOTATION: &str = "xebec.io/load-balancer";
/// Time between two announcements.
pub const INTERVAL: Duration = Duration::from_millis(500);
/// Silence after which the first candidate takes over.
const SILENCE: Duration = Duration::from_secs(2);
/// Candidates wait up to this much longer, each by its own amount, so that they rarely take over together.
const SKEW_MAX_MILLIS: u64 = 800;

/// An Ethernet address.
pub type Mac = [u8; 6];

/// The addresses that the `metal` provider has given to a Service.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    let is_ours =
        service.metadata.annotations.as_ref().is_some_and(|all| all.get(ANNOTATION).is_some_and(|by| by == "metal"));
    let status = service.status.as_ref().filter(|_| is_ours).and_then(|status| status.load_balancer.as_ref());
    status
        .into_iter()
        .flat_map(|status| status.ingress.iter().flatten())
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
        .collect()
}

/// This node's part in one address. Times are those of a monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    mac: Mac,
    patience: Duration,
    is_holder: bool,
    /// The last announcement, its own or another's.
    last: Duration,
}

impl Candidate {
    /// `random` spreads the addresses over the nodes.
    pub fn new(mac: Mac, random: u64, now: Duration) -> Self {
        Self { mac, patience: SILENCE + Duration::from_millis(random % SKEW_MAX_MILLIS), is_holder: false, last: now }
    }

    /// Whether it responds to requests for the address.
    pub fn is_holder(&self) -> bool {
        self.is_holder
    }

    /// Whether to announce the address now.
    pub fn is_due(&mut self, now: Duration) -> bool {
        let is_due = now.saturating_sub(self.last) >= if self.is_holder { INTERVAL } else { self.patience };
        if is_due {
            (self.is_holder, self.last) = (true, now);
        }
        is_due
    }

    /// Of two holders, as after a partition, the one with the lower MAC stays.
    pub fn hear(&mut self, from: Mac, now: Duration) {
        if from != self.mac && (!self.is_holder || from < self.mac) {
            (self.is_holder, self.last) = (false, now);
        }
    }
}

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
const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];

/// Reads an Ethernet frame with ARP (RFC 826); also returns its sender.
pub fn parse_arp(frame: &[u8]) -> Option<(Heard, (Mac, Ipv4Addr))> {
    let arp = frame.get(12..42)?.strip_prefix(&ARP_HEADER)?;
    let address = |at: usize| <[u8; 4]>::try_from(&arp[at..at + 4]).ok().map(Ipv4Addr::from);
    let (mac, sender, target) = (arp[2..8].try_into().ok()?, address(8)?, address(18)?);
    let is_request = arp[..2] == [0, 1] && sender != target;
    Some((
        if is_request { Heard::Request(target.into()) } else { Heard::Announcement(sender.into(), mac) },
        (mac, sender),
    ))
}

/// An Ethernet frame that says that `mac` has `address`: a reply to one host, or an announcement (RFC 5227, section 2.3).
pub fn arp(mac: Mac, address: Ipv4Addr, to: Option<(Mac, Ipv4Addr)>) -> Vec<u8> {
    let (destination, operation) = to.map_or(([0xff; 6], 1), |(mac, _)| (mac, 2));
    let (target_mac, target) = to.unwrap_or(([0; 6], address));
    [&destination[..], &mac, &ARP_HEADER, &[0, operation], &mac, &address.octets(), &target_mac, &target.octets()]
        .concat()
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

    /// Runs candidates that hear each other from one time to another, in milliseconds; returns who holds the address.
    fn run(candidates: &mut [Candidate], from: u64, to: u64) -> Vec<u8> {
        for now in (from..to).step_by(50).map(Duration::from_millis) {
            let announcing: Vec<Mac> =
                candidates.iter_mut().filter_map(|one| one.is_due(now).then_some(one.mac)).collect();
            announcing.iter().for_each(|mac| candidates.iter_mut().for_each(|one| one.hear(*mac, now)));
        }
        candidates.iter().filter(|one| one.is_holder()).map(|one| one.mac[0]).collect()
    }

    #[test]
    fn one_node_holds_an_address_and_another_takes_over_when_it_falls_silent() {
        let mut all =
            [(3, 0), (2, 400), (1, 400)].map(|(mac, random)| Candidate::new([mac; 6], random, Duration::ZERO));
        assert_eq!(run(&mut all, 0, 10_000), [3]);
        assert_eq!(run(&mut all[1..], 10_000, 13_000), [1], "of two that took over together, one stays");
        assert_eq!(run(&mut all, 13_000, 14_000), [1], "the partition has healed");
    }

    #[test]
    fn packets_are_read_as_they_were_written() {
        let (mac, ipv4, ipv6) = ([2; 6], Ipv4Addr::new(192, 0, 2, 1), "2001:db8::ab:cdef".parse().unwrap());
        assert_eq!(parse_arp(&arp(mac, ipv4, None)), Some((Heard::Announcement(ipv4.into(), mac), (mac, ipv4))));
        assert_eq!(parse_ndp(&advertisement(mac, ipv6, false)), Some(Heard::Announcement(ipv6.into(), mac)));
        assert_eq!((parse_arp(&[0; 41]), parse_ndp(&[135; 23])), (None, None));
        assert_eq!(solicited_node(ipv6).to_string(), "ff02::1:ffab:cdef");
    }
}
