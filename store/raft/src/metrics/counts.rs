//! A member's counters for monitoring.

use std::time::Duration;

use xebec_store_core::{Applied, EventKind, Response};

use crate::metrics::{counter::Counter, promotions::Promotions};

/// Commands that take longer to apply count as slow (etcd `--warning-apply-duration`'s default).
const SLOW_APPLY: Duration = Duration::from_millis(100);

/// Counts since the start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Commands whose commit to the keyspace took longer than 100 ms, evaluation included.
    pub slow_applies: Counter,
    /// Bytes of keys and values that were put.
    pub put_bytes: Counter,
    /// Leases granted.
    pub leases_granted: Counter,
    /// Leases revoked, the expired ones among them.
    pub leases_revoked: Counter,
    /// Leases that expired and were revoked while this member led.
    pub leases_expired: Counter,
    /// Leases renewed while this member led.
    pub leases_renewed: Counter,
    /// Snapshots that are being made for other members, or sent to them, right now.
    pub snapshots_sending: Counter,
    /// Snapshots of other members that are being installed right now.
    pub snapshots_installing: Counter,
    /// Learner promotions while this member was the leader.
    pub promotions: Promotions,
}

impl Counts {
    /// Counts a committed batch, updating each counter once for the whole batch.
    pub(crate) fn note(&self, applied: &[Applied], took: Duration) {
        let mut put_bytes = 0;
        let mut granted = 0;
        let mut revoked = 0;
        for applied in applied {
            match &applied.result {
                Ok(Response::LeaseGrant(_)) => granted += 1,
                Ok(Response::LeaseRevoke(response)) => revoked += response.revoked.len(),
                _ => {}
            }
            let puts = applied.events.iter().filter(|event| event.kind == EventKind::Put);
            put_bytes += puts.map(|event| event.kv.key.len() + event.kv.value.len()).sum::<usize>();
        }
        self.put_bytes.add(put_bytes as u64);
        self.leases_granted.add(granted);
        self.leases_revoked.add(revoked as u64);
        if took > SLOW_APPLY {
            self.slow_applies.add(applied.len() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_core::{ClusterTime, Command, LeaseGrant, LeaseId, LeaseRevoke, MemoryStore, Put, apply_all};

    use super::*;

    #[test]
    fn commands_are_counted_by_outcome() {
        let grant = |id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds: 60, now: ClusterTime(0) });
        let put = Command::Put(Put { key: "key".into(), value: "value".into(), ..Put::default() });
        let revoke = Command::LeaseRevoke(LeaseRevoke { ids: vec![LeaseId(1), LeaseId(2), LeaseId(9)] });
        // The second grant of an ID is rejected, and a missing lease is not revoked.
        let commands = [grant(1), grant(1), grant(2), put.clone(), put, revoke];
        let applied = apply_all(&MemoryStore::default(), &commands).unwrap();
        let counts = Counts::default();
        counts.note(&applied, SLOW_APPLY);
        let seen = [&counts.leases_granted, &counts.leases_revoked, &counts.put_bytes, &counts.slow_applies];
        assert_eq!(seen.map(Counter::get), [2, 2, 16, 0]);
        counts.note(&applied[..2], SLOW_APPLY + Duration::from_millis(1));
        assert_eq!(counts.slow_applies.get(), 2);
    }
}
