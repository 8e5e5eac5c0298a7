//! The store serves: one that refuses everything breaks no other promise. That every client is served again after the last fault
//! is what a run ends with.

use crate::{
    checks::Violation,
    history::{Answer, Operation},
};

/// A put is acknowledged at least so often, on average, with faults and all. Without them many are each second.
const PUT_INTERVAL_MILLIS_MAX: u64 = 2_000;

/// Checks that enough was acknowledged in a run with so many milliseconds of faults.
///
/// # Errors
/// Says how little it was.
pub fn check(operations: &[Operation], millis: u64) -> Result<(), Violation> {
    let puts = operations.iter().filter(|operation| matches!(operation.answer, Answer::Put { .. })).count() as u64;
    if puts < millis / PUT_INTERVAL_MILLIS_MAX {
        let detail = format!("{puts} puts were acknowledged in {millis} ms, of {} requests", operations.len());
        return Err(Violation::new("availability", detail));
    }
    Ok(())
}
