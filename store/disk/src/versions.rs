use std::ops::ControlFlow;

use bytes::Bytes;
use xebec_store_core::{EventKind, KeyValue, Revision};

use crate::encoding::{self, Malformed};
use crate::options::Column;
use crate::{DiskError, View};

/// A retained version or tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Its revision.
    pub revision: Revision,
    /// Its sub-revision.
    pub sub: u32,
    /// The change.
    pub change: VersionChange,
}

/// The kind of a [`Version`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionChange {
    /// A version.
    Put(KeyValue),
    /// A tombstone.
    Delete(Bytes),
}

impl View {
    /// Visits the history in revision order, as in etcd's `key` bucket after a completed compaction: every change from
    /// the compact revision on (including a deletion at that revision), and before it the versions that were live then.
    /// The result does not depend on progress in removing old versions.
    ///
    /// # Errors
    /// On a read error, possibly after some versions were visited.
    pub fn versions(&self, visit: &mut dyn FnMut(Version) -> ControlFlow<()>) -> Result<(), DiskError> {
        let compacted = self.state().compacted;
        let is_clean = self.state().cleaning.done >= compacted;
        self.versions_where(visit, |key, revision| Ok(is_clean || self.was_live_at(key, revision, compacted)?))
    }

    /// Like [`View::versions`], but up to the compact revision only versions still live at `at`, which is not earlier.
    pub(crate) fn versions_live_at(
        &self,
        at: Revision,
        visit: &mut dyn FnMut(Version) -> ControlFlow<()>,
    ) -> Result<(), DiskError> {
        self.versions_where(visit, |key, revision| self.was_live_at(key, revision, at))
    }

    /// Visits the versions up to the compact revision that `is_kept` accepts, and all later ones.
    fn versions_where(
        &self,
        visit: &mut dyn FnMut(Version) -> ControlFlow<()>,
        is_kept: impl Fn(&[u8], Revision) -> Result<bool, DiskError>,
    ) -> Result<(), DiskError> {
        let malformed = |Malformed| self.database().malformed(Column::ByRevision);
        let compacted = self.state().compacted;

        let mut iterator = self.iterate_once(Column::ByRevision);
        iterator.seek_to_first();
        while let Some((entry, value)) = iterator.item() {
            let (revision, sub) = encoding::parse_revision_key(entry).map_err(malformed)?;
            let change = encoding::parse_change(value).map_err(malformed)?;
            let change = match change.kind {
                EventKind::Delete if revision < compacted => None,
                EventKind::Delete => Some(VersionChange::Delete(Bytes::copy_from_slice(change.key))),
                EventKind::Put if revision <= compacted && !is_kept(change.key, revision)? => None,
                EventKind::Put => Some(VersionChange::Put(change.version().map_err(malformed)?)),
            };

            if let Some(change) = change
                && visit(Version { revision, sub, change }).is_break()
            {
                return Ok(());
            }
            iterator.next();
        }

        self.database().finished(&iterator)
    }
}
