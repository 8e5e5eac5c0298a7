//! The backup directory. It may be a network mount that hangs, so every call on it has a deadline.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, oneshot};
use xebec_installer_core::journal_files::Name;

use crate::{
    files::{self, TIME_FORMAT},
    machine::{Machine, keys::Keys},
    wait::within,
};

const CLUSTER_DIGITS: usize = 8;
const LIST_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for a change, and the rate by which the size of an archive extends it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// An archive in the backup directory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Archive {
    pub taken: Timestamp,
    /// Only scheduled archives are deleted by retention.
    pub is_scheduled: bool,
    pub path: PathBuf,
}

/// Whose archives are meant. Several clusters may share a directory or a bucket, and have masters of the same name.
#[derive(Clone)]
pub struct Owner {
    pub master: String,
    /// The beginning of the cluster's fingerprint.
    pub cluster: String,
}

impl Owner {
    pub fn of(machine: &Machine) -> Self {
        // Without keys no archive is taken.
        let mut cluster = Keys::load(machine).map(|keys| keys.fingerprint()).unwrap_or_default();
        cluster.truncate(CLUSTER_DIGITS);
        Self { master: machine.installation.name.clone(), cluster }
    }
}

impl Archive {
    /// Reads `MASTER-KIND-TIME-CLUSTER.tar.gz`, with `.age` if it is encrypted. Names from release 0.3 and older have no cluster,
    /// and count as any cluster's.
    pub fn parse(owner: &Owner, path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?.strip_prefix(&owner.master)?.strip_prefix('-')?;
        let (kind, rest) = name.trim_end_matches(".age").strip_suffix(".tar.gz")?.split_once('-')?;
        let (time, cluster) = rest.split_once('-').unwrap_or((rest, &owner.cluster));
        if cluster != owner.cluster || !["scheduled", "manual"].contains(&kind) {
            return None;
        }

        let taken = DateTime::strptime(TIME_FORMAT, time).ok()?.to_zoned(TimeZone::UTC).ok()?.timestamp();
        Some(Self { taken, is_scheduled: kind == "scheduled", path: path.clone() })
    }
}

/// One master's archives. Masters may share the directory.
pub struct Directory {
    path: PathBuf,
    pub owner: Owner,
    /// Held by the call in progress, so that a hung mount costs one thread.
    turn: Arc<Semaphore>,
}

impl Directory {
    pub fn of(machine: &Machine) -> Self {
        Self {
            path: machine.config.backup.directory.clone(),
            owner: Owner::of(machine),
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// All files in the directory, including other masters' archives.
    pub async fn paths(&self) -> Result<Vec<PathBuf>> {
        self.call(LIST_TIMEOUT, entries).await
    }

    /// Oldest first.
    pub async fn list(&self) -> Result<Vec<Archive>> {
        let mut archives: Vec<_> =
            self.paths().await?.into_iter().filter_map(|path| Archive::parse(&self.owner, path)).collect();
        archives.sort();
        Ok(archives)
    }

    /// The scheduled archives that are on this device, with their sizes; oldest first.
    pub async fn scheduled_on(&self, device: u64) -> Result<Vec<(PathBuf, u64)>> {
        let scheduled = self.list().await?.into_iter().filter(|archive| archive.is_scheduled);
        self.call(LIST_TIMEOUT, move |_| sizes_on(device, scheduled.map(|archive| archive.path))).await
    }

    /// The same for this master's files of the journal.
    pub async fn journal_on(&self, device: u64) -> Result<Vec<(PathBuf, u64)>> {
        let Owner { master, cluster } = self.owner.clone();
        let measure = move |dir: &Path| {
            let folder = dir.join(journal_folder(&cluster));
            if !folder.metadata().is_ok_and(|metadata| metadata.dev() == device) {
                return Ok(Vec::new());
            }

            let paths = entries(&folder)?;
            let names = paths.iter().filter_map(|path| Name::parse(path.file_name()?.to_str()?));
            let mut own: Vec<_> = names.filter(|name| name.master == master).collect();
            own.sort_by_key(|name| name.until);
            sizes_on(device, own.iter().map(|name| folder.join(name.to_string())))
        };
        self.call(LIST_TIMEOUT, measure).await
    }

    /// Copies an archive in. It gets its name only when it is synced and has been read back.
    pub async fn publish(&self, source: PathBuf, kind: &str, taken: Timestamp) -> Result<PathBuf> {
        let suffix = if source.extension().is_some_and(|extension| extension == "age") { ".age" } else { "" };
        let Owner { master, cluster } = &self.owner;
        let target =
            self.path.join(format!("{master}-{kind}-{}-{cluster}.tar.gz{suffix}", taken.strftime(TIME_FORMAT)));
        let partial = self.path.join(format!(".{master}-{kind}-{cluster}.partial"));
        let limit = copy_timeout(source.metadata()?.len());

        let publish = move |dir: &Path| {
            files::create_dir(dir, 0o700)?;
            let published = copy_and_verify(&source, &partial).and_then(|()| Ok(fs::rename(&partial, &target)?));
            // A failed copy must not leave the disk full.
            published.and(files::remove_file(&partial))?;
            files::sync_parent(&target)?;
            Ok(target)
        };
        self.call(limit, publish).await
    }

    /// Creates the directory, and leaves nothing in it.
    pub async fn check_writable(&self) -> Result<()> {
        let probe = self.path.join(format!(".{}-probe.partial", self.owner.master));
        let write = move |dir: &Path| {
            files::create_dir(dir, 0o700)?;
            fs::write(&probe, "probe")?;
            files::remove_file(&probe)
        };
        self.call(WRITE_TIMEOUT, write).await
    }

    /// Copies an archive out.
    pub async fn fetch(&self, archive: PathBuf, target: PathBuf) -> Result<()> {
        let source = archive.clone();
        let bytes = self.call(LIST_TIMEOUT, move |_| Ok(source.metadata()?.len())).await?;
        self.call(copy_timeout(bytes), move |_| Ok(fs::copy(archive, target).map(drop)?)).await
    }

    pub async fn remove(&self, archive: PathBuf) -> Result<()> {
        self.call(WRITE_TIMEOUT, move |_| files::remove_file(&archive)).await
    }

    async fn call<T: Send + 'static>(
        &self,
        limit: Duration,
        work: impl FnOnce(&Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let dir = self.path.clone();
        let called = in_turn(&self.turn, limit, move || work(&dir)).await;
        called.with_context(|| format!("backup directory {}", self.path.display()))
    }
}

/// Does `work`, which may hang, on a thread that holds `turn` until it returns.
pub(super) async fn in_turn<T: Send + 'static>(
    turn: &Arc<Semaphore>,
    limit: Duration,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let call = async {
        let turn = Arc::clone(turn).acquire_owned().await?;
        let (sender, receiver) = oneshot::channel();

        // Not tokio's blocking pool, for which the process would wait when it exits.
        thread::Builder::new().name("backup-files".into()).spawn(move || {
            let _turn = turn;
            sender.send(work()).ok();
        })?;
        receiver.await?
    };
    within(limit, call).await
}

/// The folder beside the archives that holds the journal of the cluster with this fingerprint. No release takes it for an archive.
/// It is hidden, for the scripts that take the newest entry of `ls` as the newest archive, or count its lines.
pub(super) fn journal_folder(fingerprint: &str) -> String {
    format!(".journal-{}", fingerprint.get(..CLUSTER_DIGITS).unwrap_or(fingerprint))
}

/// A missing directory has none.
pub(super) fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// Those of the files that are on this device, and still exist.
fn sizes_on(device: u64, paths: impl Iterator<Item = PathBuf>) -> Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for path in paths {
        if let Some(metadata) = files::unless_missing(path.metadata())?
            && metadata.dev() == device
        {
            found.push((path, metadata.len()));
        }
    }
    Ok(found)
}

fn copy_timeout(bytes: u64) -> Duration {
    WRITE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

fn copy_and_verify(source: &Path, target: &Path) -> Result<()> {
    files::remove_file(target)?;
    let mut copy = File::options().write(true).create_new(true).mode(0o600).open(target)?;
    io::copy(&mut File::open(source)?, &mut copy)?;
    copy.sync_all()?;

    // So that it is read from the disk or the server, not from the page cache.
    posix_fadvise(&copy, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    drop(copy);
    ensure!(checksum(target)? == checksum(source)?, "the archive differs when it is read back");
    Ok(())
}

pub fn checksum(path: &Path) -> Result<Vec<u8>> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut sum = Sha256::new();
    while !reader.fill_buf()?.is_empty() {
        sum.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    Ok(sum.finalize().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[tokio::test]
    async fn a_failed_copy_leaves_nothing_and_a_good_one_is_listed() {
        let (dir, machine) = testing::machine("backup: {directory: DIR/backups}");
        let directory = Directory::of(&machine);

        directory.publish(dir.path().to_owned(), "manual", Timestamp::UNIX_EPOCH).await.expect_err("not a file");
        assert!(!files::has_entries(&directory.path));

        let path = directory.publish(dir.path().join("config.yaml"), "manual", Timestamp::UNIX_EPOCH).await.unwrap();
        assert_eq!(
            directory.list().await.unwrap(),
            [Archive { taken: Timestamp::UNIX_EPOCH, is_scheduled: false, path }]
        );
    }

    #[tokio::test]
    async fn a_hung_call_fails_and_no_other_begins_until_it_returns() {
        let (_dir, machine) = testing::machine("backup: {directory: DIR/backups}");
        let directory = Directory::of(&machine);
        let (release, hang) = std::sync::mpsc::channel::<()>();

        directory.call(Duration::ZERO, move |_| Ok(hang.recv()?)).await.unwrap_err();
        assert_eq!(directory.turn.available_permits(), 0);

        drop(release);
        assert_eq!(directory.list().await.unwrap(), []);
    }
}
