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

/// On a leader, the time since it started or a peer returned, whichever was later; zero if it is alone.
pub fn since_a_member_returned(member: &Member) -> Duration {
    let in_contact = member.peer_counts().into_iter().filter(|(_, counts)| counts.is_in_contact());
    in_contact.map(|(_, counts)| counts.in_contact_for()).min().unwrap_or_default()
}
