use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::CompactOptions;
use xebec_store_core::{EventKind, Revision};

use crate::batch::Batch;
use crate::encoding::{self, Malformed};
use crate::history;
use crate::options::Column;
use crate::sizes::{change_bytes, version_bytes};
use crate::state::Cleaning;
use crate::{DiskError, Keyspace, View};

/// Changes scanned by one [`Keyspace::compact_step_pausing`], so that it blocks commits for under a millisecond.
pub const COMPACTION_STEP_EVENTS_MAX: usize = 100;
/// Byte limit for one step, counting changes and their previous versions. A hundred values can be 150 MB.
const STEP_READ_BYTES_MAX: usize = 512 * 1024;
/// Changes scanned between two yields: about 0.1 ms of work.
const EVENTS_BETWEEN_PAUSES: usize = 8;

/// How long a space reclaim waits for RocksDB to rewrite tables. RocksDB continues after the timeout.
const REWRITE_TIME_MAX: Duration = Duration::from_secs(60);

/// The result of one step of removing compacted versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// Nothing is left to remove.
    Done,
    /// More remains to be removed.
    More {
        /// Changes scanned: [`COMPACTION_STEP_EVENTS_MAX`], or fewer if values are large.
        looked_at: usize,
        /// Versions and tombstones removed.
        removed: usize,
    },
}

/// The deletions of one step.
struct Plan {
    /// Changes to remove, together with the versions that they created.
    changes: Vec<[u8; 12]>,
    waypoints: Vec<Vec<u8>>,
    freed_bytes: u64,
    looked_at: usize,
    cleaning: Cleaning,
}

impl Keyspace {
    /// Removes some of the versions that a compaction made unreadable. The compaction itself is a command and took
    /// effect when committed; this only reclaims space. Call it from a dedicated thread until it returns
    /// [`CompactionStep::Done`]. Progress survives a restart.
    ///
    /// A version is removable if it was superseded at or before the compact revision. A tombstone is removable only if
    /// it is before that revision, since a watch may still start exactly there. Waypoints up to that revision point to
    /// nothing readable.
    ///
    /// Calls `pause` every few changes during the scan, which is most of the work.
    /// No lock is held then, so a pause delays only this step.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn compact_step_pausing(&self, pause: impl FnMut()) -> Result<CompactionStep, DiskError> {
        let view = self.view();
        let state = view.state();
        if state.cleaning.done >= state.compacted {
            return Ok(CompactionStep::Done);
        }

        // Planned without the writer's lock: only this step modifies entries that old.
        let plan = plan(&view, state.compacted, pause)?;

        let _writer = self.writer.lock();
        let latest = self.view();
        let is_same = latest.state().cleaning == state.cleaning && latest.state().compacted == state.compacted;
        if !Arc::ptr_eq(latest.database(), view.database()) || !is_same {
            // A snapshot was installed, the compact revision advanced, or another thread did this step.
            return Ok(CompactionStep::More { looked_at: 0, removed: 0 });
        }

        let mut batch = Batch::new(latest.database(), latest.state().clone());
        for key in &plan.changes {
            batch.delete(Column::ByRevision, key);
        }
        for key in &plan.waypoints {
            batch.delete(Column::Waypoints, key);
        }
        batch.state_mut().cleaning = plan.cleaning;
        let held = &mut batch.state_mut().held;
        held.bytes = held.bytes.saturating_sub(plan.freed_bytes);

        let state = batch.write()?;
        let done = state.cleaning.done >= state.compacted;
        self.publish(Arc::clone(latest.database()), state);
        self.removed.fetch_add(plan.changes.len() as u64, Ordering::Relaxed);

        let more = CompactionStep::More { looked_at: plan.looked_at, removed: plan.changes.len() };
        Ok(if done { CompactionStep::Done } else { more })
    }

    /// Versions and tombstones removed by compaction since startup. Each is one key in etcd's backend.
    pub fn removed_versions(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// Whether nothing is left to remove.
    pub fn is_clean(&self) -> bool {
        let view = self.view();
        view.state().cleaning.done >= view.state().compacted
    }

    /// The number of revisions up to the compact revision that are not scanned yet.
    pub fn revisions_to_clean(&self) -> u64 {
        let view = self.view();
        let state = view.state();
        if state.cleaning.done >= state.compacted {
            return 0;
        }
        u64::try_from(state.compacted.0 - state.cleaning.next_revision.0).unwrap_or(0)
    }

    /// Flushes deletions to tables so that RocksDB's background compaction can reclaim their space.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn flush_removals(&self) -> Result<(), DiskError> {
        self.view().database().flush()
    }

    /// Forces RocksDB to reclaim the space of removed versions now. Call it after [`CompactionStep::Done`]. It may
    /// rewrite the whole history.
    pub fn reclaim(&self) {
        let view = self.view();
        let database = view.database();
        for column in [Column::ByRevision, Column::Waypoints, Column::Current] {
            if let Err(error) = database.check_not_full() {
                tracing::warn!(%error, "failed to reclaim disk space: RocksDB compaction needs some");
                return;
            }
            let options = CompactOptions::default();
            database.db().compact_range_cf_opt(database.column(column), None::<&[u8]>, None::<&[u8]>, &options);
        }
        if let Err(error) = database.rewrite_now(REWRITE_TIME_MAX) {
            tracing::warn!(%error, "failed to schedule RocksDB compaction; disk space of old versions may stay in use for up to an hour");
        }
    }
}

fn plan(view: &View, compacted: Revision, mut pause: impl FnMut()) -> Result<Plan, DiskError> {
    let Cleaning { next_revision, next_sub, done } = view.state().cleaning;
    let malformed = || view.database().malformed(Column::ByRevision);
    let upper = encoding::revision_key(compacted.next(), 0).to_vec();
    let mut iterator = view.iterate(Column::ByRevision, Some(upper));
    iterator.seek(encoding::revision_key(next_revision, next_sub));

    let cleaning = Cleaning { done, next_revision, next_sub };
    let mut plan = Plan { changes: Vec::new(), waypoints: Vec::new(), freed_bytes: 0, looked_at: 0, cleaning };
    let mut read_bytes = 0;
    while plan.looked_at < COMPACTION_STEP_EVENTS_MAX && read_bytes < STEP_READ_BYTES_MAX {
        plan.looked_at += 1;
        if plan.looked_at.is_multiple_of(EVENTS_BETWEEN_PAUSES) {
            pause();
        }

        let Some((entry, value)) = iterator.item() else {
            view.database().finished(&iterator)?;
            // Changes at the compact revision itself stay until the next compaction.
            plan.cleaning = Cleaning { done: compacted, next_revision: compacted, next_sub: 0 };
            return Ok(plan);
        };

        let (revision, sub) = encoding::parse_revision_key(entry).map_err(|Malformed| malformed())?;
        let change = encoding::parse_change(value).map_err(|Malformed| malformed())?;
        let key = change.key;
        read_bytes += value.len();

        if change.prev_mod.0 != 0 {
            let before = view.put_at(key, change.prev_mod, sub, |sub, before| {
                Ok((sub, before.value().len(), before.numbers()?.version))
            })?;
            if let Some((sub, value_bytes, version)) = before {
                read_bytes += value_bytes;
                if history::has_waypoint(version) {
                    // It still exists if the version was imported.
                    plan.waypoints.push(encoding::waypoint_key(key, change.prev_mod));
                }
                plan.freed_bytes += version_bytes(key, value_bytes) + change_bytes(key);
                plan.changes.push(encoding::revision_key(change.prev_mod, sub));
            }
        }

        let is_waypoint = match change.kind {
            EventKind::Delete => true,
            EventKind::Put => history::has_waypoint(change.numbers().map_err(|Malformed| malformed())?.version),
        };
        if is_waypoint {
            plan.waypoints.push(encoding::waypoint_key(key, revision));
        }

        if revision < compacted && change.kind == EventKind::Delete {
            plan.freed_bytes += change_bytes(key);
            plan.changes.push(encoding::revision_key(revision, sub));
        }

        plan.cleaning = Cleaning { done, next_revision: revision, next_sub: sub + 1 };
        iterator.next();
    }

    Ok(plan)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xebec_store_core::{Command, Put, ReadView};

    use super::*;
    use crate::Options;
    use crate::testing::commit;

    /// A put with an incompressible value.
    fn put(key: u32, value_words: u32) -> Command {
        let mut crc = key;
        let words = (0..value_words).flat_map(|word| {
            crc = crc32c::crc32c_append(crc, &word.to_be_bytes());
            crc.to_be_bytes()
        });
        Command::Put(Put { key: key.to_string().into(), value: words.collect(), ..Put::default() })
    }

    /// Flushes, and waits until RocksDB is idle.
    fn settle(keyspace: &Keyspace) {
        keyspace.make_durable().unwrap();
        keyspace.view().database().settle().unwrap();
    }

    /// The history's tables once RocksDB is idle.
    fn history_tables(keyspace: &Keyspace) -> BTreeSet<String> {
        settle(keyspace);
        let tables = keyspace.view().database().db().live_files().unwrap().into_iter();
        tables.filter(|table| table.column_family_name == Column::ByRevision.name()).map(|table| table.name).collect()
    }

    /// The number of history tables rewritten when the oldest versions are removed. Tables up to number `settled_after`
    /// are in the bottommost level.
    fn tables_rewritten(settled_after: u32) -> usize {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = Keyspace::open(dir.path(), Options { table_bytes_max: 1 << 20, ..Options::default() }).unwrap();
        commit(&keyspace, &vec![put(0, 1); 5_000]);
        let revision = keyspace.view().current_revision();
        for table in 0..16 {
            commit(&keyspace, &(1..=100).map(|key| put(table * 100 + key, 1_000)).collect::<Vec<_>>());
            settle(&keyspace);
            if table == settled_after {
                keyspace.reclaim();
            }
        }
        let before = history_tables(&keyspace);
        assert!(before.len() >= 6, "{before:?}");

        commit(&keyspace, &[Command::Compact { revision }, put(0, 1)]);
        while keyspace.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
        before.difference(&history_tables(&keyspace)).count()
    }

    #[test]
    fn step_scans_fewer_changes_when_values_are_large() {
        let dir = tempfile::tempdir().unwrap();
        let keyspace = Keyspace::open(dir.path(), Options::default()).unwrap();
        // Three of these exceed a step's byte limit, and an overwrite counts twice.
        commit(&keyspace, &vec![put(0, 50_000); 6]);
        commit(&keyspace, &[Command::Compact { revision: keyspace.view().current_revision() }]);
        let steps: Vec<_> = (0..4).map(|_| keyspace.compact_step_pausing(|| {}).unwrap()).collect();
        let more = |removed| CompactionStep::More { looked_at: 2, removed };
        assert_eq!(steps, [more(1), more(2), more(2), CompactionStep::Done]);
    }

    #[test]
    fn removing_oldest_versions_does_not_rewrite_later_tables() {
        assert_eq!(tables_rewritten(15), 1);
    }

    #[test]
    fn removing_oldest_versions_rewrites_few_new_tables() {
        let rewritten = tables_rewritten(9);
        assert!((1..=2).contains(&rewritten), "{rewritten}");
    }
}
