//! Free loopback ports for processes that tests and benchmarks start: etcd and store members cannot report a port that the
//! kernel chose.

use std::{
    net::TcpListener,
    ops::Range,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// Below the ephemeral range (`net.ipv4.ip_local_port_range`), so that an outgoing connection cannot take the port of a
/// member that is down.
const PORTS: Range<u16> = 10_000..30_000;

/// Returns unused ports; this process never returns the same one twice.
pub fn free_ports(count: usize) -> Vec<u16> {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Concurrent test binaries start at different offsets.
    let first = process::id().wrapping_mul(997);
    let candidates = PORTS.map(|_| {
        let offset = first.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % u32::from(PORTS.end - PORTS.start);
        PORTS.start + u16::try_from(offset).expect("below the number of ports")
    });
    let free: Vec<u16> =
        candidates.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).take(count).collect();
    assert_eq!(free.len(), count, "too few free ports among {PORTS:?}");
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_out_once_and_only_if_nobody_listens() {
        let first = free_ports(1)[0];
        // The next candidate is taken.
        let taken = TcpListener::bind(("127.0.0.1", first + 1)).ok();
        let next = free_ports(5);
        assert!(!next.contains(&first), "{first} again in {next:?}");
        if taken.is_some() {
            assert!(!next.contains(&(first + 1)), "{} is taken, but in {next:?}", first + 1);
        }
    }
}
