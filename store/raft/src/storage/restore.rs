//! Creates a data directory outside of Raft, for restores and migrations.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::mpsc,
};

use openraft::Membership;
use xebec_store_core::Revision;
use xebec_store_disk::{DiskError, Keyspace, Loaded, Loader, Options};
use xebec_store_log::{Log, LogError, LogOptions, make_dirs};

use crate::{
    cluster::identity::{Identity, MemberMetadata, Stage, cluster_id, member_dir, member_id},
    storage::{
        log_dir::{LOG_DIR, holds_anything, link_log, separate_log_dir},
        log_store::StoredEntry,
    },
    types::{LogId, MemberId, MemberNode, StoredMembership, position},
    wire::{self, WireError},
};

/// A restored member's log starts after this index. Everything before it counts as purged, so a member that joins later
/// gets a snapshot and cannot mistake the keyspace for an empty one.
const FIRST_INDEX: u64 = 1;
const FIRST_TERM: u64 = 1;
/// The staging directory, renamed when it is complete.
const UNFINISHED: &str = "member.unfinished";
/// Where etcd's files are kept after its data directory was converted.
pub const ETCDS_MEMBER_DIR: &str = "member.etcd";
/// Where they are during the conversion.
pub const ETCDS_MEMBER_DIR_MOVING: &str = "member.etcd.unfinished";

/// The data directory of a new cluster's member, with a preloaded keyspace. All members must be created with the same
/// keyspace and the same cluster.
#[derive(Clone, Debug)]
pub struct RestoredDataDir {
    /// The member's `--data-dir`: missing or empty.
    pub data_dir: PathBuf,
    /// The member's name.
    pub name: String,
    /// The cluster's members with their peer URLs, including this one.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// The initial cluster token, which goes into the IDs.
    pub token: String,
    /// A separate directory for the log (etcd `--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// Whether the data directory is etcd's. Its contents are kept, and its `member` is renamed once the new one is
    /// complete.
    pub takes_over: bool,
}

/// The revisions of a restored keyspace.
#[derive(Clone, Copy, Debug)]
pub struct RestoreRevisions {
    /// Its revision, if that is above the last version's.
    pub revision: Revision,
    /// Its compacted revision.
    pub compacted: Revision,
    /// The revision up to which compacted versions are already removed.
    pub cleaned: Revision,
}

/// A data directory could not be created.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is not empty.
    #[error("data-dir {0:?} not empty or could not be read")]
    NotEmpty(PathBuf),
    /// The member is not in the initial cluster.
    #[error("{0} is not in --initial-cluster")]
    UnknownMember(String),
    /// Writing the keyspace failed.
    #[error("keyspace: {0}")]
    Keyspace(#[from] DiskError),
    /// Writing the Raft log failed.
    #[error("raft log: {0}")]
    Log(#[from] LogError),
    /// The membership could not be encoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// Writing the identity file or linking the log failed.
    #[error(transparent)]
    Start(#[from] crate::error::StartError),
}

impl RestoredDataDir {
    /// Creates the member's directory; `fill` loads the keyspace. The directory becomes valid only when it is
    /// completely on disk. A failed attempt leaves nothing, and an interrupted one nothing that a member would start
    /// on.
    ///
    /// # Errors
    /// [`RestoreError`], or the error of `fill`.
    pub fn create<E: From<RestoreError>>(
        &self,
        fill: impl FnOnce(&mut Loader) -> Result<RestoreRevisions, E>,
    ) -> Result<Identity, E> {
        let unfinished = self.data_dir.join(UNFINISHED);
        self.require_empty(&unfinished)?;
        let log_dir = self.separate_log_dir()?;
        let identity = self.identity()?;

        make_dirs(&unfinished).map_err(io(&unfinished))?;
        self.populate(&unfinished, log_dir.as_deref(), identity, fill).inspect_err(|_| {
            if let Err(error) = discard(&unfinished) {
                // The next attempt removes it first.
                tracing::warn!(dir = %unfinished.display(), %error, "failed to remove an incomplete data directory");
            }
        })?;

        let member = member_dir(&self.data_dir);
        let sync = || File::open(&self.data_dir).and_then(|dir| dir.sync_all()).map_err(io(&self.data_dir));
        if self.takes_over && member.exists() {
            fs::rename(&member, self.data_dir.join(ETCDS_MEMBER_DIR_MOVING)).map_err(io(&member))?;
            sync()?;
        }

        fs::rename(&unfinished, &member).map_err(io(&member))?;
        sync()?;
        Ok(identity)
    }

    /// Writes the member's files into `unfinished`, and its log into `log_dir` if that is set.
    fn populate<E: From<RestoreError>>(
        &self,
        unfinished: &Path,
        log_dir: Option<&Path>,
        identity: Identity,
        fill: impl FnOnce(&mut Loader) -> Result<RestoreRevisions, E>,
    ) -> Result<(), E> {
        let options = Options { cluster_id: identity.cluster, ..Options::default() };
        let keyspace = Keyspace::open(&unfinished.join("keyspace"), options).map_err(RestoreError::from)?;
        let mut loader = Loader::new(keyspace);
        let RestoreRevisions { revision, compacted, cleaned } = fill(&mut loader)?;

        let log_id = LogId { leader_id: FIRST_TERM.into(), index: FIRST_INDEX };
        let membership =
            wire::encode(&StoredMembership::new(Some(log_id), self.membership())).map_err(RestoreError::from)?;
        loader
            .finish(&Loaded { position: position(&log_id), membership: &membership, revision, compacted, cleaned })
            .map_err(RestoreError::from)?;

        if let Some(log_dir) = log_dir {
            link_log(unfinished, log_dir).map_err(RestoreError::from)?;
        }
        create_log(&unfinished.join(LOG_DIR), &log_id)?;

        // Restored data counts as persistent state, so the member skips bootstrap.
        let metadata = MemberMetadata { stage: Stage::Active, ..MemberMetadata::new(identity) };
        Ok(metadata.write(unfinished).map_err(RestoreError::from)?)
    }

    fn require_empty(&self, unfinished: &Path) -> Result<(), RestoreError> {
        let not_empty = || RestoreError::NotEmpty(self.data_dir.clone());
        match fs::read_dir(&self.data_dir) {
            Ok(entries) => {
                for entry in entries {
                    let path = entry.map_err(|_| not_empty())?.path();
                    let may_stay = path.ends_with(ETCDS_MEMBER_DIR) || self.takes_over;
                    match path == unfinished {
                        true => discard(&path).map_err(|source| RestoreError::Io { path, source })?,
                        false if may_stay => {}
                        false => return Err(not_empty()),
                    }
                }
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(_) => Err(not_empty()),
        }
    }

    /// The separate log directory, if any. It must be empty.
    fn separate_log_dir(&self) -> Result<Option<PathBuf>, RestoreError> {
        let Some(wal_dir) = &self.wal_dir else { return Ok(None) };
        match separate_log_dir(&self.data_dir, wal_dir)? {
            Some(log_dir) if holds_anything(&log_dir) => Err(RestoreError::NotEmpty(log_dir)),
            log_dir => Ok(log_dir),
        }
    }

    fn ids(&self) -> BTreeMap<MemberId, &String> {
        self.initial_cluster.iter().map(|(name, urls)| (member_id(urls, &self.token), name)).collect()
    }

    fn identity(&self) -> Result<Identity, RestoreError> {
        let urls =
            self.initial_cluster.get(&self.name).ok_or_else(|| RestoreError::UnknownMember(self.name.clone()))?;
        let ids: Vec<MemberId> = self.ids().into_keys().collect();
        Ok(Identity { member: member_id(urls, &self.token), cluster: cluster_id(&ids) })
    }

    fn membership(&self) -> Membership<MemberId, MemberNode> {
        let nodes: BTreeMap<MemberId, MemberNode> = self
            .ids()
            .into_iter()
            .map(|(id, name)| {
                let peer_urls = self.initial_cluster.get(name).cloned().unwrap_or_default();
                (id, MemberNode { name: name.clone(), peer_urls, is_voter_to_be: false })
            })
            .collect();
        Membership::from(nodes)
    }
}

fn io(path: &Path) -> impl FnOnce(std::io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}

/// Removes a failed attempt, including its separate log, whose directory was empty before.
fn discard(unfinished: &Path) -> std::io::Result<()> {
    if let Ok(log) = fs::read_link(unfinished.join(LOG_DIR))
        && log.exists()
    {
        fs::remove_dir_all(log)?;
    }
    fs::remove_dir_all(unfinished)
}

/// Creates an empty log that is purged up to `log_id`.
fn create_log(dir: &Path, log_id: &LogId) -> Result<(), RestoreError> {
    let log: Log<StoredEntry> = Log::open(LogOptions::new(dir))?;
    let (tx, rx) = mpsc::channel();
    log.purge(log_id.index, wire::encode(log_id)?)?;
    log.set_floor(log_id.index, move |result| {
        if tx.send(result).is_err() {
            tracing::debug!("log floor update completed with no waiter");
        }
    })?;
    rx.recv().map_err(|error| LogError::Closed { reason: error.to_string() })??;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_restore_is_redone_and_a_complete_one_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let restored = RestoredDataDir {
            data_dir: dir.path().join("data"),
            name: "a".to_owned(),
            initial_cluster: BTreeMap::from([("a".to_owned(), vec!["http://a:1".to_owned()])]),
            token: String::new(),
            wal_dir: Some(dir.path().join("disk")),
            takes_over: false,
        };

        let create = || {
            let revisions = RestoreRevisions { revision: Revision(1), compacted: Revision(0), cleaned: Revision(0) };
            restored.create::<RestoreError>(|_| Ok(revisions))
        };
        create().unwrap();

        // Killed before the last step.
        fs::rename(restored.data_dir.join("member"), restored.data_dir.join(UNFINISHED)).unwrap();
        create().unwrap();
        assert!(matches!(create(), Err(RestoreError::NotEmpty(path)) if path == restored.data_dir));

        fs::remove_dir_all(&restored.data_dir).unwrap();
        assert!(matches!(create(), Err(RestoreError::NotEmpty(path)) if path.ends_with("disk/log")), "another's log");
    }

    #[test]
    fn etcds_directory_is_renamed_only_for_a_complete_restore() {
        let dir = tempfile::TempDir::new().unwrap();
        let restored = RestoredDataDir {
            data_dir: dir.path().to_owned(),
            name: "a".to_owned(),
            initial_cluster: BTreeMap::from([("a".to_owned(), vec!["http://a:1".to_owned()])]),
            token: String::new(),
            wal_dir: None,
            takes_over: true,
        };

        let [member, moving] = ["member", ETCDS_MEMBER_DIR_MOVING].map(|name| dir.path().join(name));
        fs::create_dir(&member).unwrap();
        fs::write(member.join("etcds"), "everything").unwrap();

        let failed = restored.create(|_| Err(RestoreError::UnknownMember("failed".to_owned())));
        assert!(matches!(failed, Err(RestoreError::UnknownMember(_))));
        assert_eq!(fs::read(member.join("etcds")).unwrap(), b"everything", "etcd goes on");
        assert!(!dir.path().join(UNFINISHED).exists(), "nothing stays of what is in vain");

        let revisions = RestoreRevisions { revision: Revision(1), compacted: Revision(0), cleaned: Revision(0) };
        restored.create::<RestoreError>(|_| Ok(revisions)).unwrap();
        assert_eq!(fs::read(moving.join("etcds")).unwrap(), b"everything");
        assert!(member.join("identity").exists());
    }
}
