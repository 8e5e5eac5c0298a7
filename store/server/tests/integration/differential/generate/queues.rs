//! Locks and elections at random.

use xebec_proto::{etcdserverpb::LeaseGrantRequest, v3electionpb::LeaderRequest, v3lockpb::UnlockRequest};

use super::{Generator, LEASES};
use crate::differential::calls::AnyCall;
use crate::differential::queues::{ELECTION, LOCK, QueueStep, candidate};
use crate::differential::step::Step;

const VALUES: [&str; 3] = ["", "one", "two"];
/// Leases that are there from the beginning.
const GRANTED: usize = 3;

/// Candidates have leases.
pub(super) fn opening() -> impl Iterator<Item = (usize, Step)> {
    LEASES[..GRANTED].iter().map(|id| (0, Step::Grant(LeaseGrantRequest { id: *id, ttl: 3_600 })))
}

impl Generator {
    pub(super) fn queue_step(&mut self) -> Step {
        // Usually an existing lease. Never none, since a server-chosen ID would appear in a key.
        let lease =
            if self.random.percent(90) { LEASES[self.random.below(GRANTED)] } else { *self.random.pick(&LEASES) };
        let value = *self.random.pick(&VALUES);
        match self.random.below(20) {
            0..6 => Step::Queue(QueueStep::Lock { lease }),
            6..9 => Step::Call(AnyCall::new(UnlockRequest { key: candidate(LOCK, lease).into() })),
            9..13 => Step::Queue(QueueStep::Campaign { lease, value }),
            13..15 => Step::Queue(QueueStep::Proclaim { lease, value }),
            15..17 => Step::Queue(QueueStep::Resign { lease }),
            17 => Step::Queue(QueueStep::Observe),
            18 => Step::Call(AnyCall::new(LeaderRequest { name: ELECTION.into() })),
            // Losing the lease loses the place in the queue.
            _ => Step::Revoke(lease),
        }
    }
}
