use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::Args;
use xebec_store_core::{Alarm, AlarmKind, ClusterTime, Lease, LeaseId, Revision, Write};
use xebec_store_disk::Loader;
use xebec_store_raft::{Identity, RestoreRevisions, RestoredDataDir};
use xebec_store_snapshot::{Contents, Database, SnapshotError, SnapshotFile, check, contents_of, read_versions};

use super::OperateError;
use crate::{auth_records, initial::parse_cluster};

/// Default of `--bump-revision`, as recommended by etcd's disaster recovery guide: ten years at 3 writes per second.
const BUMP_DEFAULT: u64 = 1_000_000_000;

/// `xebec store snapshot restore`; etcdutl's flags.
#[derive(Debug, Clone, Args)]
pub struct RestoreFlags {
    /// Path of a Xebec or etcd snapshot. With --skip-hash-check, also the database file of a stopped etcd.
    pub file: PathBuf,
    #[command(flatten)]
    pub member: NewMemberFlags,
    /// Number of revisions to add; everything below is marked as compacted. No revision is then reused, and clients of
    /// the lost cluster, such as kube-apiserver, list again instead of keeping stale caches. A second restore of the
    /// same cluster needs a higher value. 0 keeps revisions and history, for a copy that no client mistakes for the
    /// original.
    #[arg(long, default_value_t = BUMP_DEFAULT)]
    pub bump_revision: u64,
    /// Revision at which the restored store begins, if the snapshot's is lower; otherwise --bump-revision applies.
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub bump_revision_to: Option<i64>,
    /// Mark the restored revision as compacted, as in etcdutl. Implied by a non-zero --bump-revision.
    #[arg(long, hide = true)]
    pub mark_compacted: bool,
    /// Accept a file with a missing or wrong checksum. Its pages are still verified.
    #[arg(long)]
    pub skip_hash_check: bool,
}

/// The new cluster, and the member to create.
#[derive(Debug, Clone, Args)]
pub struct NewMemberFlags {
    /// Data directory to create; must be missing or empty [default: ${name}.etcd].
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Separate directory for the member's Raft log [default: inside --data-dir].
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Name of the new member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Members of the new cluster as name=URL, comma-separated. Must be the same on every member, as must the snapshot
    /// and --bump-revision [default: this member alone].
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// Peer URLs of the new member, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Token that makes the new cluster's IDs unique, together with the snapshot's checksum. Use a different one for
    /// each restore of the same file.
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
}

/// Creates a member's data directory from a snapshot.
pub(crate) fn restore(flags: &RestoreFlags) -> Result<(), OperateError> {
    restore_unless_refused(flags, || Ok(()))
}

/// Like [`restore`]. `final_check` runs after everything is loaded and before the directory becomes valid.
pub(super) fn restore_unless_refused(
    flags: &RestoreFlags,
    final_check: impl FnOnce() -> Result<(), OperateError>,
) -> Result<(), OperateError> {
    let file = SnapshotFile::verify(&flags.file, flags.skip_hash_check)?;
    let database = Database::open(&flags.file)?;
    check(&database)?;

    let bump = i64::try_from(flags.bump_revision)
        .map_err(|_| OperateError::Plain("--bump-revision is too large".to_owned()))?;
    let contents = contents_of(&database)?;
    let mark_compacted = bump > 0 || flags.bump_revision_to.is_some() || flags.mark_compacted;

    // Members restored with different revisions must get different cluster IDs.
    let mut origin = [&file.sha256[..], &bump.to_be_bytes(), &[u8::from(mark_compacted)]].concat();
    origin.extend(flags.bump_revision_to.into_iter().flat_map(i64::to_be_bytes));

    let raise = |latest: Revision| match flags.bump_revision_to {
        Some(revision) if revision > latest.0 => Revision(revision),
        _ => Revision(latest.0.saturating_add(bump)),
    };
    let restored_dir = flags.member.restored_dir(&origin)?;
    let restored = create_data_dir(&restored_dir, &database, &contents, raise, mark_compacted, final_check)?;

    println!(
        "Restored {} versions up to revision {} into {}: member {:x} of cluster {:x}",
        restored.versions,
        restored.revision,
        restored_dir.data_dir.display(),
        restored.identity.member,
        restored.identity.cluster
    );
    if bump > 0 && flags.bump_revision_to.is_none() {
        println!(
            "To restore the lost cluster again after clients have used this one, from any snapshot, pass \
             --bump-revision {}, so that no revision is reused",
            bump.saturating_add(BUMP_DEFAULT as i64)
        );
    }
    Ok(())
}

/// The result of a restore.
pub(super) struct Restored {
    pub identity: Identity,
    pub versions: u64,
    pub revision: Revision,
}

/// Creates a data directory from a database, at the revision that `raise` gives for its latest, unless `final_check` fails.
pub(super) fn create_data_dir(
    restored_dir: &RestoredDataDir,
    database: &Database,
    contents: &Contents,
    raise: impl Fn(Revision) -> Revision,
    mark_compacted: bool,
    final_check: impl FnOnce() -> Result<(), OperateError>,
) -> Result<Restored, OperateError> {
    let mut versions = 0;
    let mut revision = Revision(0);
    let identity = restored_dir.create(|loader| -> Result<RestoreRevisions, OperateError> {
        versions = load_versions(database, loader)?;
        load_contents(contents, database.path(), loader)?;
        final_check()?;

        let latest = loader.revision().max(contents.compacted);
        revision = raise(latest);
        let compacted = if mark_compacted { revision } else { contents.compacted };
        Ok(RestoreRevisions { revision, compacted, cleaned: contents.cleaned })
    })?;
    Ok(Restored { identity, versions, revision })
}

impl NewMemberFlags {
    /// The data directory to create. `origin` identifies its source, and goes into the cluster token.
    pub(super) fn restored_dir(&self, origin: &[u8]) -> Result<RestoredDataDir, OperateError> {
        let initial_cluster = match &self.initial_cluster {
            Some(text) => parse_cluster(text)?,
            None => BTreeMap::from([(self.name.clone(), self.initial_advertise_peer_urls.clone())]),
        };

        let mut own = initial_cluster.get(&self.name).cloned().unwrap_or_default();
        let mut advertised = self.initial_advertise_peer_urls.clone();
        own.sort();
        advertised.sort();
        if own != advertised {
            let listed = if own.is_empty() { "no URL".to_owned() } else { own.join(",") };
            return Err(OperateError::Plain(format!(
                "--initial-cluster has {listed} for {}, but --initial-advertise-peer-urls is {}",
                self.name,
                advertised.join(",")
            )));
        }

        let data_dir = self.data_dir.clone().unwrap_or_else(|| PathBuf::from(format!("{}.etcd", self.name)));
        let token = self.initial_cluster_token.clone() + &data_encoding::HEXLOWER.encode(origin);
        let name = self.name.clone();
        let wal_dir = self.wal_dir.clone();
        Ok(RestoredDataDir { data_dir, name, initial_cluster, token, wal_dir, takes_over: false })
    }
}

fn load_versions(database: &Database, loader: &mut Loader) -> Result<u64, OperateError> {
    let mut count = 0;
    read_versions(database, &mut |record| {
        count += 1;
        let key = &record.key;
        match &record.kv {
            // etcdutl's placeholder for a bumped revision, which the compacted revision already covers.
            None => Ok(()),
            Some(kv) if key.is_tombstone => loader.delete(key.revision, key.sub, &kv.key),
            Some(kv) => loader.put(key.sub, kv.clone()),
        }
        .map_err(SnapshotError::source)
    })?;
    Ok(count)
}

pub(super) fn load_contents(contents: &Contents, path: &Path, loader: &mut Loader) -> Result<(), OperateError> {
    for lease in &contents.leases {
        let left = if lease.remaining_seconds > 0 { lease.remaining_seconds } else { lease.ttl_seconds };
        let left_millis = u64::try_from(left).unwrap_or(0).saturating_mul(1000);
        loader.add(Write::LeaseSet(Lease {
            id: LeaseId(lease.id),
            ttl_seconds: lease.ttl_seconds,
            deadline: ClusterTime(0).plus_millis(left_millis),
        }))?;
    }

    for alarm in &contents.alarms {
        match alarm.alarm {
            2 => loader.add(Write::AlarmSet(Alarm { member: alarm.member, kind: AlarmKind::Corrupt }))?,
            // The member that was out of space is not part of the new cluster.
            _ => println!("Skipped the NOSPACE alarm of member {:x}", alarm.member),
        }
    }

    let changes = auth_records::changes(&contents.auth)
        .ok_or_else(|| OperateError::Plain(format!("{}: a user or role is malformed", path.display())))?;
    for change in changes {
        loader.add(Write::Auth(change))?;
    }
    Ok(())
}
