use bytes::Bytes;

use crate::auth::AuthChange;
use crate::{Alarm, ClusterTime, Event, EventKind, KeyValue, Lease, LeaseId, Revision};

/// One change that a keyspace makes when it commits an applied command.
///
/// Lease attachments follow from `Put` and `Delete`: the key is detached from the lease of `prev` and attached to the
/// lease of `kv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// A new version of a key, at `kv.mod_revision`.
    Put {
        /// The sub-revision.
        sub: u32,
        /// The new version.
        kv: KeyValue,
        /// The version it replaces.
        prev: Option<KeyValue>,
    },
    /// A deletion.
    Delete {
        /// Its revision.
        revision: Revision,
        /// The sub-revision.
        sub: u32,
        /// The deleted version.
        prev: KeyValue,
    },
    /// A lease is new or has a new deadline.
    LeaseSet(Lease),
    /// A lease was revoked. Its keys were deleted earlier in the same command.
    LeaseRemove(LeaseId),
    /// Revisions below this one are not readable any more.
    Compact(Revision),
    /// The cluster time advances to this value.
    ClusterTime(ClusterTime),
    /// An alarm is raised.
    AlarmSet(Alarm),
    /// An alarm is cleared.
    AlarmRemove(Alarm),
    /// A cluster record is set, or removed.
    ClusterRecord {
        /// Its name.
        name: String,
        /// Its new value.
        value: Option<Bytes>,
    },
    /// Users, roles or tokens change.
    Auth(AuthChange),
}

impl Write {
    /// The event that watchers see, if this is a change of a key.
    pub fn event(&self) -> Option<Event> {
        match self {
            Write::Put { kv, prev, .. } => Some(Event { kind: EventKind::Put, kv: kv.clone(), prev_kv: prev.clone() }),
            Write::Delete { revision, prev, .. } => Some(Event {
                kind: EventKind::Delete,
                kv: KeyValue { key: prev.key.clone(), mod_revision: *revision, ..KeyValue::default() },
                prev_kv: Some(prev.clone()),
            }),
            _ => None,
        }
    }
}
