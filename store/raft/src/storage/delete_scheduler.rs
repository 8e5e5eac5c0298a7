//! The space of deleted files is given back in small steps.
//!
//! A file system frees a file in one go, and one that is mounted with `discard` lets no fsync through meanwhile: 11 ms for 32 MiB, and 0.5 ms
//! for half a MiB (ext4 on a virtual disk, 2026-12-26). So a table or a segment of the log is opened before its owner deletes it. The name goes
//! as ever, and the blocks stay until a thread has cut the file down. RocksDB's `DeleteScheduler` does the like for tables, but in steps of
//! 64 MiB that its C interface cannot change.
//!
//! Invariant: a file is cut only when closing it would free it, having no name and no other reader. So nobody can tell, closing it early is
//! always right, and a process that dies leaves nothing behind.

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

/// Bytes that one step frees, and the pause before it: 13 MB a second. A file of no more bytes is not worth holding.
const STEP_BYTES_MIN: u64 = 512 * 1024;
const STEP_PAUSE: Duration = Duration::from_millis(40);
/// Where files come faster than that, a step frees this part of all that is held, so that each waits about ten seconds.
const STEP_HELD_PART: u64 = 256;
/// For so long at most a file is held. It may be in a checkpoint as well, or not be deleted after all.
const HELD_TIME_MAX: Duration = Duration::from_secs(30);
/// Files that are held, and that may wait for the thread to take them. Any more are freed at once.
const HELD_FILES_MAX: usize = 128;
/// With fewer free bytes on the disk, space matters more than latency, and nothing is held. It is eight times what a member calls nearly full.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// `fcntl(2)`; the crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;

/// Where files are held. With the last handle, all that is left of them is freed.
#[derive(Clone, Debug)]
pub(crate) struct DeleteScheduler(SyncSender<Held>);

impl DeleteScheduler {
    /// Starts its thread.
    pub fn start() -> io::Result<Self> {
        let (sender, arrivals) = mpsc::sync_channel(HELD_FILES_MAX);
        thread::Builder::new().name("trash".to_owned()).spawn(move || run(&arrivals))?;
        Ok(Self(sender))
    }

    /// The file at `path` is about to be deleted. One that cannot be held is freed as if nobody had asked.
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

/// The thread's work. It sleeps while nothing is held.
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

/// Cuts a piece off the oldest file that is abandoned, and closes those that are not to be held any longer.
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
    /// What is left of it.
    bytes: u64,
    until: Instant,
}

impl Held {
    fn open(path: &Path, now: Instant) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().write(true).open(path)?;
        let metadata = file.metadata()?;
        // A file system that counts no names would make every file look deleted.
        let is_worth_it = metadata.len() > STEP_BYTES_MIN && metadata.nlink() > 0;
        Ok(is_worth_it.then(|| Self { file, bytes: metadata.len(), until: now + HELD_TIME_MAX }))
    }

    /// Of the disk that it is on: the log may have one of its own.
    fn free_bytes(&self) -> io::Result<u64> {
        let disk = fstatvfs(&self.file)?;
        Ok(disk.blocks_available() * disk.fragment_size())
    }

    /// Whether nothing but this handle keeps the file. No, where that cannot be told.
    fn is_abandoned(&self) -> bool {
        let control = |command, argument: libc::c_int| {
            // SAFETY: the descriptor is open, and these commands take a number.
            unsafe { libc::fcntl(self.file.as_raw_fd(), command, argument) == 0 }
        };
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
            // Should somebody open it through `/proc` during the lease: the usual signal for that would end the process, and this one is ignored.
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

        /// How many steps' worth is left of each file after one more.
        fn step(&mut self) -> Vec<u64> {
            step(&mut self.files, self.now, 0);
            self.files.iter().map(|held| held.file.metadata().unwrap().len() / STEP_BYTES_MIN).collect()
        }
    }

    #[test]
    fn deleted_files_are_cut_step_by_step_and_one_after_the_other() {
        let mut fixture = Fixture::holding(&["first", "second"]);
        fixture.delete("second");
        fixture.delete("first");
        let left: Vec<_> = (0..6).map(|_| fixture.step()).collect();
        assert_eq!(left, [&[2, 3][..], &[1, 3], &[3], &[2], &[1], &[]]);
    }

    #[test]
    fn a_file_stays_whole_while_it_has_any_name_and_holds_no_other_up() {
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
    fn a_deleted_file_stays_whole_while_somebody_reads_it() {
        let mut fixture = Fixture::holding(&["segment"]);
        let reader = File::open(fixture.path("segment")).unwrap();
        fixture.delete("segment");
        assert_eq!(fixture.step(), [3]);
        drop(reader);
        assert_eq!(fixture.step(), [2]);
    }

    #[test]
    fn a_file_that_is_not_deleted_after_all_is_let_go_as_it_is() {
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
    fn what_the_log_removes_loses_its_name_at_once_and_is_held_unless_it_is_small() {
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
    fn steps_keep_up_with_a_heavy_load_before_files_must_be_let_go() {
        let arriving_bytes = ((200 << 20) as f64 * STEP_PAUSE.as_secs_f64()) as u64;
        let held_bytes = (0..10_000).fold(0, |held, _| held + arriving_bytes - step_bytes(held + arriving_bytes));
        let waited = STEP_PAUSE.mul_f64(held_bytes as f64 / arriving_bytes as f64);
        assert!(waited < HELD_TIME_MAX / 2, "{waited:?}");
    }
}
