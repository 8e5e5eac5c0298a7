//! The reference model, derived from the committed log, that all histories are compared with.

use std::collections::{BTreeMap, BTreeSet};

use xebec_store_core::{
    Alarm, AlarmKind, Applied, Command, Event, MemoryStore, ReadView, Response, Revision, Write, apply,
};
use xebec_store_raft::MemberId;

use crate::checks::{Violation, raft::Committed};

/// A revocation of leases in the log.
#[derive(Debug, Clone)]
pub struct Revocation {
    /// The revoked leases.
    pub ids: Vec<i64>,
    /// The store's revision afterwards.
    pub revision: i64,
    /// When it was seen to be committed.
    pub seen_millis: u64,
}

/// One revision.
#[derive(Debug, Clone)]
pub struct Change {
    /// What watchers must see.
    pub events: Vec<Event>,
    /// The command that created it, without its caller.
    pub command: Command,
    /// When it was seen to be committed.
    pub seen_millis: u64,
}

/// The committed commands, applied in order to an in-memory keyspace.
#[derive(Debug, Default)]
pub struct Truth {
    /// The final keyspace with its full history.
    pub store: MemoryStore,
    /// What each revision changed.
    pub changes: BTreeMap<i64, Change>,
    /// The TTL of every lease that was ever granted, in seconds. No client asks for an id twice.
    pub leases: BTreeMap<i64, i64>,
    /// Revocations in order.
    pub revocations: Vec<Revocation>,
    /// Revisions that were compacted.
    pub compactions: Vec<i64>,
    members: BTreeSet<MemberId>,
}

impl Truth {
    /// Applies what was committed.
    ///
    /// # Errors
    /// If an entry is missing, or the model cannot be read.
    pub fn new(committed: &BTreeMap<u64, Committed>) -> Result<Self, Violation> {
        let mut truth = Self::default();
        let mut expected = None;
        for (index, entry) in committed {
            if expected.is_some_and(|expected| expected != *index) {
                let detail = format!("no member was seen to apply entry {expected:?}, but entry {index} was applied");
                return Err(Violation::new("the log has no gaps", detail));
            }
            expected = Some(index + 1);
            for command in entry.commands.iter() {
                truth.take(command, entry.seen_millis)?;
            }
            if let Some(members) = &entry.members {
                truth.follow(*index, members);
            }
        }
        Ok(truth)
    }

    /// Applies a committed membership: deletes the records of removed members and records their removal.
    fn follow(&mut self, index: u64, members: &BTreeSet<MemberId>) {
        let gone: Vec<MemberId> = self.members.difference(members).copied().collect();
        self.members = members.clone();
        let record =
            |kind: &str, id: MemberId, value| Write::ClusterRecord { name: format!("{kind}/{id:016x}"), value };
        let writes = gone.into_iter().flat_map(|id| {
            let at = bytes::Bytes::copy_from_slice(&index.to_be_bytes());
            [
                record("removed", id, Some(at)),
                record("member", id, None),
                record("incarnation", id, None),
                record("short-of-room", id, None),
                Write::AlarmRemove(Alarm { member: id, kind: AlarmKind::NoSpace }),
            ]
        });
        let writes = writes.collect();
        let revision = self.store.current_revision();
        self.store.commit(&Applied { revision, result: Ok(Response::ClusterRecord), writes, events: Vec::new() });
    }

    fn take(&mut self, command: &Command, seen_millis: u64) -> Result<(), Violation> {
        let applied =
            apply(&self.store, command).map_err(|error| Violation::new("the model is readable", error.to_string()))?;
        self.store.commit(&applied);

        if let Ok(Response::LeaseGrant(granted)) = &applied.result {
            self.leases.insert(granted.id.0, granted.ttl_seconds);
        }

        if !applied.events.is_empty() {
            let command = match command {
                Command::Authorized(authorized) => (*authorized.command).clone(),
                command => command.clone(),
            };
            let change = Change { events: applied.events.clone(), command, seen_millis };
            self.changes.insert(applied.revision.0, change);
        }

        let mut ids = Vec::new();
        for write in &applied.writes {
            match write {
                Write::LeaseRemove(id) => ids.push(id.0),
                Write::Compact(revision) => self.compactions.push(revision.0),
                _ => {}
            }
        }
        if !ids.is_empty() {
            self.revocations.push(Revocation { ids, revision: applied.revision.0, seen_millis });
        }
        Ok(())
    }

    /// The last revision.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.store.current_revision().0
    }

    /// A key at a revision, whether or not that was compacted later.
    ///
    /// # Errors
    /// If the model cannot be read.
    pub fn get(&self, key: &[u8], at: i64) -> Result<Option<xebec_store_core::KeyValue>, Violation> {
        self.store.get(key, Revision(at)).map_err(|error| Violation::new("the model is readable", error.to_string()))
    }
}
