//! Free loopback ports for processes that tests and benchmarks start: etcd and store members cannot report a port that the
//! kernel chose.

use std::{
    env,
    net::TcpListener,
    ops::Range,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// Below the ephemeral range (`net.ipv4.ip_local_port_range`), so that an outgoing connection cannot take the port of a
/// member that is down.
const PORTS: Range<u16> = 10_000..30_000;
/// The first slot begins after the ports of Kubernetes' components, such as 10250.
const SLOTS_OFFSET: u32 = 1_000;
/// More ports than one test takes.
const SLOT_PORTS: u32 = 250;

/// Returns unused ports; this process never returns the same one twice.
pub fn free_ports(count: usize) -> Vec<u16> {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let first = first_offset();
    let candidates = PORTS.map(|_| {
        let offset = first.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % u32::from(PORTS.end - PORTS.start);
        PORTS.start + u16::try_from(offset).expect("below the number of ports")
    });
    let free: Vec<u16> =
        candidates.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).take(count).collect();
    assert_eq!(free.len(), count, "too few free ports among {PORTS:?}");
    free
}

/// Concurrent processes start at different offsets. The tests that cargo-nextest runs at one time have different slots; for other
/// processes, a collision is only unlikely.
fn first_offset() -> u32 {
    match env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse::<u32>().ok()) {
        Some(slot) => SLOTS_OFFSET + slot * SLOT_PORTS,
        None => process::id().wrapping_mul(997),
    }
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
