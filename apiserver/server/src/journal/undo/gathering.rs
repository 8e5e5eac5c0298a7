//! Reads the journal for an undo. The changes that matter are kept as they were stored, and decoded for one object at a time.

use super::Undo;
use crate::journal::{Resources, View};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::{Status, meta};
use xebec_journal_core::documents::Unreadable;
use xebec_journal_core::undo::{Change, Effect, History, Role, Selector, may_concern};
use xebec_journal_core::{Action, Bounds, Entry, ObjectRef, Selection, Values, undo_of};
use xebec_journal_disk::{Direction, Reader};

/// The changes that one undo keeps, in bytes.
pub(super) const BYTES_MAX: usize = 192 << 20;
/// Those of one object, which are decoded together.
const OBJECT_BYTES_MAX: usize = 24 << 20;
/// What a change is charged besides its values, in bytes: its entry, and its object's part of the plan.
const CHANGE_BYTES: usize = 1024;
/// Edits of one object that are kept although they are not undone. They only name the author of a conflict.
const OTHER_EDITS_MAX: usize = 8;
/// One read of the journal ends with the revision that exceeds this, in bytes.
const READ_BYTES: usize = 4 << 20;

struct Recorded {
    entry: Entry,
    object: ObjectRef,
    values: Result<Values, Unreadable>,
}

impl Recorded {
    fn size_bytes(&self) -> usize {
        CHANGE_BYTES + self.values.as_ref().map_or(0, Values::size_bytes)
    }
}

struct Kept {
    recorded: Recorded,
    effect: Effect,
    role: Role,
}

/// What has been read so far.
pub(super) struct Gathered {
    pub(super) selector: Selector,
    /// The first revision that this undo has written.
    pub(super) first_own_change: Option<i64>,
    /// `None` before the first read.
    next_revision: Option<i64>,
    changes: BTreeMap<String, Vec<Kept>>,
    bytes: usize,
}

impl Gathered {
    pub(super) fn new(selection: &Selection, prefix: String, horizon: i64) -> Self {
        Self {
            selector: Selector::new(selection.clone(), prefix, horizon),
            first_own_change: None,
            next_revision: selection.change,
            changes: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// The keys that have a change to undo.
    pub(super) fn keys(&self) -> Vec<&str> {
        self.changes.keys().map(String::as_str).collect()
    }

    /// Whether this is one of [`Self::keys`].
    pub(super) fn has(&self, key: &str) -> bool {
        self.changes.contains_key(key)
    }

    /// Whether the change of this revision has been read.
    pub(super) fn has_read(&self, revision: i64) -> bool {
        self.next_revision.is_some_and(|next| revision < next)
    }

    fn keep(&mut self, mut kept: Kept) -> Result<(), Status> {
        // A value shares the memory of its whole block.
        if let Ok(values) = &mut kept.recorded.values {
            for value in values.before.iter_mut().chain(&mut values.after) {
                *value = Bytes::copy_from_slice(value);
            }
        }

        let object = kept.recorded.object.clone();
        self.bytes += kept.recorded.size_bytes();
        let changes = self.changes.entry(kept.recorded.entry.key.clone()).or_default();
        changes.push(kept);

        let is_spare =
            |it: &Kept| it.role == Role::Other && it.effect == Effect::Edited && undo_of(&it.recorded.entry).is_none();
        if changes.iter().filter(|it| is_spare(it)).count() > OTHER_EDITS_MAX
            && let Some(oldest) = changes.iter().position(is_spare)
        {
            self.bytes -= changes.remove(oldest).recorded.size_bytes();
        }

        let too_large = |what: String, bytes: usize| {
            let remedy = "select a shorter time, one user or one kind, and undo the newest part first";
            Err(Status::failure(413, "RequestEntityTooLarge", format!("{what} exceed {} MiB; {remedy}", bytes >> 20)))
        };
        if changes.iter().map(|it| it.recorded.size_bytes()).sum::<usize>() > OBJECT_BYTES_MAX {
            return too_large(format!("the selected changes of the {object}"), OBJECT_BYTES_MAX);
        }
        if self.bytes > BYTES_MAX {
            return too_large("the selected changes".to_owned(), BYTES_MAX);
        }
        Ok(())
    }
}

/// The changes from the revision `first` on that may concern `selection`, and the revision at which more may follow.
fn read(reader: &Reader, resources: &Resources, selection: &Selection, first: Option<i64>) -> (Vec<Recorded>, i64) {
    let end = reader.last_revision() + 1;
    let since = Bounds { since: selection.since, ..Bounds::default() };
    let first = first.or_else(|| reader.scan(since, Direction::OldestFirst).next().map(|entry| entry.revision));
    let first = first.unwrap_or(end);

    let mut found: Vec<Recorded> = Vec::new();
    let mut bytes = 0;
    for entry in reader.scan(Bounds { first_revision: Some(first), ..Bounds::default() }, Direction::OldestFirst) {
        if bytes > READ_BYTES && found.last().is_some_and(|last| last.entry.revision < entry.revision) {
            return (found, entry.revision);
        }

        if let Some(object) = resources.object(&entry.key).filter(|object| may_concern(selection, &entry, object)) {
            let recorded = Recorded { values: reader.values(&entry), entry, object };
            bytes += recorded.size_bytes();
            found.push(recorded);
        }
    }
    (found, end.max(first))
}

impl Undo<'_> {
    /// Reads what `view` has beyond the last call.
    pub(super) async fn gather(&mut self, view: &View) -> Result<(), Status> {
        while self.gathered.next_revision.is_none_or(|next| next <= view.last_revision()) {
            let resources = Arc::clone(&self.resources);
            let selection = self.selection.clone();
            let first = self.gathered.next_revision;

            let (found, next) = view.read(move |reader| read(reader, &resources, &selection, first)).await?;
            self.gathered.next_revision = Some(next);
            for recorded in found {
                self.observe(recorded).await?;
            }
        }
        Ok(())
    }

    async fn observe(&mut self, mut recorded: Recorded) -> Result<(), Status> {
        if undo_of(&recorded.entry) == Some(self.author.undo.as_str()) {
            self.gathered.first_own_change.get_or_insert(recorded.entry.revision);
        }
        if !self.gathered.selector.wants(&recorded.entry, &recorded.object) {
            return Ok(());
        }

        let [before, after] = self.decode(&recorded).await?.unwrap_or_default();
        if let Some(value) = before.as_ref().or(after.as_ref()).filter(|_| recorded.object.kind.is_empty()) {
            meta::kind(value).clone_into(&mut recorded.object.kind);
        }

        match self.gathered.selector.observe(&recorded.entry, &recorded.object, before.as_ref(), after.as_ref()) {
            Some((effect, role)) => self.gathered.keep(Kept { recorded, effect, role }),
            None => Ok(()),
        }
    }

    /// The object before a change and after it.
    async fn decode(&self, recorded: &Recorded) -> Result<Result<[Option<Value>; 2], Unreadable>, Status> {
        // Decoding never waits, and an undo may decode for seconds.
        tokio::task::yield_now().await;

        let values = match &recorded.values {
            Ok(values) if values.before.is_none() && recorded.entry.action != Action::Create => {
                return Ok(Err(Unreadable::Lost));
            }
            Ok(values) => values,
            Err(why) => return Ok(Err(*why)),
        };

        let mut decoded = [None, None];
        for (index, stored) in [&values.before, &values.after].into_iter().enumerate() {
            let Some(stored) = stored else { continue };
            match self.journal.decode(&self.resources, &recorded.entry.key, stored).await? {
                Ok(version) => decoded[index] = Some(version.object),
                Err(why) => return Ok(Err(why)),
            }
        }
        Ok(Ok(decoded))
    }

    /// The history of one of [`Gathered::keys`].
    pub(super) async fn history(&self, key: &str) -> Result<History, Status> {
        let mut object = ObjectRef::default();
        let mut changes = Vec::new();
        for kept in &self.gathered.changes[key] {
            let decoded = self.decode(&kept.recorded).await?;
            let unreadable = decoded.as_ref().err().copied();
            let [before, after] = decoded.unwrap_or_default().map(Option::unwrap_or_default);

            let entry = kept.recorded.entry.clone();
            changes.push(Change { entry, effect: kept.effect, role: kept.role, before, after, unreadable });
            if object.kind.is_empty() {
                object.clone_from(&kept.recorded.object);
            }
        }

        Ok(self.gathered.selector.history(key.to_owned(), object, self.built_in(key).is_none(), changes))
    }
}
