//! The state of a member that is not running, also of one that was removed.
//!
//! Its whole log is applied, committed or not: an entry may have been acknowledged before this member learned so. That happens
//! on a copy of the keyspace. Invariant: the member's own files are unchanged, so it can still rejoin its cluster.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use openraft::EntryPayload;
use xebec_store_core::apply_all;
use xebec_store_disk::{Keyspace, Options, View};
use xebec_store_log::{Log, LogOptions, create_private_dirs};

use crate::{
    cluster::{
        identity::{Identity, MemberMetadata, Stage, member_dir},
        members::ClusterMembers,
    },
    error::StartError,
    start::{KEYSPACE_DIR, SNAPSHOTS_DIR},
    state::machine::commands,
    storage::{
        check::ReadOnlyFiles,
        log_dir::{LOG_DIR, find_log},
        log_store::StoredEntry,
    },
    types::{Entry, StoredMembership, position},
    wire,
};

/// Bytes of log read at once.
const READ_BYTES_MAX: usize = 1 << 20;

/// A stopped member's data. The member cannot start while this exists.
pub struct StoppedMember {
    metadata: MemberMetadata,
    members: ClusterMembers,
    // Dropped in this order: the copy is closed, then removed, and then the log's lock is released.
    keyspace: Keyspace,
    _copy: KeyspaceCopy,
    _log: Log<StoredEntry>,
}

/// The directory of the copy, removed when this is dropped.
struct KeyspaceCopy(PathBuf);

impl Drop for KeyspaceCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(dir = %self.0.display(), %error, "failed to remove a copy of the keyspace");
        }
    }
}

impl StoppedMember {
    /// Reads a data directory.
    ///
    /// # Errors
    /// The member is running, or its files are missing or corrupt.
    pub fn open(data_dir: &Path) -> Result<Self, StartError> {
        let dir = member_dir(data_dir);
        let metadata = MemberMetadata::read(&dir)?.ok_or_else(|| failed(&dir, "not a member's data directory"))?;
        find_log(&dir)?;
        let log_dir = dir.join(LOG_DIR);
        let log: Log<StoredEntry> = Log::open_in(Arc::new(ReadOnlyFiles), LogOptions::new(&log_dir))?;

        let copy = KeyspaceCopy(dir.join(SNAPSHOTS_DIR));
        copy_keyspace(&dir.join(KEYSPACE_DIR), &copy.0).map_err(|error| failed(&copy.0, error))?;
        let keyspace =
            Keyspace::open(&copy.0, Options { cluster_id: metadata.identity.cluster, ..Options::default() })?;

        let mut next = keyspace.view().position().map_or(0, |applied| applied.index + 1);
        if log.first_index() > next.max(1) {
            return Err(failed(&log_dir, format!("entry {next} is missing")));
        }
        loop {
            let entries = log.read(next..u64::MAX, READ_BYTES_MAX)?;
            let Some(last) = entries.last() else { break };
            next = last.0.log_id.index + 1;
            for entry in &entries {
                apply(&keyspace, &entry.0).map_err(|error| failed(&log_dir, error))?;
            }
        }

        let members = ClusterMembers::read(&keyspace.view()).map_err(|error| failed(&dir, error))?;
        Ok(Self { metadata, members, keyspace, _copy: copy, _log: log })
    }

    /// Its member ID and cluster ID.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.metadata.identity
    }

    /// Whether it has learned of its removal.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.metadata.stage == Stage::Removed
    }

    /// The last member list in its log.
    #[must_use]
    pub fn members(&self) -> &ClusterMembers {
        &self.members
    }

    /// The keyspace after the last entry of its log.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.keyspace.view()
    }
}

fn apply(keyspace: &Keyspace, entry: &Entry) -> io::Result<()> {
    let applied = apply_all(&*keyspace.view(), commands(entry)).map_err(io::Error::other)?;
    let membership = match &entry.payload {
        EntryPayload::Membership(new) => {
            Some(wire::encode(&StoredMembership::new(Some(entry.log_id), new.clone())).map_err(io::Error::other)?)
        }
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    };
    keyspace.commit(position(&entry.log_id), membership.as_deref(), &applied).map_err(io::Error::other)
}

/// SST files never change, so they are linked, and the copy takes almost no space.
fn copy_keyspace(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }

    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        create_private_dirs(&to.join(&dir))?;
        for entry in fs::read_dir(from.join(&dir))? {
            let entry = entry?;
            let name = dir.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                pending.push(name);
            } else if name.extension().is_some_and(|extension| extension == "sst") {
                fs::hard_link(entry.path(), to.join(name))?;
            } else {
                fs::copy(entry.path(), to.join(name))?;
            }
        }
    }
    Ok(())
}

fn failed(path: &Path, reason: impl ToString) -> StartError {
    StartError::File { path: path.to_owned(), reason: reason.to_string() }
}
