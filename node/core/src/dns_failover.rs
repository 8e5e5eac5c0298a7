//! The nodes that keep cluster DNS working while a node's agent is down (ADR 0091).
//!
//! A query that finds no socket goes to another node, at the first address of that node's pod range, which no pod has.
//! Without another node it is dropped: a resolver retries after a timeout, but gives up on "port unreachable".

use std::net::IpAddr;

use ipnet::IpNet;

/// Name of the nftables table.
pub const TABLE: &str = "xebec-dns";
/// A chain of it that has rules, and no hook.
pub const CHAIN: &str = "unserved";

/// Other nodes that one node checks.
const CANDIDATES_MAX: usize = 4;

/// The addresses of the nodes that may answer for the one with the range `own`: the next ones in a ring, which spreads the load.
pub fn candidates(own: IpNet, others: &[IpNet]) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> =
        others.iter().map(IpNet::network).filter(|address| address.is_ipv4() == own.addr().is_ipv4()).collect();
    addresses.sort_by_key(|address| (*address < own.network(), *address));
    addresses.truncate(CANDIDATES_MAX);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(node: u8) -> IpNet {
        format!("10.244.{node}.0/24").parse().unwrap()
    }

    #[test]
    fn the_next_nodes_of_the_same_family_are_candidates() {
        let mut others = [0, 1, 2, 3, 6, 5].map(range).to_vec();
        others.push("fd00::/64".parse().unwrap());
        assert_eq!(candidates(range(4), &others), [5, 6, 0, 1].map(|node| range(node).network()));
    }
}
