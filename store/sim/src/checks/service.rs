//! Availability: a store that rejects everything would pass all other checks. A run also ends only after every client
//! is served again.

use crate::{
    checks::Violation,
    history::{Answer, Operation},
};

/// The maximum mean interval between acknowledged puts under faults. Without faults there are many per second.
const PUT_INTERVAL_MILLIS_MAX: u64 = 2_000;

/// Checks that enough puts were acknowledged in a run with the given milliseconds of faults.
///
/// # Errors
/// Reports how few there were.
pub fn check(operations: &[Operation], millis: u64) -> Result<(), Violation> {
    let puts = operations.iter().filter(|operation| matches!(operation.answer, Answer::Put { .. })).count() as u64;
    if puts < millis / PUT_INTERVAL_MILLIS_MAX {
        let detail = format!("{puts} puts were acknowledged in {millis} ms, of {} requests", operations.len());
        return Err(Violation::new("availability", detail));
    }
    Ok(())
}
