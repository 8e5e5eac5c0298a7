//! The disk reserve: preallocated files that are released when the disk fills, so that it can be cleaned up, and
//! reallocated when space returns.
//!
//! One is for a running member, since deletions and compactions need space. The other is for startup: RocksDB and Raft
//! must write to start (a manifest, a flush of replayed entries, a vote), so a member on a full disk could otherwise
//! not even accept a deletion. It is released in halves, so that several starts find space even if another process
//! takes what was freed.

use std::{
    fmt, fs, io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use xebec_store_log::{File, Files, LocalFiles, Lock, Work, create_private};

use crate::storage::{delete_scheduler::DeleteScheduler, disk_space::SpaceReclaimer};

const FILE_NAME: &str = "reserve";
const START_FILE_NAME: &str = "reserve-to-start";
/// Size of each reserve; on a small disk, 1/[`RESERVE_DISK_PART`] of it.
const RESERVE_BYTES_MAX: u64 = 64 << 20;
const RESERVE_DISK_PART: u64 = 16;
/// Free space needed to start without releasing a reserve (at most one reserve's size). It covers the memtables, which
/// may be flushed during log replay.
const START_BYTES: u64 = 32 << 20;
/// Below this size, the startup reserve is released entirely instead of halved.
const START_RESERVE_BYTES_MIN: u64 = 16 << 20;
/// Pause before the log's writer retries on a full disk, and the interval of the log line.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const REMINDER: Duration = Duration::from_secs(10);

/// The reserve of a data directory. Handles for the same directory are equivalent.
#[derive(Clone, Debug)]
pub struct Reserve {
    path: PathBuf,
    start_path: PathBuf,
}

/// A disk's size and free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes of the file system.
    pub total_bytes: u64,
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    /// Size of the running reserve; 0 while it is released.
    pub reserved_bytes: u64,
    /// Size of the startup reserve.
    pub start_reserved_bytes: u64,
}

impl Reserve {
    /// The reserve of a member's data directory.
    pub fn of(data_dir: &Path) -> Reserve {
        let dir = data_dir.join("member");
        Reserve { path: dir.join(FILE_NAME), start_path: dir.join(START_FILE_NAME) }
    }

    /// Measures the disk. May block.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn measure(&self) -> io::Result<DiskSpace> {
        let dir = self.path.parent().unwrap_or(Path::new("."));
        let stat = nix::sys::statvfs::statvfs(dir)?;
        let length_bytes = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
        Ok(DiskSpace {
            total_bytes: stat.blocks() * stat.fragment_size(),
            free_bytes: stat.blocks_available() * stat.fragment_size(),
            reserved_bytes: length_bytes(&self.path),
            start_reserved_bytes: length_bytes(&self.start_path),
        })
    }

    /// Bytes that each reserve of a disk of this size has.
    pub fn size_bytes(total_bytes: u64) -> u64 {
        RESERVE_BYTES_MAX.min(total_bytes / RESERVE_DISK_PART)
    }

    /// Size of the disk that holds or will hold the data directory; `None` if it cannot be measured.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        let dir = self.path.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
        match nix::sys::statvfs::statvfs(dir) {
            Ok(stat) => Some(stat.blocks() * stat.fragment_size()),
            Err(error) => {
                tracing::warn!(%error, dir = %dir.display(), "failed to read disk usage");
                None
            }
        }
    }

    /// Minimum free space for starting or resuming writes on a disk of this size.
    fn floor_bytes(total_bytes: u64) -> u64 {
        START_BYTES.min(Self::size_bytes(total_bytes))
    }

    /// Allocates the running reserve. May block.
    ///
    /// # Errors
    /// Any I/O error, including a full disk. No partial file is left.
    pub fn take(&self) -> io::Result<()> {
        allocate(&self.path, Self::size_bytes(self.measure()?.total_bytes))
    }

    /// Allocates the startup reserve. May block.
    ///
    /// # Errors
    /// As [`Reserve::take`].
    pub fn take_for_start(&self) -> io::Result<()> {
        allocate(&self.start_path, Self::size_bytes(self.measure()?.total_bytes))
    }

    /// Releases the running reserve immediately.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn give_up(&self) -> io::Result<()> {
        remove(&self.path)
    }

    /// Releases as much of the reserves as a start needs. Call before opening the log or the keyspace. May block.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn free_space_to_start(&self) -> io::Result<()> {
        if !self.path.parent().is_some_and(Path::is_dir) {
            return Ok(());
        }

        let disk = self.measure()?;
        let needed_bytes = Self::floor_bytes(disk.total_bytes);
        if disk.free_bytes >= needed_bytes {
            return Ok(());
        }

        tracing::warn!(free_bytes = disk.free_bytes, needed_bytes, "starting on a full disk; releasing reserved space");
        self.give_up()?;
        if self.measure()?.free_bytes >= needed_bytes {
            return Ok(());
        }

        match disk.start_reserved_bytes / 2 {
            half if half >= START_RESERVE_BYTES_MIN => {
                fs::OpenOptions::new().write(true).open(&self.start_path)?.set_len(half)
            }
            _ => remove(&self.start_path),
        }
    }
}

impl SpaceReclaimer for Reserve {
    fn make(&self) -> io::Result<bool> {
        self.give_up()?;
        let disk = self.measure()?;
        Ok(disk.free_bytes >= Self::floor_bytes(disk.total_bytes))
    }
}

/// Allocates a file of `bytes`, and removes it again on failure.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = create_private(path)?;
    let length = i64::try_from(bytes).map_err(io::Error::other)?;
    let allocated = nix::fcntl::posix_fallocate(file.as_fd(), 0, length).map_err(io::Error::from);
    if allocated.is_err() {
        remove(path)?;
    }
    allocated
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Local files with a reserve: a write to a full disk releases it and then waits for space. The log's writer thus never
/// fails for lack of space; waiting entries are not acknowledged, and nothing is lost.
#[derive(Clone, Debug)]
pub(crate) struct ReservedFiles {
    reserve: Reserve,
    /// Frees removed files gradually.
    delete_scheduler: DeleteScheduler,
    /// Set when the member stops, to end all waiting.
    stops: Arc<AtomicBool>,
}

struct ReservedFile {
    file: Arc<dyn File>,
    files: ReservedFiles,
}

impl fmt::Debug for ReservedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}

impl ReservedFiles {
    pub fn new(reserve: Reserve, delete_scheduler: DeleteScheduler) -> Self {
        Self { reserve, delete_scheduler, stops: Arc::default() }
    }

    fn guard(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(ReservedFile { file, files: self.clone() })
    }

    /// Retries `attempt` while it fails for lack of space.
    fn wait_for_space<T>(&self, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut reminded: Option<Instant> = None;
        loop {
            match attempt() {
                Err(error) if error.kind() == io::ErrorKind::StorageFull && !self.stops.load(Ordering::Acquire) => {
                    if reminded.is_none_or(|at| at.elapsed() > REMINDER) {
                        let reserve = self.reserve.path.display();
                        tracing::error!(%reserve, "disk full; Raft log writes are waiting for free space");
                        reminded = Some(Instant::now());
                    }
                    if let Err(error) = self.reserve.give_up() {
                        tracing::error!(%error, "failed to release reserved disk space");
                    }
                    thread::sleep(RETRY_PAUSE);
                }
                outcome => return outcome,
            }
        }
    }
}

impl File for ReservedFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // A retry rewrites from the start, overwriting any partial write.
        self.files.wait_for_space(|| self.file.write_all_at(bytes, offset))
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.files.wait_for_space(|| self.file.set_len(bytes))
    }

    fn prepare(&self, from: u64, to: u64) -> io::Result<()> {
        self.file.prepare(from, to)
    }

    fn write_prepared(&self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        match self.file.write_prepared(bytes, offset) {
            // A copy-on-write file system. The regular write path waits for space.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(false),
            written => written,
        }
    }

    // A failed sync is never retried, because the disk's contents are then unknown.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Files for ReservedFiles {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        LocalFiles.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        LocalFiles.list(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        LocalFiles.read(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.wait_for_space(|| LocalFiles.create(path)).map(|file| self.guard(file))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        self.wait_for_space(|| LocalFiles.open(path, create)).map(|file| self.guard(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.wait_for_space(|| LocalFiles.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.delete_scheduler.hold(path);
        LocalFiles.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        LocalFiles.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        LocalFiles.lock(path)
    }

    fn start(&self, writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>> {
        LocalFiles.start(writer)
    }

    fn stop_waiting(&self) {
        self.stops.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve() -> (tempfile::TempDir, Reserve) {
        let dir = tempfile::TempDir::new().unwrap();
        fs::create_dir(dir.path().join("member")).unwrap();
        let reserve = Reserve::of(dir.path());
        (dir, reserve)
    }

    #[test]
    fn a_reserve_allocates_and_releases_its_space() {
        let (_dir, reserve) = reserve();
        reserve.take().unwrap();
        reserve.take_for_start().unwrap();
        let taken = reserve.measure().unwrap();
        let size = Reserve::size_bytes(taken.total_bytes);
        assert_eq!((taken.reserved_bytes, taken.start_reserved_bytes), (size, size));
        reserve.give_up().unwrap();
        reserve.give_up().unwrap();
        let left = reserve.measure().unwrap();
        assert_eq!((left.reserved_bytes, left.start_reserved_bytes), (0, size));
    }

    #[test]
    fn a_start_with_free_space_keeps_the_reserves() {
        let (_dir, reserve) = reserve();
        reserve.take().unwrap();
        reserve.take_for_start().unwrap();
        let before = reserve.measure().unwrap();
        reserve.free_space_to_start().unwrap();
        let after = reserve.measure().unwrap();
        assert_eq!(after.reserved_bytes, before.reserved_bytes);
        assert_eq!(after.start_reserved_bytes, before.start_reserved_bytes);
        let nothing = tempfile::TempDir::new().unwrap();
        Reserve::of(&nothing.path().join("not there yet")).free_space_to_start().unwrap();
    }

    #[test]
    fn a_write_to_a_full_disk_uses_the_reserve_and_then_waits() {
        let (_dir, reserve) = reserve();
        reserve.take().unwrap();
        let files = ReservedFiles::new(reserve.clone(), DeleteScheduler::start().unwrap());
        let mut attempts = 0;
        let outcome = files.wait_for_space(|| {
            attempts += 1;
            if attempts < 3 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(reserve.measure()?.reserved_bytes) }
        });
        assert_eq!((outcome.unwrap(), attempts), (0, 3));
    }

    #[test]
    fn nothing_waits_for_space_once_the_member_stops() {
        let (_dir, reserve) = reserve();
        let files = ReservedFiles::new(reserve, DeleteScheduler::start().unwrap());
        files.stop_waiting();
        let outcome = files.wait_for_space(|| Err::<(), _>(io::ErrorKind::StorageFull.into()));
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
