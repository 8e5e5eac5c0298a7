//! Folds changes into a snapshot: each changed key keeps only its last version.
//!
//! Memory holds a few numbers for each such key, and one block. The blocks wait in a file, compressed, until the snapshot is written.
//!
//! A cluster that went back to disk images uses revisions again. So each change must follow the version that its key has here.

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, File},
    io::{BufReader, Read, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use xebec_installer_core::plan::Refusal;
use xebec_journal_core::{Action, Block, BlockHeader, Entry, Record};
use xebec_store_core::{KeyValue, LeaseId, Revision};
use xebec_store_snapshot::{
    BucketKey, Database, SnapshotError, VersionRecord, VersionVisit, contents_of, read_versions,
};

use crate::{backup::snapshot, files};

/// What has become of one key.
struct Outcome {
    /// The revision of its value; `None` if it was deleted.
    written: Option<i64>,
    /// `None` while it is the key that the snapshot has.
    created: Option<i64>,
    /// Since its creation, or else since the snapshot.
    writes: i64,
    is_in_snapshot: bool,
    /// The revision of the value that its first change has replaced; 0 if that is unknown.
    replaced: i64,
}

/// The creation revision, the version and the last revision that changed keys have in the snapshot.
type Archived<'a> = HashMap<&'a str, (Revision, i64, Revision)>;

pub struct Fold {
    snapshot: PathBuf,
    spool: File,
    blocks: usize,
    outcomes: HashMap<String, Outcome>,
    /// The keys whose last value was purged from the journal. Each keeps what it had before that write.
    pub purged: BTreeSet<String>,
    pub changes: u64,
}

fn spool_path(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension("blocks")
}

fn two_histories(key: &str) -> Refusal {
    Refusal::new(
        format!("the backup has two histories of {key}, as after the masters went back to disk images"),
        "move the other history's files out of the journal's folder, choose a time before they part, or restore without --at",
    )
}

impl Fold {
    pub fn new(snapshot: &Path) -> Result<Self> {
        let spool = File::create(spool_path(snapshot))?;
        let snapshot = snapshot.to_owned();
        Ok(Self { snapshot, spool, blocks: 0, outcomes: HashMap::new(), purged: BTreeSet::new(), changes: 0 })
    }

    /// Applies `entries` of `block`, which are whole revisions and follow all that were applied before.
    pub fn add(&mut self, block: &Block, entries: Vec<Entry>) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        self.spool.write_all(block.bytes())?;
        self.blocks += 1;

        for entry in entries.into_iter().filter(|entry| entry.action != Action::Purge) {
            self.apply(entry)?;
        }
        Ok(())
    }

    fn apply(&mut self, Entry { key, revision, action, previous_revision, is_purged, .. }: Entry) -> Result<()> {
        self.changes += 1;
        if is_purged && action != Action::Delete {
            self.purged.insert(key);
            return Ok(());
        }

        // Neither a purged write nor a Lease's renewal was applied.
        let has_all_writes = !self.purged.remove(&key) && !key.contains("/leases/");
        let replaced = if has_all_writes { previous_revision } else { 0 };
        if let Some(known) = self.outcomes.get(&key).filter(|_| has_all_writes) {
            let follows = match action {
                Action::Create => known.written.is_none(),
                _ => replaced == 0 || known.written == Some(replaced),
            };
            ensure!(follows, two_histories(&key));
        }

        let is_in_snapshot = action != Action::Create;
        let first = Outcome { written: None, created: None, writes: 0, is_in_snapshot, replaced };
        let before = self.outcomes.remove(&key).unwrap_or(first);
        let outcome = match action {
            Action::Create => Outcome { written: Some(revision), created: Some(revision), writes: 1, ..before },
            Action::Update => Outcome { written: Some(revision), writes: before.writes + 1, ..before },
            Action::Delete | Action::Purge => Outcome { written: None, ..before },
        };

        // A key that came and went, as a Job's pods do, takes no memory.
        if outcome.written.is_some() || outcome.is_in_snapshot {
            self.outcomes.insert(key, outcome);
        }
        Ok(())
    }

    /// Replaces the snapshot by one at `revision`, without the keys that `is_dropped` accepts.
    pub fn write(&self, revision: i64, is_dropped: impl Fn(&str) -> bool) -> Result<()> {
        let database = Database::open(&self.snapshot)?;
        self.require_continuation(&database)?;

        let mut contents = contents_of(&database)?;
        // The versions in between are left out.
        contents.compacted = contents.compacted.max(Revision(revision));

        let partial = self.snapshot.with_added_extension("partial");
        snapshot::create(&partial, &contents, &mut |visit: &mut VersionVisit<'_>| {
            let archived = self.visit_unchanged(&database, &is_dropped, visit)?;
            self.visit_changed(&archived, visit)
        })?;

        fs::rename(partial, &self.snapshot)?;
        files::remove_file(&spool_path(&self.snapshot))
    }

    /// Requires that each key's first change has replaced the snapshot's version.
    fn require_continuation(&self, database: &Database) -> Result<()> {
        let archived = self.visit_unchanged(database, &|_: &str| true, &mut |_| Ok(()))?;
        for (key, outcome) in self.outcomes.iter().filter(|(_, outcome)| outcome.replaced > 0) {
            let found = archived.get(key.as_str()).map(|(_, _, last)| last.0);
            ensure!(found == Some(outcome.replaced), two_histories(key));
        }
        Ok(())
    }

    fn visit_unchanged(
        &self,
        database: &Database,
        is_dropped: &impl Fn(&str) -> bool,
        visit: &mut VersionVisit<'_>,
    ) -> Result<Archived<'_>, SnapshotError> {
        let mut archived = Archived::new();
        read_versions(database, &mut |version| {
            if let Some(pair) = &version.kv
                && let Ok(key) = str::from_utf8(&pair.key)
            {
                if let Some((key, _)) = self.outcomes.get_key_value(key) {
                    if !version.key.is_tombstone {
                        archived.insert(key.as_str(), (pair.create_revision, pair.version, pair.mod_revision));
                    }
                    return Ok(());
                }
                if is_dropped(key) {
                    return Ok(());
                }
            }
            visit(version)
        })?;
        Ok(archived)
    }

    fn visit_changed(&self, archived: &Archived<'_>, visit: &mut VersionVisit<'_>) -> Result<(), SnapshotError> {
        let path = spool_path(&self.snapshot);
        let mut spool = BufReader::new(File::open(&path).map_err(SnapshotError::io(&path))?);
        // The blocks of different masters overlap.
        let mut done = 0;

        for _ in 0..self.blocks {
            let records = read_records(&mut spool).map_err(|error| SnapshotError::Source(error.into()))?;
            for records in records.chunk_by(|one, next| one.entry.revision == next.entry.revision) {
                let revision = Revision(records[0].entry.revision);
                if revision.0 <= done {
                    continue;
                }
                done = revision.0;

                for (pair, sub) in records.iter().filter_map(|record| self.last_version(record, archived)).zip(0..) {
                    visit(&VersionRecord { key: BucketKey { revision, sub, is_tombstone: false }, kv: Some(pair) })?;
                }
            }
        }
        Ok(())
    }

    /// `None` unless the record has its key's last value.
    fn last_version(&self, Record { entry, values }: &Record, archived: &Archived<'_>) -> Option<KeyValue> {
        let outcome = self.outcomes.get(&entry.key).filter(|outcome| outcome.written == Some(entry.revision))?;
        let mod_revision = Revision(entry.revision);
        let (create_revision, earlier_writes) = match outcome.created {
            Some(created) => (Revision(created), 0),
            None => {
                archived.get(entry.key.as_str()).map_or((mod_revision, 0), |&(created, version, _)| (created, version))
            }
        };

        Some(KeyValue {
            key: entry.key.clone().into(),
            value: values.after.clone()?,
            create_revision,
            mod_revision,
            version: earlier_writes + outcome.writes,
            lease: LeaseId(0),
        })
    }
}

fn read_records(spool: &mut impl Read) -> Result<Vec<Record>> {
    let mut bytes = vec![0; BlockHeader::BYTES];
    spool.read_exact(&mut bytes)?;

    let block_bytes = BlockHeader::decode(&bytes)?.block_bytes();
    bytes.resize(block_bytes, 0);
    spool.read_exact(&mut bytes[BlockHeader::BYTES..])?;
    Ok(Block::decode(bytes)?.records()?)
}
