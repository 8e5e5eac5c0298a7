//! Elections over the store, and the fence that every write of a leader carries (docs/internals/leader-election.md).

mod abandoned;
mod campaign;
mod failure_detector;
mod fence;
mod packet_loss;
mod ping;
mod renewals;
mod silence;
mod starvation;

pub use abandoned::AbandonedCandidates;
#[cfg(test)]
use campaign::Line;
pub use campaign::{Candidacy, campaign};
pub use fence::{Fence, valid_name};
pub use packet_loss::PacketLoss;
pub use starvation::Starvation;

#[cfg(test)]
mod tests;
