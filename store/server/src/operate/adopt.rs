//! Converts an etcd data directory in place at startup, if its database is known to be complete.
//!
//! That holds for a directory created by `etcdutl snapshot restore`, and for a cleanly stopped single-member cluster.
//! Members of a larger cluster may each lack different entries, and a killed member has WAL entries that are not in its
//! database.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    path::Path,
};

use xebec_store_raft::{ETCDS_MEMBER_DIR, ETCDS_MEMBER_DIR_MOVING, RestoredDataDir, is_initialized};
use xebec_store_snapshot::{Contents, Database, WalSummary, check, contents_of, hash, read_versions, read_wal};

use super::{OperateError, io_error, restore::create_data_dir};

/// Converts the directory if it is etcd's. etcd's files are kept under [`ETCDS_MEMBER_DIR`], and under `--wal-dir` if
/// that is set.
///
/// # Errors
/// Why the directory cannot be converted, and what to do instead.
pub(crate) fn adopt(data_dir: &Path, wal_dir: Option<&Path>, alone: bool) -> Result<(), OperateError> {
    let [member, moving, kept] = ["member", ETCDS_MEMBER_DIR_MOVING, ETCDS_MEMBER_DIR].map(|name| data_dir.join(name));

    if moving.exists() && member.exists() {
        if !is_initialized(data_dir).map_err(crate::Error::from)? {
            return Err(OperateError::Plain(format!(
                "etcd was started during the conversion of its data directory and created an empty cluster in \
                 {}; move that directory away. The original data is in {}",
                member.display(),
                moving.display()
            )));
        }
        // Interrupted at the very last step.
        return fs::rename(&moving, &kept).map_err(io_error(&moving));
    }

    if !moving.exists() && is_initialized(data_dir).map_err(crate::Error::from)? {
        if member.join("snap").join("db").exists() {
            // That etcd found no WAL and created an empty cluster inside this member's directory.
            tracing::warn!(
                dir = %member.display(),
                "etcd was started on this member's data directory; the files it created (snap, wal) are unused \
                 and can be removed"
            );
        }
        return Ok(());
    }

    let source = match (member.join("snap").join("db").exists(), moving.exists()) {
        (true, _) => &member,
        (false, true) => &moving,
        (false, false) => return Ok(()),
    };
    let path = source.join("snap").join("db");

    // etcd holds this lock as long as it runs (bbolt `flock`).
    let lock = File::open(&path).map_err(io_error(&path))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(OperateError::Plain(format!(
                "{} is in use by a running etcd; stop it first",
                data_dir.display()
            )));
        }
        Err(TryLockError::Error(error)) => return Err(io_error(&path)(error)),
    }

    let database = Database::open(&path)?;
    check(&database)?;
    let contents = contents_of(&database)?;

    let beside = source.join("wal");
    let wal = read_wal(wal_dir.filter(|_| !beside.exists()).unwrap_or(&beside))?;
    if let Some(reason) = refusal(&contents, wal, alone) {
        return Err(OperateError::Plain(format!(
            "{} is an etcd data directory, and {reason}; or create a new cluster from its database with `xebec \
             store snapshot restore --skip-hash-check {}`",
            data_dir.display(),
            path.display()
        )));
    }

    let own = contents.members.iter().find(|known| known.id == wal.member);
    let own = own.ok_or_else(|| {
        // etcdctl 3.4 restores without member records.
        OperateError::Plain(format!(
            "{}: member {:x} is not in the stored membership; restore the snapshot with `xebec store snapshot \
             restore`",
            path.display(),
            wal.member
        ))
    })?;

    let urls = |known: &xebec_store_snapshot::MemberRecord| (known.name.clone(), known.peer_urls.clone());
    let initial_cluster: BTreeMap<_, _> =
        contents.members.iter().filter(|known| !alone || known.id == own.id).map(urls).collect();

    // Equal exactly for members restored from the same snapshot.
    let everything = hash(&contents, &mut |visit| read_versions(&database, visit))?;
    let token = format!("{:x}/{everything:08x}", wal.cluster);
    let restored_dir = RestoredDataDir {
        data_dir: data_dir.to_owned(),
        name: own.name.clone(),
        initial_cluster,
        token,
        wal_dir: wal_dir.map(Path::to_owned),
        takes_over: true,
    };

    // etcd's directory is renamed only when the new one is complete, so etcd can still use it after an interruption.
    let restored = create_data_dir(&restored_dir, &database, &contents, |latest| latest, false, || Ok(()))?;
    fs::rename(&moving, &kept).map_err(io_error(&moving))?;

    tracing::info!(
        versions = restored.versions,
        revision = restored.revision.0,
        etcds_files = %kept.display(),
        "converted an etcd data directory; etcd's files are kept and can be removed"
    );
    Ok(())
}

/// Why a directory cannot be converted, with the remedy.
fn refusal(contents: &Contents, wal: WalSummary, alone: bool) -> Option<String> {
    if wal.last_request > contents.consistent_index {
        return Some(
            "its WAL has entries that are not in the database, as after etcd was killed. Start etcd on it again \
             and stop it cleanly"
                .to_owned(),
        );
    }
    let is_new = wal.last_request == 0;
    if !is_new && contents.members.len() > 1 && !alone {
        return Some(format!(
            "it belongs to a cluster of {} members: migrate the running cluster with `xebec store migrate`",
            contents.members.len()
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use xebec_store_snapshot::MemberRecord;

    use super::*;

    #[test]
    fn only_a_complete_database_is_converted() {
        let with = |members: usize, consistent_index: u64| Contents {
            consistent_index,
            members: vec![MemberRecord::default(); members],
            ..Contents::default()
        };
        let wal = |last_request| WalSummary { member: 1, cluster: 1, last_request };
        assert_eq!(refusal(&with(3, 3), wal(0), false), None, "just restored");
        assert_eq!(refusal(&with(1, 9), wal(9), false), None, "stopped in good order");
        assert!(refusal(&with(1, 9), wal(10), false).unwrap().contains("killed"));
        assert!(refusal(&with(3, 9), wal(9), false).unwrap().contains("migrate"));
        assert_eq!(refusal(&with(3, 9), wal(9), true), None, "--force-new-cluster");
    }
}
