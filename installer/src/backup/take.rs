//! Taking one backup.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use xebec_installer_core::survey::Local;

use super::{
    archive::{self, Contents, Origin, SNAPSHOT_FILE},
    bucket::Bucket,
    directory::Directory,
    journal::Base,
    space::make_space,
};
use crate::{
    files::{self, Staging},
    machine::{
        Machine, STORE_CLIENT_PORT, encryption, keys::Keys, program, shared_config, store_client::StoreClient,
        store_dir, survey, url,
    },
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Scheduled,
    /// Retention leaves it alone.
    Manual,
}

impl Kind {
    fn name(self) -> &'static str {
        if self == Self::Scheduled { "scheduled" } else { "manual" }
    }

    /// Beside the data, not in the backup directory: unencrypted keys must not pass through a disk that only gets encrypted ones.
    pub fn staging_dir(self, machine: &Machine) -> PathBuf {
        machine.config.data_dir.join(format!("backup-{}", self.name()))
    }
}

/// Writes and verifies an archive, and returns its path.
pub async fn take(machine: &Machine, directory: &Directory, kind: Kind) -> Result<PathBuf> {
    // Its archive would have old data, the live cluster's name and the newest time.
    ensure!(!machine.is_test_copy(), "refused: {}", machine.test_copy_notice());

    let staging = Staging::create(kind.staging_dir(machine))?;
    make_space(machine, directory).await?;

    let encryption_config = encryption::own_config_in_use(machine)?;
    // The only master can be backed up while it is stopped. Any other failure of the store fails the snapshot too.
    let started = shared_config::running_files(machine).await.unwrap_or_default();
    let mut contents = Contents::with_files(machine, started)?;
    let named = contents.files.complete(&machine.with_config(contents.config.clone()));
    named.require_for_master(false).context("the archive could not be restored")?;

    let (store_id, revision) = save_snapshot(machine, kind, &staging.0.join(SNAPSHOT_FILE)).await?;
    contents.manifest.store = Some(Origin { id: store_id, saved: Timestamp::now() });
    // Within one generation, a master has the key of everything in its store.
    ensure!(
        Keys::load(machine)?.shared.generation == contents.keys.shared.generation
            && encryption::own_config_in_use(machine)? == encryption_config,
        "the keys were rotated meanwhile; try again"
    );

    // It is taken all the same: the other objects are worth having, and the key may be found.
    let missing = super::missing_keys::first(machine, &contents, &staging.0.join(SNAPSHOT_FILE)).await?;
    if let Some(missing) = &missing {
        errln!("warning: this archive cannot be restored whole: {missing}");
    }

    contents.write(&staging.0)?;
    let packed = archive::pack(&staging.0, &machine.config.backup.recipients).await?;
    let base = Base { store_id, revision, taken: contents.manifest.taken, bytes: packed.metadata()?.len() };
    let path = directory.publish(packed, kind.name(), base.taken).await?;

    super::missing_keys::note(machine, missing.as_deref())?;
    if kind == Kind::Scheduled {
        base.note(machine)?;
    }
    Ok(path)
}

/// Returns the store's ID, and a revision that the snapshot has.
async fn save_snapshot(machine: &Machine, kind: Kind, path: &Path) -> Result<(u64, i64)> {
    // A linearizable read: this member has every write that was acknowledged before now, and is not cut off.
    let position = StoreClient::local(machine)?.position().await;
    // So has the only master, even if it cannot start.
    if position.is_err()
        && kind == Kind::Manual
        && let Local::Stopped(own) = survey::thorough(machine).await.local
        && own.members.len() == 1
        && !own.is_removed
    {
        store_dir::export(&machine.store_dir(), path).await?;
        return Ok((own.cluster_id, own.revision));
    }
    let position = position
        .context("a backup needs a quorum; without one, see \"Save the data first\" on the disaster recovery page")?;

    let file = |name: &str| machine.cert_dir().join(name);
    let mut save =
        program::store(&["snapshot", "save", "--endpoints", &url(Ipv4Addr::LOCALHOST.into(), STORE_CLIENT_PORT)]);
    save.arg("--cacert").arg(file("etcd/ca.crt"));
    save.arg("--cert").arg(file("apiserver-etcd-client.crt")).arg("--key").arg(file("apiserver-etcd-client.key"));
    program::run(save.arg(path)).await?;
    Ok(position)
}

/// Before an upgrade, which a test copy may rehearse.
pub async fn take_unless_test_copy(machine: &Machine) -> Result<()> {
    if machine.is_test_copy() {
        errln!("warning: {}", machine.test_copy_notice());
        return Ok(());
    }
    take_now(machine).await
}

/// `xebec backup`: takes an archive, and prints its path.
pub async fn take_now(machine: &Machine) -> Result<()> {
    let _lock = files::lock(&machine.config.data_dir)?;
    let directory = Directory::of(machine);
    // Names have whole seconds, and no archive may replace another.
    if directory.list().await?.iter().any(|archive| archive.taken.as_second() == Timestamp::now().as_second()) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    let path = take(machine, &directory, Kind::Manual).await?;
    outln!("{}", path.display());

    if let Some(s3) = &machine.config.backup.s3 {
        Bucket::open(s3)?.upload_from(&directory, &path, Kind::Manual.staging_dir(machine)).await?;
        errln!("uploaded to {}", s3.url);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn a_test_copy_writes_no_backup() {
        let (dir, machine) = testing::machine("backup: {directory: DIR/backups}");
        machine.set_test_copy(true).unwrap();

        for kind in [Kind::Scheduled, Kind::Manual] {
            let error = take(&machine, &Directory::of(&machine), kind).await.unwrap_err();
            assert!(error.to_string().contains("a test copy writes no backups"), "{error}");
        }
        take_unless_test_copy(&machine).await.unwrap();
        assert!(!files::has_entries(&dir.path().join("backups")));
    }
}
