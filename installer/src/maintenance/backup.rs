//! Backup archives: a tar file of a store snapshot, the cluster's keys and the configuration (`docs/backup-restore.md`).

use std::{
    convert::Infallible,
    fs::{self, File},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::PoisonError,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::{Maintenance, bucket::Bucket};
use crate::machine::{
    Machine, STORE_CLIENT_PORT, config,
    keys::{KEYS_FILE, Keys},
    store_client::StoreClient,
    url, write_json,
};

/// The version of the archive's layout.
pub const FORMAT: u32 = 1;
pub const MANIFEST_FILE: &str = "manifest.json";
pub const SNAPSHOT_FILE: &str = "snapshot.db";
/// The running binary, also after a package upgrade has replaced its file.
pub const THIS_PROGRAM: &str = "/proc/self/exe";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Time between checks of the schedule, which follows the wall clock.
const SCHEDULE_CHECK: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(300);

/// What an archive says of itself.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub version: String,
    pub master: String,
    pub taken: Timestamp,
}

/// An archive in the backup directory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Archive {
    pub taken: Timestamp,
    /// Only scheduled archives are deleted by retention.
    pub is_scheduled: bool,
    pub path: PathBuf,
}

impl Archive {
    /// Reads `MASTER-scheduled-TIME.tar.gz` or `MASTER-manual-TIME.tar.gz`, with `.age` if it is encrypted.
    fn parse(master: &str, path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?.strip_prefix(master)?.strip_prefix('-')?;
        let (kind, time) = name.trim_end_matches(".age").strip_suffix(".tar.gz")?.split_once('-')?;
        let taken = DateTime::strptime(TIME_FORMAT, time).ok()?.to_zoned(TimeZone::UTC).ok()?.timestamp();
        ["scheduled", "manual"].contains(&kind).then(|| Self {
            taken,
            is_scheduled: kind == "scheduled",
            path: path.clone(),
        })
    }
}

/// This master's archives, oldest first. Masters may share the directory.
pub fn archives(machine: &Machine) -> Result<Vec<Archive>> {
    let dir = &machine.config.backup.directory;
    if !dir.exists() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(dir).with_context(|| format!("failed to list {}", dir.display()))?;
    let mut archives: Vec<_> =
        entries.flatten().filter_map(|entry| Archive::parse(&machine.installation.name, entry.path())).collect();
    archives.sort();
    Ok(archives)
}

/// Writes an archive. It gets its name only when it is complete and synced.
async fn take(machine: &Machine, is_scheduled: bool) -> Result<PathBuf> {
    let (settings, name) = (&machine.config.backup, &machine.installation.name);
    let kind = if is_scheduled { "scheduled" } else { "manual" };
    // Beside the data, not in the backup directory: unencrypted keys must not pass through a disk that only gets encrypted ones.
    let staging = Staging::create(machine.config.data_dir.join(format!("backup-{kind}")))?;
    // A linearizable read: this member has every write that was acknowledged before now, and is not cut off.
    StoreClient::local(machine)?.get("/").await?;
    let taken = Timestamp::now();
    let file = |name: &str| machine.cert_dir().join(name);
    let mut save = Command::new(THIS_PROGRAM);
    save.args(["store", "snapshot", "save", "--endpoints", &url(machine.installation.address, STORE_CLIENT_PORT)]);
    save.arg("--cacert").arg(file("etcd/ca.crt")).arg("--cert").arg(file("apiserver-etcd-client.crt"));
    run(save.arg("--key").arg(file("apiserver-etcd-client.key")).arg(staging.0.join(SNAPSHOT_FILE))).await?;
    // Read after the snapshot, so that every key that encrypts something in it is included.
    write_json(&staging.0.join(KEYS_FILE), &Keys::load(machine)?)?;
    machine.config.write_if_missing(&staging.0)?;
    let manifest = Manifest { format: FORMAT, version: env!("CARGO_PKG_VERSION").into(), master: name.clone(), taken };
    write_json(&staging.0.join(MANIFEST_FILE), &manifest)?;

    let mut packed = "archive.tar.gz";
    let files = [MANIFEST_FILE, config::FILE_NAME, KEYS_FILE, SNAPSHOT_FILE];
    run(Command::new("tar").current_dir(&staging.0).args(["-czf", packed]).args(files)).await?;
    if !settings.recipients.is_empty() {
        let recipients = settings.recipients.iter().map(|recipient| format!("--recipient={recipient}"));
        run(Command::new("age").current_dir(&staging.0).args(recipients).args(["-o", "archive.tar.gz.age", packed]))
            .await?;
        packed = "archive.tar.gz.age";
    }
    let path =
        settings.directory.join(packed.replace("archive", &format!("{name}-{kind}-{}", taken.strftime(TIME_FORMAT))));
    let (source, partial, target) =
        (staging.0.join(packed), settings.directory.join(format!(".{name}-{kind}.partial")), path.clone());
    let published = tokio::task::spawn_blocking(move || publish(&source, &partial, &target)).await?;
    published.with_context(|| format!("failed to write {}", path.display()))?;
    Ok(path)
}

fn publish(source: &Path, partial: &Path, target: &Path) -> std::io::Result<()> {
    let dir = target.parent().unwrap_or(Path::new("/"));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::set_permissions(source, fs::Permissions::from_mode(0o600))?;
    fs::copy(source, partial)?;
    File::open(partial)?.sync_all()?;
    fs::rename(partial, target)?;
    File::open(dir)?.sync_all()
}

/// Takes a backup whenever the newest scheduled one is older than the interval.
pub(super) async fn on_schedule(maintenance: &Maintenance) -> Infallible {
    let mut uploaded = None;
    loop {
        let result = async {
            take_if_due(&maintenance.machine).await?;
            upload_newest(&maintenance.machine, &mut uploaded).await
        };
        let error = result.await.err().map(|error| format!("{error:#}"));
        let pause = if error.is_some() { RETRY_PAUSE } else { SCHEDULE_CHECK };
        if let Some(error) = &error {
            tracing::error!(error, "failed to take a backup; retrying");
        }
        *maintenance.backup_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
        tokio::time::sleep(pause).await;
    }
}

async fn take_if_due(machine: &Machine) -> Result<()> {
    let settings = &machine.config.backup;
    if !is_due(&archives(machine)?, settings.interval, Timestamp::now()) {
        return Ok(());
    }
    let path = take(machine, true).await?;
    tracing::info!(path = %path.display(), "backup taken");
    for old in expired(&archives(machine)?, settings.retain.get()).filter(|old| *old != path) {
        fs::remove_file(old).with_context(|| format!("failed to remove {}", old.display()))?;
    }
    Ok(())
}

/// Copies the newest scheduled archive to the bucket, and applies the retention there. `uploaded` remembers that it is done.
async fn upload_newest(machine: &Machine, uploaded: &mut Option<PathBuf>) -> Result<()> {
    let (settings, local) = (&machine.config.backup, archives(machine)?);
    let newest =
        local.iter().rfind(|archive| archive.is_scheduled).filter(|newest| uploaded.as_ref() != Some(&newest.path));
    let (Some(s3), Some(newest)) = (&settings.s3, newest) else { return Ok(()) };
    let bucket = Bucket::open(s3)?;
    if !bucket.list().await?.iter().any(|name| newest.path.ends_with(name)) {
        bucket.upload(&newest.path).await?;
        tracing::info!(url = s3.url, "backup uploaded");
    }
    let names = bucket.list().await?.into_iter();
    let mut remote: Vec<_> = names.filter_map(|name| Archive::parse(&machine.installation.name, name)).collect();
    remote.sort();
    for old in expired(&remote, settings.retain.get()).filter(|old| !newest.path.ends_with(old)) {
        bucket.delete(old).await?;
    }
    *uploaded = Some(newest.path.clone());
    Ok(())
}

/// `xebec backup`: takes an archive that retention leaves alone, and prints its path.
pub async fn take_now(machine: &Machine) -> Result<()> {
    let path = take(machine, false).await?;
    println!("{}", path.display());
    if let Some(s3) = &machine.config.backup.s3 {
        Bucket::open(s3)?.upload(&path).await?;
        eprintln!("uploaded to {}", s3.url);
    }
    Ok(())
}

/// Archives from the future, taken under a wrong clock, do not put off the next one.
fn is_due(archives: &[Archive], interval: SignedDuration, now: Timestamp) -> bool {
    let is_recent = |archive: &Archive| archive.is_scheduled && now.duration_since(archive.taken).abs() < interval;
    !interval.is_zero() && !archives.iter().any(is_recent)
}

fn expired(archives: &[Archive], retain: usize) -> impl Iterator<Item = &Path> {
    archives.iter().rev().filter(|archive| archive.is_scheduled).skip(retain).map(|archive| archive.path.as_path())
}

/// Runs a program; its error output becomes the error.
pub async fn run(command: &mut Command) -> Result<()> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let output = command.kill_on_drop(true).output().await.with_context(|| format!("failed to run {program}"))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// A private directory that is removed when this is dropped.
pub struct Staging(pub PathBuf);

impl Staging {
    pub fn create(dir: PathBuf) -> Result<Self> {
        // Left by a crash.
        if dir.exists() {
            fs::remove_dir_all(&dir).with_context(|| format!("failed to remove {}", dir.display()))?;
        }
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .with_context(|| format!("failed to create {}", dir.display()))?;
        Ok(Self(dir))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(dir = %self.0.display(), %error, "failed to remove a staging directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_m1(names: &[&str]) -> Vec<Archive> {
        names.iter().filter_map(|name| Archive::parse("m1", name.into())).collect()
    }

    #[test]
    fn retention_deletes_only_this_masters_oldest_scheduled_archives() {
        let archives = of_m1(&[
            "m1-manual-20260101T000000Z.tar.gz",
            "m10-scheduled-20260101T000000Z.tar.gz",
            "m1-b-scheduled-20260101T000000Z.tar.gz",
            "m1-scheduled-20260101T000000Z.tar.gz.keep",
            "m1-scheduled-20260102T000000Z.tar.gz",
            "m1-scheduled-20260103T000000Z.tar.gz.age",
            "m1-scheduled-20260104T000000Z.tar.gz",
        ]);
        assert_eq!(expired(&archives, 2).collect::<Vec<_>>(), [Path::new("m1-scheduled-20260102T000000Z.tar.gz")]);
    }

    #[test]
    fn a_backup_is_due_an_interval_after_the_last_scheduled_one() {
        let archives = of_m1(&[
            "m1-scheduled-20260101T000000Z.tar.gz",
            "m1-manual-20260101T050000Z.tar.gz",
            "m1-scheduled-20300101T000000Z.tar.gz",
        ]);
        let due = |hours, now: &str| is_due(&archives, SignedDuration::from_hours(hours), now.parse().unwrap());
        assert!(!due(6, "2026-01-01T05:59:59Z") && due(6, "2026-01-01T06:00:00Z") && !due(0, "2027-01-01T00:00:00Z"));
    }
}
