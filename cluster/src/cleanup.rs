//! Reporting a failure together with that of the cleanup after it.

use anyhow::{Result, anyhow};

/// The outcome of some work and of the cleanup after it. The work's error comes first: the cleanup's is often only its
/// consequence.
///
/// # Errors
/// Either has failed.
pub fn with_cleanup<T>(outcome: Result<T>, cleanup: Result<()>) -> Result<T> {
    match (outcome, cleanup) {
        (outcome, Ok(())) => outcome,
        (Ok(_), Err(error)) => Err(error),
        (Err(cause), Err(error)) => Err(anyhow!("{cause:#}\nand cleaning up failed as well: {error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_cleanup_does_not_hide_the_cause() {
        let cause = anyhow!("no leader").context("m1 is not ready");
        let error = with_cleanup::<()>(Err(cause), Err(anyhow!("the disk is in use"))).unwrap_err();

        let expected = "m1 is not ready: no leader\nand cleaning up failed as well: the disk is in use";
        assert_eq!(format!("{error:#}"), expected);
        with_cleanup(Ok(()), Err(anyhow!("the disk is in use"))).unwrap_err();
    }
}
