//! Full disks: writes are rejected only while a disk is full, and reads continue.

use crate::{
    checks::Violation,
    client::NO_SPACE,
    history::{Answer, Ask, Operation},
};

/// The time within which a member resumes after space returns, allowing for a pause and the next poll.
const NOTICED_MILLIS_MAX: u64 = 10_000;

/// An interval during which a member's keyspace disk is full.
#[derive(Debug, Clone, Copy)]
pub struct Shortage {
    /// The machine.
    pub machine: usize,
    /// Since when, in simulated milliseconds.
    pub began: u64,
    /// Until when, if it has ended.
    pub ended: Option<u64>,
}

/// What clients saw of full disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Seen {
    /// Writes rejected with NOSPACE.
    pub refused: u64,
    /// Reads served by members with a full disk.
    pub read: u64,
}

impl Shortage {
    /// Whether an operation lies entirely within it.
    fn covers(&self, operation: &Operation) -> bool {
        operation.member == self.machine
            && operation.began_millis > self.began
            && self.ended.is_none_or(|ended| operation.ended_millis <= ended)
    }

    /// Whether it explains an operation's NOSPACE error.
    fn explains(&self, operation: &Operation) -> bool {
        operation.member == self.machine
            && operation.ended_millis >= self.began
            && self.ended.is_none_or(|ended| operation.began_millis <= ended + NOTICED_MILLIS_MAX)
    }
}

/// What was seen.
#[must_use]
pub fn seen(operations: &[Operation], shortages: &[Shortage]) -> Seen {
    let is_read = |operation: &&Operation| {
        matches!(operation.ask, Ask::Range { serializable: true, .. })
            && matches!(operation.answer, Answer::Range { .. })
            && shortages.iter().any(|shortage| shortage.covers(operation))
    };
    Seen {
        refused: operations.iter().filter(|operation| is_refused(operation)).count() as u64,
        read: operations.iter().filter(is_read).count() as u64,
    }
}

fn is_refused(operation: &Operation) -> bool {
    matches!(&operation.answer, Answer::Refused(text) if text.ends_with(NO_SPACE))
}

/// Every NOSPACE error came from a member with a full disk.
///
/// # Errors
/// Names the operation that was rejected without a reason.
pub fn check(operations: &[Operation], shortages: &[Shortage]) -> Result<(), Violation> {
    let unexplained = operations
        .iter()
        .filter(|operation| is_refused(operation))
        .find(|operation| !shortages.iter().any(|shortage| shortage.explains(operation)));
    match unexplained {
        Some(operation) => Err(Violation::new("NOSPACE ends when space returns", format!("{operation:?}"))),
        None => Ok(()),
    }
}
