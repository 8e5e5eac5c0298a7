//! The leader's loop that revokes expired leases and checkpoints lease deadlines.

use std::time::Duration;

use tokio::time::{self, Instant};
use xebec_store_core::{Command, EXPIRY_BATCH_LEASES_MAX, LeaseId, LeaseRevoke, ReadView, Response, ViewError};

use crate::{blocking::blocking, lease::service::LeaseService, state::lessor::Revocation};

/// Interval of expiry checks while leases exist. Must be below `CLOCK_STEP_MILLIS_MAX`, to keep the cluster clock
/// advancing.
const TICK: Duration = Duration::from_millis(200);

/// How often a checkpoint is considered.
const CHECKPOINT_PERIOD: Duration = Duration::from_secs(1);

/// With a backlog of expired leases, pause this multiple of the last revocation's duration, so that other writes get
/// most of the time.
const EXPIRY_RESTS: u32 = 2;

/// Minimum of that pause.
const EXPIRY_REST_MIN: Duration = Duration::from_millis(10);

/// Maximum keys per revocation, unless its first lease alone has more. kube-apiserver attaches thousands of events to a
/// lease, and after an hour's outage all have expired.
const EXPIRY_KEYS_MAX: usize = 1_000;

/// Backoff after a rejected revocation, as in etcd (`defaultExpiredleaseRetryInterval`). It is rejected until an alarm
/// is disarmed, and each attempt costs a log entry.
const REFUSED_REST: Duration = Duration::from_secs(3);

/// Revokes expired leases and replicates deadlines, while this member leads. Sleeps while there is nothing to do.
pub(crate) async fn run(leases: LeaseService) {
    let lessor = leases.node.lessor();
    let mut backlog_pause = None;
    let mut resting_until = Instant::now();
    let mut checkpoint_at = Instant::now() + CHECKPOINT_PERIOD;

    loop {
        if lessor.is_idle() {
            lessor.changed.notified().await;
            continue;
        }
        match backlog_pause.take() {
            Some(pause) => time::sleep(pause).await,
            None => leases.node.timer().grid.tick(TICK).await,
        }

        let begun = Instant::now();
        // Read the term before the table. If a new term starts in between, the proposal is rejected and the leases are
        // retried.
        let term = lessor.term();
        // Access the table during a backoff too, to advance the clock.
        let expired = lessor.with(|table, now| if begun < resting_until { Vec::new() } else { table.expired(now) });
        let Some(expired) = expired else {
            continue;
        };

        let is_full = expired.len() == EXPIRY_BATCH_LEASES_MAX;
        let (revocation, are_left) = match expired.is_empty() {
            true => (Revocation::Done, false),
            false => revoke(&leases, term, expired).await,
        };

        if revocation == Revocation::Refused {
            resting_until = begun + REFUSED_REST;
        }
        let more = (is_full || are_left) && revocation == Revocation::Done;
        backlog_pause = more.then(|| (begun.elapsed() * EXPIRY_RESTS).clamp(EXPIRY_REST_MIN, TICK));

        if begun >= checkpoint_at {
            checkpoint_at = begun + CHECKPOINT_PERIOD;
            if let Some((now, Some(deadlines))) = lessor.with(|table, now| (now, table.checkpoint(now)))
                && let Err(error) = leases.propose_checkpoint(now, deadlines).await
            {
                tracing::debug!(%error, "failed to checkpoint lease deadlines");
            }
        }
    }
}

/// Revokes as many of these leases as fit in one command; also returns whether any remain.
async fn revoke(leases: &LeaseService, term: Option<u64>, mut ids: Vec<LeaseId>) -> (Revocation, bool) {
    let keyspace = leases.node.keyspace().clone();
    let expired = ids.clone();
    let count = blocking(move || revocation_len(&*keyspace.view(), &expired)).await;
    // A read error here is reported when the revocation is applied.
    let left = if let Ok(Ok(count)) = count { ids.split_off(count) } else { Vec::new() };
    if !left.is_empty() {
        leases.node.lessor().with(|table, _| table.expiry_failed(&left));
    }
    let command = Command::LeaseRevoke(LeaseRevoke { ids: ids.clone() });
    let answer = leases.propose_as_leader_of(term, command).await;
    if let Ok(Ok(Response::LeaseRevoke(expired))) = &answer {
        leases.node.counts().leases_expired.add(expired.revoked.len() as u64);
    }
    (leases.node.lessor().settle(&ids, &answer), !left.is_empty())
}

/// How many of these leases, from the first, one revocation should include.
fn revocation_len(view: &dyn ReadView, ids: &[LeaseId]) -> Result<usize, ViewError> {
    let mut keys = 0;
    for (before, id) in ids.iter().enumerate() {
        keys += view.lease_keys(*id)?.len();
        if keys > EXPIRY_KEYS_MAX && before > 0 {
            return Ok(before);
        }
    }
    Ok(ids.len())
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{ClusterTime, LeaseGrant, MemoryStore, Put, apply};

    use super::*;

    const NOW: ClusterTime = ClusterTime(100_000);

    #[test]
    fn leases_with_many_keys_are_revoked_a_few_at_a_time() {
        let mut store = MemoryStore::default();
        let mut run = |command: Command| store.commit(&apply(&store, &command).unwrap());
        let half = EXPIRY_KEYS_MAX / 2;
        for (id, keys) in [(1, EXPIRY_KEYS_MAX + 1), (2, half), (3, half), (4, 1), (5, 0)] {
            run(Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds: 60, now: NOW }));
            for number in 0..keys {
                let key = format!("{id}/{number}").into();
                run(Command::Put(Put { key, lease: LeaseId(id), ..Put::default() }));
            }
        }
        let named =
            |ids: &[i64]| revocation_len(&store, &ids.iter().copied().map(LeaseId).collect::<Vec<_>>()).unwrap();
        assert_eq!((named(&[1]), named(&[1, 5]), named(&[5, 1])), (1, 1, 1), "the large one alone");
        assert_eq!((named(&[2, 3, 5]), named(&[2, 3, 4, 5])), (3, 2));
    }
}
