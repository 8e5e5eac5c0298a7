//! What only Xebec's own crates use. It may change in any release.

use std::time::Duration;

use xebec_proto::internal::Latencies;

use crate::Member;
pub use crate::timing::election_timeout_max;

/// The election timeout in effect at a member.
pub fn election_timeout(member: &Member) -> Duration {
    member.0.node.election_timeout()
}

/// A member's recent measurements.
pub fn latencies(member: &Member) -> Latencies {
    member.0.node.latencies()
}

/// Waits for the next turn of a periodic check, at which the member's other checks are due too.
pub async fn poll_tick(member: &Member, period: Duration) {
    member.0.node.timer().grid.tick(period).await;
}
