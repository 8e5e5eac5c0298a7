//! The journal for one request, on a reader's thread: decoded values, the user's permissions, and the work done so far.
//!
//! Work is counted and not timed, so that each API server gives the same answer whatever its load. One unit is an entry of the
//! index. The clock is only for what counting misses: a slow disk, KMS plugin or authorizer.

use super::viewer::Viewer;
use crate::journal::{Journal, Resources, View};
use bytes::Bytes;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use xebec_api::Status;
use xebec_journal_core::documents::Unreadable;
use xebec_journal_core::{Action, Entry, Facts, ObjectRef};
use xebec_journal_disk::Reader;

/// The work of a change that is decoded or kept, beside that of its values' bytes. It bounds what a pass holds in memory.
const CHANGE_WORK: usize = 100;
/// Bytes of values that are one unit of work.
const BYTES_A_UNIT: usize = 50;
/// Changes whose facts are kept for later passes.
const KNOWN_MAX: usize = 10_000;

/// What identifies a change: its revision and its key.
pub(super) type ChangeKey = (i64, String);

pub(super) fn key_of(entry: &Entry) -> ChangeKey {
    (entry.revision, entry.key.clone())
}

/// A change, with what its values say.
pub(super) struct Observed {
    pub entry: Entry,
    pub object: ObjectRef,
    pub facts: Facts,
    pub unreadable: Option<Unreadable>,
}

/// The object around a change, as far as it existed and can be read. It may be a Secret, with its values.
#[derive(Default)]
pub(super) struct Versions {
    pub before: Option<Value>,
    pub after: Option<Value>,
    pub unreadable: Option<Unreadable>,
}

/// When a pass ends.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    work: usize,
    deadline: Instant,
}

pub(super) struct Source<'a> {
    pub reader: &'a Reader,
    pub resources: Arc<Resources>,
    journal: Arc<Journal>,
    viewer: Viewer,
    runtime: Handle,
    known: HashMap<ChangeKey, (Facts, Option<Unreadable>)>,
    work: usize,
}

/// Runs `read` on a reader's thread.
pub(super) async fn with_source<T: Send + 'static>(
    journal: &Arc<Journal>,
    view: &View,
    resources: Arc<Resources>,
    viewer: Viewer,
    read: impl FnOnce(&mut Source<'_>) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let journal = Arc::clone(journal);
    let runtime = Handle::current();
    let run = move |reader: &Reader| {
        read(&mut Source { reader, resources, journal, viewer, runtime, known: HashMap::new(), work: 0 })
    };
    view.read(run).await?
}

impl Source<'_> {
    /// A limit that is reached after this much more work or time.
    pub fn limit(&self, work: usize, time: Duration) -> Limit {
        Limit { work: self.work.saturating_add(work), deadline: Instant::now() + time }
    }

    /// Counts one entry of the index, and says whether the limit is reached.
    pub fn step(&mut self, limit: Limit) -> bool {
        self.work += 1;
        self.work >= limit.work || Instant::now() >= limit.deadline
    }

    pub fn may_see(&mut self, entry: &Entry, object: &ObjectRef) -> Result<bool, Status> {
        self.viewer.may_see(&self.runtime, entry, object)
    }

    /// A change with its facts. Its values are decoded, unless an earlier pass has done so.
    pub fn observe(&mut self, entry: Entry, mut object: ObjectRef) -> Result<Observed, Status> {
        let key = key_of(&entry);
        let (facts, unreadable) = match self.known.get(&key).cloned() {
            Some(known) => known,
            None => {
                let Versions { before, after, unreadable } = self.versions(&entry)?;
                (Facts::of(before.as_ref(), after.as_ref()), unreadable)
            }
        };

        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(key, (facts.clone(), unreadable));
        self.work += CHANGE_WORK;

        if object.kind.is_empty() {
            object.kind.clone_from(&facts.kind);
        }
        Ok(Observed { entry, object, facts, unreadable })
    }

    /// A change whose values do not matter.
    pub fn observe_index(&mut self, entry: Entry, object: ObjectRef) -> Observed {
        self.work += CHANGE_WORK;
        Observed { entry, object, facts: Facts::default(), unreadable: None }
    }

    pub fn versions(&mut self, entry: &Entry) -> Result<Versions, Status> {
        if entry.action == Action::Purge {
            return Ok(Versions::default());
        }
        let values = match self.reader.values(entry) {
            Ok(values) => values,
            Err(why) => return Ok(Versions { unreadable: Some(why), ..Versions::default() }),
        };
        self.work += values.size_bytes() / BYTES_A_UNIT;

        let mut versions = Versions::default();
        let sides = [
            (entry.action != Action::Create, values.before, &mut versions.before),
            (entry.action != Action::Delete, values.after, &mut versions.after),
        ];
        for (existed, stored, version) in sides {
            match self.decode(&entry.key, stored.as_ref())? {
                Ok(object) => *version = Some(object),
                Err(why) if existed => versions.unreadable = Some(why),
                Err(_) => {}
            }
        }
        Ok(versions)
    }

    /// The object that was stored at `key`.
    pub fn decode(&self, key: &str, stored: Option<&Bytes>) -> Result<Result<Value, Unreadable>, Status> {
        let Some(stored) = stored else { return Ok(Err(Unreadable::Lost)) };
        let version = self.runtime.block_on(self.journal.decode(&self.resources, key, stored))?;
        Ok(version.map(|version| version.object))
    }
}
