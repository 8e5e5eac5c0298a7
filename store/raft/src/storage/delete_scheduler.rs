//! Frees the space of deleted files in small steps (ADR 0026).
//!
//! A file system frees a file all at once, and when mounted with `discard` it blocks every fsync meanwhile. So an SST
//! file or a log segment is opened just before its owner deletes it. It is unlinked as usual, and a thread then
//! truncates it gradually. RocksDB's own `DeleteScheduler` works in 64 MiB steps that its C API cannot change.
//!
//! Invariant: a file is truncated only if closing it would free it: it has no name and no other reader. So the
//! truncation is unobservable, closing early is always safe, and a crash leaves nothing behind.

use std::{
    collections::VecDeque,
    fs::{File, OpenOptions},
    io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::Path,
    sync::mpsc::{self, Receiver, SyncSender, TryRecvError},
    thread,
    time::{Duration, Instant},
};

use nix::{libc, sys::statvfs::fstatvfs};
use xebec_store_disk::CompactionListener;

/// Bytes freed per step, and the pause before it: 13 MB/s. Smaller files are not held.
const STEP_BYTES_MIN: u64 = 512 * 1024;
const STEP_PAUSE: Duration = Duration::from_millis(40);
/// If files arrive faster, a step frees this fraction (1/n) of all held bytes, so that each file waits about ten
/// seconds.
const STEP_HELD_PART: u64 = 256;
/// Maximum time a file is held. It may also be linked from a checkpoint, or not be deleted after all.
const HELD_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum held files, and maximum queued ones. Further files are freed at once.
const HELD_FILES_MAX: usize = 128;
/// Below this free space, nothing is held, because space matters more than latency. Eight times the nearly-full
/// threshold.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// `fcntl(2)`; the crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// Handle to the truncating thread. Dropping the last one frees all held files.
#[derive(Clone, Debug)]
pub(crate) struct DeleteScheduler(SyncSender<Held>);

impl DeleteScheduler {
    /// Starts its thread.
    pub fn start() -> io::Result<Self> {
        let (sender, arrivals) = mpsc::sync_channel(HELD_FILES_MAX);
        thread::Builder::new().name("trash".to_owned()).spawn(move || run(&arrivals))?;
        Ok(Self(sender))
    }

    /// Holds a file that is about to be deleted. If that fails, the deletion frees it at once.
    pub fn hold(&self, path: &Path) {
        match Held::open(path, Instant::now()) {
            Ok(Some(held)) => drop(self.0.try_send(held)),
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, path = %path.display(), "failed to schedule gradual deletion; the file is freed at once")
            }
        }
    }
}

impl CompactionListener for DeleteScheduler {
    fn expect_deletion(&self, table: &Path) {
        self.hold(table);
    }
}

/// The thread's loop. It sleeps while nothing is held.
fn run(arrivals: &Receiver<Held>) {
    while let Ok(first) = arrivals.recv() {
        let mut files = VecDeque::from([first]);
        while !files.is_empty() {
            thread::sleep(STEP_PAUSE);
            while files.len() < HELD_FILES_MAX {
                match arrivals.try_recv() {
                    Ok(held) => files.push_back(held),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            step(&mut files, Instant::now(), FREE_BYTES_MIN);
        }
    }
}

/// Truncates the oldest abandoned file by one step, and closes the files that are no longer to be held.
fn step(files: &mut VecDeque<Held>, now: Instant, free_bytes_min: u64) {
    files.retain(|held| now < held.until && held.free_bytes().is_ok_and(|free| free >= free_bytes_min));
    let step_bytes = step_bytes(files.iter().map(|held| held.bytes).sum());
    let Some(index) = files.iter().position(Held::is_abandoned) else { return };
    let held = &mut files[index];
    held.bytes = held.bytes.saturating_sub(step_bytes);
    if held.bytes == 0 || held.file.set_len(held.bytes).is_err() {
        files.remove(index);
    }
}

fn step_bytes(held_bytes: u64) -> u64 {
    STEP_BYTES_MIN.max(held_bytes / STEP_HELD_PART)
}

#[derive(Debug)]
struct Held {
    file: File,
    /// The remaining size.
    bytes: u64,
    until: Instant,
}

impl Held {
    fn open(path: &Path, now: Instant) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().write(true).open(path)?;
        let metadata = file.metadata()?;
        // On a file system without link counts, every file would look deleted.
        let is_worth_it = metadata.len() > STEP_BYTES_MIN && metadata.nlink() > 0;
        Ok(is_worth_it.then(|| Self { file, bytes: metadata.len(), until: now + HELD_TIME_MAX }))
    }

    /// Free space on the file's own disk, since the log may have a separate one.
    fn free_bytes(&self) -> io::Result<u64> {
        let disk = fstatvfs(&self.file)?;
        Ok(disk.blocks_available() * disk.fragment_size())
    }

    /// Whether this handle is the file's last reference; `false` if that cannot be determined.
    fn is_abandoned(&self) -> bool {
        let control = |command, argument: libc::c_int| {
            // SAFETY: the descriptor is open, and these commands take a number.
            unsafe { libc::fcntl(self.file.as_raw_fd(), command, argument) == 0 }
        };
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
            // Opening the file through `/proc` during the lease sends a signal. The default one would kill the process;
            // this one is ignored.
            && control(F_SETSIG, libc::SIGURG)
            // Granted only while no process has the file open otherwise (`fcntl(2)`, "Leases").
            && control(libc::F_SETLEASE, libc::F_WRLCK)
            && control(libc::F_SETLEASE, libc::F_UNLCK)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use tempfile::TempDir;
    use xebec_store_log::Files;

    use super::*;
    use crate::storage::reserve::{Reserve, ReservedFiles};

    const FILE_BYTES: u64 = 3 * STEP_BYTES_MIN;

    struct Fixture {
        dir: TempDir,
        now: Instant,
        files: VecDeque<Held>,
    }

    impl Fixture {
        fn holding(names: &[&str]) -> Self {
            let mut fixture = Self { dir: TempDir::new().unwrap(), now: Instant::now(), files: VecDeque::new() };
            for name in names {
                File::create(fixture.path(name)).unwrap().set_len(FILE_BYTES).unwrap();
                fixture.files.extend(Held::open(&fixture.path(name), fixture.now).unwrap());
            }
            fixture
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn delete(&self, name: &str) {
            fs::remove_file(self.path(name)).unwrap();
        }

        /// Runs a step, and returns each file's remaining size in steps.
        fn step(&mut self) -> Vec<u64> {
            step(&mut self.files, self.now, 0);
            self.files.iter().map(|held| held.file.metadata().unwrap().len() / STEP_BYTES_MIN).collect()
        }
    }

    #[test]
    fn deleted_files_are_truncated_in_steps_one_after_the_other() {
        let mut fixture = Fixture::holding(&["first", "second"]);
        fixture.delete("second");
        fixture.delete("first");
        let left: Vec<_> = (0..6).map(|_| fixture.step()).collect();
        assert_eq!(left, [&[2, 3][..], &[1, 3], &[3], &[2], &[1], &[]]);
    }

    #[test]
    fn a_linked_file_stays_intact_and_does_not_block_others() {
        let mut fixture = Fixture::holding(&["table", "other"]);
        assert_eq!(fixture.step(), [3, 3]);
        fs::hard_link(fixture.path("table"), fixture.path("in a checkpoint")).unwrap();
        fixture.delete("table");
        fixture.delete("other");
        assert_eq!(fixture.step(), [3, 2]);
        fixture.delete("in a checkpoint");
        assert_eq!(fixture.step(), [2, 2]);
    }

    #[test]
    fn a_deleted_file_stays_intact_while_it_has_a_reader() {
        let mut fixture = Fixture::holding(&["segment"]);
        let reader = File::open(fixture.path("segment")).unwrap();
        fixture.delete("segment");
        assert_eq!(fixture.step(), [3]);
        drop(reader);
        assert_eq!(fixture.step(), [2]);
    }

    #[test]
    fn a_file_that_is_never_deleted_is_released_intact() {
        let mut fixture = Fixture::holding(&["table"]);
        fixture.now += HELD_TIME_MAX;
        assert!(fixture.step().is_empty());
        assert_eq!(fs::metadata(fixture.path("table")).unwrap().len(), FILE_BYTES);
    }

    #[test]
    fn nothing_is_held_on_a_disk_that_is_short_of_space() {
        let mut fixture = Fixture::holding(&["first", "second"]);
        fixture.delete("first");
        step(&mut fixture.files, fixture.now, u64::MAX);
        assert!(fixture.files.is_empty());
    }

    #[test]
    fn a_removed_segment_is_unlinked_at_once_and_held_unless_it_is_small() {
        let dir = TempDir::new().unwrap();
        let (sender, arrivals) = mpsc::sync_channel(HELD_FILES_MAX);
        let files = ReservedFiles::new(Reserve::of(dir.path()), DeleteScheduler(sender));
        for bytes in [STEP_BYTES_MIN, FILE_BYTES] {
            let path = dir.path().join("segment");
            files.create(&path).unwrap().set_len(bytes).unwrap();
            files.remove(&path).unwrap();
            assert!(!path.exists());
        }
        let held: Vec<_> = arrivals.try_iter().map(|held| (held.bytes, held.is_abandoned())).collect();
        assert_eq!(held, [(FILE_BYTES, true)]);
    }

    #[test]
    fn steps_keep_up_with_a_heavy_load_within_the_hold_time() {
        let arriving_bytes = ((200 << 20) as f64 * STEP_PAUSE.as_secs_f64()) as u64;
        let held_bytes = (0..10_000).fold(0, |held, _| held + arriving_bytes - step_bytes(held + arriving_bytes));
        let waited = STEP_PAUSE.mul_f64(held_bytes as f64 / arriving_bytes as f64);
        assert!(waited < HELD_TIME_MAX / 2, "{waited:?}");
    }
}
