//! What a stopping agent appends to its last announcement of a load balancer's address: its machine's own address (ADR 0151).
//!
//! Other hosts and earlier releases ignore it. In ARP it is the frame's padding, and in NDP an experimental option (RFC 4727).

use std::net::{IpAddr, Ipv6Addr};

pub use xebec_neighbor::probe;

/// The option's type, its length in units of 8 bytes, and a name.
const HEADER: &[u8; 8] = b"\xfd\x03xebec\x00";

/// The bytes to append.
pub fn encode(machine: IpAddr) -> Vec<u8> {
    let address = match machine {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    [&HEADER[..], &address.octets()].concat()
}

/// The machine's address, if the packet ends with a notice.
pub fn decode(packet: &[u8]) -> Option<IpAddr> {
    let (rest, address) = packet.split_last_chunk::<16>()?;
    rest.ends_with(HEADER).then(|| Ipv6Addr::from(*address).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::announcement::{advertisement, arp, parse_arp, parse_ndp};

    #[test]
    fn an_announcement_with_a_notice_is_still_an_announcement() {
        let of_ipv4 = arp([1; 6], [192, 0, 2, 200].into(), None);
        let of_ipv6 = advertisement([1; 6], "fd00::200".parse().unwrap(), false);

        for (plain, machine) in [(of_ipv4, "192.0.2.1"), (of_ipv6, "fd00::1")] {
            let machine = machine.parse().unwrap();
            let notice = [plain.clone(), encode(machine)].concat();

            assert_eq!([decode(&plain), decode(&notice)], [None, Some(machine)]);
            assert_eq!((parse_arp(&notice), parse_ndp(&notice)), (parse_arp(&plain), parse_ndp(&plain)));
        }
    }
}
