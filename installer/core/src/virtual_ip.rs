//! The probe with which a master asks for the virtual IP, and how long the kernel keeps that address for its holder.

use std::{net::IpAddr, time::Duration};

use xebec_neighbor::{Heard, Mac, parse_arp, parse_ndp};

/// A Nonce option (RFC 3971), which tells an IPv6 probe from a client's solicitation. An ARP probe has no sender address.
const PROBE_OPTION: [u8; 8] = *b"\x0e\x01probe?";
/// The bounds of [`Lifetime`].
const LIFETIME_MIN: Duration = Duration::from_secs(2);
pub const LIFETIME_MAX: Duration = Duration::from_secs(10);
/// What a late renewal adds to the lifetime, as a multiple of its delay.
const DELAY_FACTOR: u32 = 10;
/// The share of a past delay that is remembered at each renewal.
const DELAY_DECAY: f64 = 0.98;

/// Asks who has `address`, without claiming it.
pub fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    let mut message = xebec_neighbor::probe(mac, address);
    if address.is_ipv6() {
        message.extend(PROBE_OPTION);
    }
    message
}

/// The sender of a [`probe`] for `address`.
pub fn prober(message: &[u8], address: IpAddr) -> Option<Mac> {
    if address.is_ipv4() {
        let (heard, (mac, sender)) = parse_arp(message)?;
        return (heard == Heard::Request(address) && sender.is_unspecified()).then_some(mac);
    }

    let solicitation = message.strip_suffix(&PROBE_OPTION)?;
    (parse_ndp(solicitation)? == Heard::Request(address)).then_some(*solicitation.last_chunk()?)
}

/// The time after its last renewal at which the kernel removes the address, so that a killed or paused master does not keep it.
/// It grows while renewals are late, so that a throttled master does.
#[derive(Debug, Default)]
pub struct Lifetime {
    delay: Duration,
}

impl Lifetime {
    pub fn record_renewal(&mut self, delay: Duration) {
        self.delay = delay.max(self.delay.mul_f64(DELAY_DECAY)).min(LIFETIME_MAX);
    }

    pub fn seconds(&self) -> u32 {
        let lifetime = (LIFETIME_MIN + self.delay * DELAY_FACTOR).min(LIFETIME_MAX);
        u32::try_from(lifetime.as_secs()).expect("it is at most LIFETIME_MAX")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = [2, 0, 0, 0, 0, 7];

    #[test]
    fn a_masters_probe_is_told_from_a_clients_request_and_from_a_probe_for_another_address() {
        let v4: IpAddr = "192.0.2.10".parse().unwrap();
        let v6: IpAddr = "2001:db8::10".parse().unwrap();
        for (address, other) in [(v4, "192.0.2.11"), (v6, "2001:db8::11")] {
            assert_eq!(prober(&probe(MAC, address), address), Some(MAC));
            assert_eq!(prober(&probe(MAC, other.parse().unwrap()), address), None);
        }

        let mut request = probe(MAC, v4);
        request[28..32].copy_from_slice(&[192, 0, 2, 99]);
        assert_eq!(prober(&request, v4), None);
        assert_eq!(prober(&xebec_neighbor::probe(MAC, v6), v6), None);
    }

    #[test]
    fn the_lifetime_grows_with_a_late_renewal_and_shrinks_again() {
        let mut lifetime = Lifetime::default();
        lifetime.record_renewal(Duration::from_millis(5));
        assert_eq!(lifetime.seconds(), 2);

        lifetime.record_renewal(Duration::from_millis(900));
        assert_eq!(lifetime.seconds(), 10);

        (0..120).for_each(|_| lifetime.record_renewal(Duration::ZERO));
        assert_eq!(lifetime.seconds(), 2);
    }
}
