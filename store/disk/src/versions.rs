use std::ops::ControlFlow;

use bytes::Bytes;
use xebec_store_core::{EventKind, KeyValue, Revision};

use crate::encoding::{self, Malformed};
use crate::options::Column;
use crate::{DiskError, View};

/// One version or deletion that is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// When it was made.
    pub revision: Revision,
    /// Its place among the changes of that revision.
    pub sub: u32,
    /// What it is.
    pub change: VersionChange,
}

/// What a [`Version`] is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionChange {
    /// A version.
    Put(KeyValue),
    /// The end of a key.
    Delete(Bytes),
}

impl View {
    /// Visits the history in order of revision, as etcd's `key` bucket has it once compaction is through: every change
    /// from the compacted revision on (a deletion at that revision included), and before it the versions that were
    /// true then. How far removing old versions has come makes no difference.
    ///
    /// # Errors
    /// If the disk cannot be read, perhaps after some versions were visited.
    pub fn versions(&self, visit: &mut dyn FnMut(Version) -> ControlFlow<()>) -> Result<(), DiskError> {
        let compacted = self.state().compacted;
        let is_clean = self.state().cleaning.done >= compacted;
        self.versions_where(visit, |key, revision| Ok(is_clean || self.was_live_at(key, revision, compacted)?))
    }

    /// As [`View::versions`]; of what was put up to the compacted revision only what was still true at `at`, which is no earlier.
    pub(crate) fn versions_live_at(
        &self,
        at: Revision,
        visit: &mut dyn FnMut(Version) -> ControlFlow<()>,
    ) -> Result<(), DiskError> {
        self.versions_where(visit, |key, revision| self.was_live_at(key, revision, at))
    }

    /// Visits the versions up to the compacted revision for which `is_kept` says so, and everything since.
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
