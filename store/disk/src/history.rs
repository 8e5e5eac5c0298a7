//! Historical reads.
//!
//! `current` holds the live versions. Older ones are in `by_revision`, where every change records the revision of the
//! previous version, so a key's versions form a backward chain. A waypoint is an index entry by key into that chain.
//! Every deletion has one, so that a deleted key can be found, and so does every [`WAYPOINT_VERSIONS`]th version, which
//! bounds the walk for frequently written keys.
//!
//! The earlier design indexed all versions by key. Every put then made a random write to that index, which cost 10% of
//! a put's CPU time (ADR 0023), and few reads are historical.

use bytes::Bytes;
use rocksdb::{DB, DBRawIteratorWithThreadMode};
use xebec_store_core::{KeyRange, KeyValue, ReadView, Revision};

use crate::encoding::{self, Change, Malformed, Numbers, Waypoint};
use crate::options::Column;
use crate::scan::{Listed, LiveKeys};
use crate::{DiskError, View};

/// The interval between a key's waypoints in versions, and so the most steps that a read takes.
const WAYPOINT_VERSIONS: i64 = 32;

/// Whether the version with this number has a waypoint.
pub(crate) fn has_waypoint(version: i64) -> bool {
    version % WAYPOINT_VERSIONS == 0
}

impl View {
    /// Applies `take` to the put of `key` at `revision` and its sub-revision; `None` if there is none or it was
    /// compacted.
    ///
    /// `likely_sub` is tried first. A key usually has the same sub-revision in all transactions, and a point lookup
    /// costs a tenth of an iterator seek, which touches every table.
    pub(crate) fn put_at<T>(
        &self,
        key: &[u8],
        revision: Revision,
        likely_sub: u32,
        take: impl FnOnce(u32, &Change<'_>) -> Result<T, Malformed>,
    ) -> Result<Option<T>, DiskError> {
        let malformed = |Malformed| self.database().malformed(Column::ByRevision);
        // Keys deleted by a large transaction were usually put individually.
        for sub in [likely_sub, 0].into_iter().take(if likely_sub == 0 { 1 } else { 2 }) {
            let Some(value) = self.read(Column::ByRevision, &encoding::revision_key(revision, sub))? else { continue };
            let change = encoding::parse_change(&value).map_err(malformed)?;
            if change.is_put_of(key) {
                return take(sub, &change).map(Some).map_err(malformed);
            }
        }

        let upper = encoding::revision_key(revision.next(), 0).to_vec();
        let mut iterator = self.iterate(Column::ByRevision, Some(upper));
        iterator.seek(encoding::revision_key(revision, 0));
        while let Some((entry, value)) = iterator.item() {
            let change = encoding::parse_change(value).map_err(malformed)?;
            if change.is_put_of(key) {
                let (_, sub) = encoding::parse_revision_key(entry).map_err(malformed)?;
                return take(sub, &change).map(Some).map_err(malformed);
            }
            iterator.next();
        }

        self.database().finished(&iterator)?;
        Ok(None)
    }

    /// The version of `key` at the past revision `at`. `live` is the header of the live version, if any, which is newer
    /// than `at`.
    pub(crate) fn past_version(
        &self,
        key: &[u8],
        at: Revision,
        live: Option<Numbers>,
    ) -> Result<Option<KeyValue>, DiskError> {
        let is_near = |live: &Numbers| live.create_revision <= at && live.version <= WAYPOINT_VERSIONS;
        let waypoint = match live.filter(is_near) {
            Some(_) => None,
            None => self.next_waypoint(key, at)?,
        };
        self.version_before(key, at, live, waypoint)
    }

    /// Like [`View::past_version`]; `waypoint` is the first one after `at`, if needed.
    fn version_before(
        &self,
        key: &[u8],
        at: Revision,
        live: Option<Numbers>,
        waypoint: Option<Waypoint>,
    ) -> Result<Option<KeyValue>, DiskError> {
        // A generation that has ended has a waypoint at its deletion.
        match (waypoint, live) {
            (Some(waypoint), _) if waypoint.create_revision <= at => self.walk_back(key, waypoint.prev_mod, at),
            (None, Some(live)) if live.create_revision <= at => self.walk_back(key, live.mod_revision, at),
            _ => Ok(None),
        }
    }

    /// The version of `key` at `at`, walking back from the version at `from`, which is in the same generation and not
    /// older.
    fn walk_back(&self, key: &[u8], from: Revision, at: Revision) -> Result<Option<KeyValue>, DiskError> {
        enum Step {
            There(KeyValue),
            Before(Revision, u32),
        }

        let mut revision = from;
        let mut sub = 0;
        while revision.0 > 0 {
            let step = self.put_at(key, revision, sub, |sub, change| {
                // The chain must go backward, or this would loop forever.
                if change.prev_mod >= revision {
                    return Err(Malformed);
                }
                Ok(if revision <= at { Step::There(change.version()?) } else { Step::Before(change.prev_mod, sub) })
            })?;

            match step {
                Some(Step::There(version)) => return Ok(Some(version)),
                Some(Step::Before(prev_mod, at_sub)) => (revision, sub) = (prev_mod, at_sub),
                None => return Err(self.missing(key, revision)),
            }
        }
        Ok(None)
    }

    /// Whether the version of `key` created at `revision` was still live at `at`.
    pub(crate) fn was_live_at(&self, key: &[u8], revision: Revision, at: Revision) -> Result<bool, DiskError> {
        let malformed = |Malformed| self.database().malformed(Column::Current);
        let live = self.read(Column::Current, key)?;
        let live = live.map(|value| encoding::parse_numbers(&value)).transpose().map_err(malformed)?;
        if let Some(live) = live.filter(|live| live.mod_revision <= at) {
            return Ok(live.mod_revision == revision);
        }
        if at >= self.current_revision() {
            return Ok(false);
        }
        Ok(self.past_version(key, at, live)?.is_some_and(|version| version.mod_revision == revision))
    }

    /// The error for a missing version that must exist.
    pub(crate) fn missing(&self, key: &[u8], revision: Revision) -> DiskError {
        self.database().corrupt(format!("the version of revision {revision} of {} is missing", key.escape_ascii()))
    }

    /// The first waypoint of `key` after `at`.
    fn next_waypoint(&self, key: &[u8], at: Revision) -> Result<Option<Waypoint>, DiskError> {
        // Without a bound, the iterator would scan over all tombstones to the next key with a waypoint.
        let upper = encoding::waypoint_key(key, Revision(i64::MAX));
        let mut iterator = self.iterate(Column::Waypoints, Some(upper));
        iterator.seek(encoding::waypoint_key(key, at.next()));
        let Some((entry, value)) = iterator.item() else {
            self.database().finished(&iterator)?;
            return Ok(None);
        };
        let malformed = |Malformed| self.database().malformed(Column::Waypoints);
        let (found, _) = encoding::parse_waypoint_key(entry).map_err(malformed)?;
        if found != key {
            return Ok(None);
        }
        encoding::parse_waypoint(value).map(Some).map_err(malformed)
    }
}

/// Iterates in order over the keys of a range at a past revision.
pub(crate) struct HistoryScan<'v> {
    view: &'v View,
    at: Revision,
    live: LiveKeys<'v>,
    waypoints: Waypoints<'v>,
}

/// The key at a [`HistoryScan`]'s position.
pub(crate) struct Found {
    /// The header of its live version, if any.
    live: Option<Numbers>,
    /// Its first waypoint after the scan's revision.
    waypoint: Option<Waypoint>,
}

impl<'v> HistoryScan<'v> {
    pub(crate) fn new(view: &'v View, range: &KeyRange, at: Revision) -> Result<HistoryScan<'v>, DiskError> {
        let live = LiveKeys::new(view, range)?;
        Ok(HistoryScan { view, at, live, waypoints: Waypoints::new(view, range, at)? })
    }

    /// Seeks to the next key that existed at the revision, unless already at one.
    pub(crate) fn find(&mut self) -> Result<Option<Found>, DiskError> {
        loop {
            let (is_living, has_waypoint) = match (self.live.key(), self.waypoints.key()) {
                (None, None) => return Ok(None),
                (live, None) => (live.is_some(), false),
                (None, _) => (false, true),
                (Some(live), Some(ended)) => (live <= ended, ended <= live),
            };
            let found = Found {
                live: if is_living { self.live.numbers()? } else { None },
                waypoint: self.waypoints.waypoint().filter(|_| has_waypoint),
            };

            let was_there = match &found {
                Found { live: Some(live), .. } if live.mod_revision <= self.at => true,
                Found { waypoint: Some(waypoint), .. } => waypoint.create_revision <= self.at,
                Found { live: Some(live), waypoint: None } => live.create_revision <= self.at,
                Found { live: None, waypoint: None } => false,
            };
            if was_there {
                return Ok(Some(found));
            }

            self.advance(&found)?;
        }
    }

    /// Returns the version of the key that [`HistoryScan::find`] found, and advances.
    pub(crate) fn take(&mut self, found: &Found) -> Result<Option<Listed>, DiskError> {
        if found.live.is_some_and(|live| live.mod_revision <= self.at) {
            let version = self.live.listed()?;
            self.advance(found)?;
            return Ok(version);
        }
        let key = if found.waypoint.is_some() { self.waypoints.key() } else { self.live.key() };
        let key = Bytes::copy_from_slice(key.expect("the entry was found by one of the iterators"));
        self.advance(found)?;
        Ok(self.view.version_before(&key, self.at, found.live, found.waypoint)?.map(Listed::looked_up))
    }

    /// Advances past the key that [`HistoryScan::find`] found.
    pub(crate) fn advance(&mut self, found: &Found) -> Result<(), DiskError> {
        if found.live.is_some() {
            self.live.advance()?;
        }
        if found.waypoint.is_some() {
            self.waypoints.advance()?;
        }
        Ok(())
    }
}

/// The keys of a range with their first waypoints after a revision.
struct Waypoints<'v> {
    view: &'v View,
    iterator: DBRawIteratorWithThreadMode<'v, DB>,
    at: Revision,
    /// The iterator's current entry.
    entry: Option<(Vec<u8>, Waypoint)>,
}

impl<'v> Waypoints<'v> {
    fn new(view: &'v View, range: &KeyRange, at: Revision) -> Result<Waypoints<'v>, DiskError> {
        let escaped = |key: &[u8]| {
            let mut escaped = Vec::with_capacity(key.len() + 2);
            encoding::escape_key(key, &mut escaped);
            escaped
        };
        let mut iterator = view.iterate(Column::Waypoints, range.end().map(|end| escaped(&end)));
        iterator.seek(escaped(range.start()));
        let mut waypoints = Waypoints { view, iterator, at, entry: None };
        waypoints.settle(None)?;
        Ok(waypoints)
    }

    fn key(&self) -> Option<&[u8]> {
        self.entry.as_ref().map(|(key, _)| key.as_slice())
    }

    fn waypoint(&self) -> Option<Waypoint> {
        self.entry.as_ref().map(|(_, waypoint)| *waypoint)
    }

    fn advance(&mut self) -> Result<(), DiskError> {
        let before = self.entry.take().map(|(key, _)| key);
        self.settle(before)
    }

    /// Advances to the next key after `before` that has a waypoint.
    fn settle(&mut self, before: Option<Vec<u8>>) -> Result<(), DiskError> {
        let malformed = |Malformed| self.view.database().malformed(Column::Waypoints);
        while let Some((entry, value)) = self.iterator.item() {
            let (key, revision) = encoding::parse_waypoint_key(entry).map_err(malformed)?;
            if revision > self.at && before.as_ref() != Some(&key) {
                self.entry = Some((key, encoding::parse_waypoint(value).map_err(malformed)?));
                return Ok(());
            }
            self.iterator.next();
        }
        self.view.database().finished(&self.iterator)
    }
}
