//! Faults that leave one member half alive: it still does a part of its work, so its silence does not give it away.

use crate::{
    disk::DiskSpeed,
    machine::Machine,
    network::{HostId, Network},
};

/// Heartbeats, votes and the entries of most simulated clients are smaller.
pub const PACKET_BYTES_MAX: usize = 400;
/// The last one repeats.
const STALLS_MILLIS: [u64; 15] = [100, 150, 200, 200, 250, 250, 300, 300, 400, 500, 700, 1_000, 1_500, 2_000, 3_000];
const BETWEEN_STALLS_MILLIS: u64 = 100;
/// Just below what a leader takes for a stalled disk.
const SLOW_DISK: DiskSpeed = DiskSpeed { sync_micros_min: 1_200_000, sync_micros_max: 1_500_000 };

/// What is wrong with the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfAlive {
    /// Messages above [`PACKET_BYTES_MAX`] between it and its peers vanish.
    LargePacketsLost,
    /// Its peers cannot call it, but it can call them.
    PeerPortClosed,
    /// It stops for longer and longer, as a machine does that begins to swap.
    GrowingStalls,
    SlowSyncs,
    SendsNothing,
    ReceivesNothing,
}

impl HalfAlive {
    pub const ALL: [Self; 6] = [
        Self::LargePacketsLost,
        Self::PeerPortClosed,
        Self::GrowingStalls,
        Self::SlowSyncs,
        Self::SendsNothing,
        Self::ReceivesNothing,
    ];

    /// Begins the fault. [`Network::heal`] and a new speed for the disk end it.
    pub fn inject(self, host: HostId, machines: &[Machine], network: &Network) -> IllMember {
        let others = (0..machines.len()).filter(|other| *other != host);
        match self {
            Self::LargePacketsLost => network.drop_large_messages(host, PACKET_BYTES_MAX),
            Self::PeerPortClosed => network.close_peer_port(host),
            Self::GrowingStalls => {}
            Self::SlowSyncs => machines[host].disk.set_speed(SLOW_DISK),
            Self::SendsNothing => others.for_each(|other| network.set_cut(host, other, true)),
            Self::ReceivesNothing => others.for_each(|other| network.set_cut(other, host, true)),
        }
        IllMember { host, fault: self, stalls: 0 }
    }
}

/// A member under a fault.
#[derive(Debug)]
pub struct IllMember {
    pub host: HostId,
    pub fault: HalfAlive,
    stalls: usize,
}

impl IllMember {
    /// Begins the next stall if it is due, and returns when that ends.
    pub fn advance(&mut self, now_millis: u64, machines: &mut [Machine]) -> Option<u64> {
        let machine = &mut machines[self.host];
        if self.fault != HalfAlive::GrowingStalls || now_millis < machine.paused_until_millis + BETWEEN_STALLS_MILLIS {
            return None;
        }

        machine.pause(now_millis, STALLS_MILLIS[self.stalls.min(STALLS_MILLIS.len() - 1)], true);
        self.stalls += 1;
        Some(machine.paused_until_millis)
    }
}
