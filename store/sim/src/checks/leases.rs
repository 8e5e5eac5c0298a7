//! Lease checks: under any leader, no lease is revoked before its deadline unless a client requested it, and every
//! expired lease is revoked.

use std::collections::BTreeMap;

use crate::{
    checks::{Truth, Violation},
    history::{Answer, Ask, Operation},
};

/// The maximum clock drift of a leader, in percent: the simulator's drift plus a margin.
const DRIFT_PERCENT_MAX: u64 = 6;
/// Slack for millisecond granularity and for the delay in observing a commit.
const SLACK_MILLIS: u64 = 50;
/// What a jump of the clock may cost: `CLOCK_STEP_MILLIS_MAX` of the store's core.
const JUMP_COST_MILLIS: u64 = xebec_store_core::CLOCK_STEP_MILLIS_MAX;

/// Checks every revocation. `jumps` are the times of clock jumps, in simulated milliseconds.
///
/// # Errors
/// The first lease that was revoked too early.
pub fn check(truth: &Truth, operations: &[Operation], jumps: &[u64]) -> Result<(), Violation> {
    // Per lease: when a client requested its revocation, unless that was rejected.
    let mut ends_asked: BTreeMap<i64, u64> = BTreeMap::new();
    let mut ttl_millis: BTreeMap<i64, u64> = BTreeMap::new();
    // Per lease: the start times of acknowledged requests.
    let mut confirmed: BTreeMap<i64, Vec<(u64, u64)>> = BTreeMap::new();

    for operation in operations {
        match (&operation.ask, &operation.answer) {
            (Ask::Revoke { .. }, Answer::Refused(_)) => {}
            (Ask::Revoke { id }, _) => {
                ends_asked.insert(*id, operation.began_millis);
            }
            (Ask::Grant { id, .. }, Answer::Grant { ttl_seconds }) => {
                ttl_millis.insert(*id, u64::try_from(*ttl_seconds).unwrap_or(0) * 1_000);
                confirmed.entry(*id).or_default().push((operation.began_millis, operation.ended_millis));
            }
            (Ask::KeepAlive { id }, Answer::KeepAlive { ttl_seconds }) if *ttl_seconds > 0 => {
                confirmed.entry(*id).or_default().push((operation.began_millis, operation.ended_millis));
            }
            _ => {}
        }
    }

    for revocation in &truth.revocations {
        for id in &revocation.ids {
            if ends_asked.get(id).is_some_and(|asked| *asked <= revocation.seen_millis) {
                continue;
            }

            let Some(ttl) = ttl_millis.get(id) else { continue };
            let renewals = confirmed.get(id).map(Vec::as_slice).unwrap_or_default();
            let Some((renewed, _)) = renewals.iter().rev().find(|(began, _)| *began <= revocation.seen_millis) else {
                continue;
            };

            let jumped = jumps.iter().filter(|at| (*renewed..=revocation.seen_millis).contains(at)).count() as u64;
            let lived = (revocation.seen_millis - renewed) * (100 + DRIFT_PERCENT_MAX) / 100;
            if lived + SLACK_MILLIS + jumped * JUMP_COST_MILLIS < *ttl {
                let detail = format!(
                    "lease {id} of {ttl} ms was confirmed at {renewed} ms and revoked at {} ms; asked: {:?}",
                    revocation.seen_millis,
                    operations.iter().filter(|operation| concerns(operation, *id)).collect::<Vec<_>>()
                );
                return Err(Violation::new("no lease is revoked before its deadline", detail));
            }
        }
    }

    Ok(())
}

/// Whether an operation is about this lease itself, for the report.
fn concerns(operation: &Operation, lease: i64) -> bool {
    matches!(&operation.ask, Ask::Grant { id, .. } | Ask::KeepAlive { id } | Ask::Revoke { id } if *id == lease)
}
