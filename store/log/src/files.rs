//! What the log needs of the machine: files, and a thread to write them. A simulated disk can stand in for both.

use std::{
    fmt,
    fs::{self, DirBuilder, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
};

use parking_lot::Mutex;

use crate::direct::{Direct, is_refusal};

/// Modes of what a member keeps, which may be anybody's secrets: nobody else on the machine reads it (etcd `client/pkg/fileutil`,
/// `PrivateDirMode` and `PrivateFileMode`).
pub const PRIVATE_DIR_MODE: u32 = 0o700;
const PRIVATE_FILE_MODE: u32 = 0o600;

/// What keeps a lock file locked.
pub type Lock = Box<dyn Send + Sync>;

/// A file system, and whoever works on it. Errors are the operating system's.
#[allow(clippy::missing_errors_doc, reason = "documented on the trait")]
pub trait Files: fmt::Debug + Send + Sync + 'static {
    /// Makes a directory and those above it.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// The paths in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// A whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Makes an empty file, or empties the one that is there.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens a file as it is; `create` makes it if it is missing.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>>;
    /// Gives a file another name, in place of what has that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks a file against other processes; `None` if another one holds it.
    fn lock(&self, path: &Path) -> io::Result<Option<Lock>>;
    /// Lets the writer work, on a thread of its own if the file system is a real one.
    fn start(&self, writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>>;
    /// Passes on the news that what was synced before is on disk. A simulated disk, whose `sync` returns ahead of the
    /// simulated time, holds them back until then.
    fn report(&self, news: Box<dyn FnOnce() + Send>) {
        news();
    }
    /// The log's user stops: what waits for something to change, such as for room on a full disk, fails from now on.
    fn stop_waiting(&self) {}
}

/// An open file. Errors are the operating system's.
#[allow(clippy::missing_errors_doc, reason = "documented on the trait")]
pub trait File: fmt::Debug + Send + Sync {
    /// Writes all of `bytes` at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Fills `bytes` from `offset`.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Cuts or lengthens the file.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Writes zeros from `from` to `to`, where nothing is yet, and makes them durable with all that was written before. What is
    /// written over them later needs no new blocks and no new length, so that its sync has half as much to do. For speed only:
    /// it neither waits for room nor touches what is kept in reserve.
    fn prepare(&self, from: u64, to: u64) -> io::Result<()>;
    /// Writes `bytes` at `offset`, over prepared zeros, and makes just them durable, on a shorter way than [`File::write_all_at`] and
    /// [`File::sync_data`]; false if there is none here, and then nothing was written. For speed only.
    fn write_prepared(&self, _bytes: &[u8], _offset: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Makes contents and length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes contents and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;
}

/// The log's writer, as whoever lets it work sees it.
pub trait Work: Send {
    /// Works until the log is closed, waiting for commands.
    fn run(&mut self);
    /// Does what is queued, without waiting; false once the log is closed.
    fn run_queued(&mut self) -> bool;
}

/// Makes a directory and those above it, for this user only.
///
/// # Errors
/// The operating system's.
pub fn create_private_dirs(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_DIR_MODE).create(dir)
}

/// Makes an empty file that only this user can read, or empties the one that is there.
///
/// # Errors
/// The operating system's.
pub fn create_private(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(PRIVATE_FILE_MODE).open(path)
}

/// Makes a directory and those above it, for this user only, and durably: a directory whose name was not synced where it lies is
/// lost with all that was synced in it, however carefully. The name of `dir` itself is synced even if it is there, for whoever made
/// it may have died.
///
/// # Errors
/// A directory cannot be made or synced.
pub fn make_dirs(dir: &Path) -> io::Result<()> {
    let holder = |dir: &Path| match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_owned(),
        None => dir.to_owned(),
    };
    let missing: Vec<&Path> =
        dir.ancestors().skip(1).take_while(|above| !above.as_os_str().is_empty() && !above.exists()).collect();
    create_private_dirs(dir)?;
    for made in std::iter::once(dir).chain(missing) {
        fs::File::open(holder(made))?.sync_all()?;
    }
    Ok(())
}

/// The machine's own files.
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalFiles;

impl Files for LocalFiles {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        make_dirs(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(PRIVATE_FILE_MODE);
        LocalFile::open(&options, path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(create).truncate(false).mode(PRIVATE_FILE_MODE);
        LocalFile::open(&options, path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        let file = create_private(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn start(&self, mut writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>> {
        let thread = thread::Builder::new().name("raft-log".to_owned());
        thread.spawn(move || writer.run()).map(Some)
    }
}

/// A file of the machine's.
#[derive(Debug)]
struct LocalFile {
    file: fs::File,
    /// The way past the page cache. `None` where no zeros lie ready, and where the file system has none.
    direct: Mutex<Option<Direct>>,
}

impl LocalFile {
    fn open(options: &OpenOptions, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = options.open(path)?;
        Ok(Arc::new(Self { file, direct: Mutex::new(None) }))
    }
}

impl File for LocalFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut direct = self.direct.lock();
        let written = self.file.write_all_at(bytes, offset);
        if written.is_err() || !direct.as_mut().is_some_and(|ready| ready.pass(bytes, offset)) {
            *direct = None;
        }
        written
    }

    fn write_prepared(&self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        let mut direct = self.direct.lock();
        let Some(ready) = direct.as_mut().filter(|ready| ready.takes(bytes, offset)) else { return Ok(false) };
        match ready.write(bytes) {
            Err(error) if is_refusal(&error) => {
                *direct = None;
                Ok(false)
            }
            written => written.map(|()| true),
        }
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        *self.direct.lock() = None;
        self.file.set_len(bytes)
    }

    fn prepare(&self, from: u64, to: u64) -> io::Result<()> {
        // Page by page: of larger pieces the kernel makes larger pages, and takes each for written as a whole with every entry.
        const ZEROS: &[u8] = &[0; 4096];
        let mut direct = self.direct.lock();
        let mut at = direct.as_mut().map_or(Ok(from), |ready| ready.write_zeros(from..to))?;
        while at < to {
            let bytes = (to - at).min(ZEROS.len() as u64 - at % ZEROS.len() as u64);
            self.file.write_all_at(&ZEROS[..bytes as usize], at)?;
            at += bytes;
        }
        self.file.sync_data()?;
        if !direct.as_mut().is_some_and(|ready| ready.extend(&(from..to))) {
            // Without it everything goes through the page cache, which every file system has.
            *direct = Direct::open(&self.file, from..to).ok();
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use proptest::prelude::*;

    use super::*;

    /// What the log does to a segment.
    #[derive(Clone, Debug)]
    enum Step {
        Append(usize),
        Prepare(u64),
        Cut(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (1usize..9_000).prop_map(Step::Append),
            1 => Just(Step::Append(300_000)),
            3 => (1u64..140_000).prop_map(Step::Prepare),
            1 => (1u64..5_000).prop_map(Step::Cut),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_file_has_what_was_written_whichever_way_it_went(steps in prop::collection::vec(step(), 1..40)) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            let file = LocalFiles.create(&path).unwrap();
            let (mut written, mut prepared) = (Vec::new(), 0);
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Append(length) => {
                        let (bytes, offset) = (vec![number as u8 + 1; length], written.len() as u64);
                        if number % 4 == 0 || !file.write_prepared(&bytes, offset).unwrap() {
                            file.write_all_at(&bytes, offset).unwrap();
                        }
                        written.extend(bytes);
                    }
                    Step::Prepare(length) => {
                        let from = prepared.max(written.len() as u64);
                        // Most end with a block, as the log's do.
                        prepared = (from + length).next_multiple_of(if length % 4 == 0 { 1 } else { 4096 });
                        file.prepare(from, prepared).unwrap();
                        prop_assert_eq!(fs::metadata(&path).unwrap().len(), prepared);
                    }
                    Step::Cut(length) => {
                        written.truncate(written.len().saturating_sub(length as usize));
                        prepared = 0;
                        file.set_len(written.len() as u64).unwrap();
                    }
                }
                let found = fs::read(&path).unwrap();
                prop_assert_eq!(&found[..written.len()], &written[..]);
                prop_assert!(found[written.len()..].iter().all(|byte| *byte == 0));
            }
        }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn whatever_is_made_is_for_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let (above, below) = (dir.path().join("a"), dir.path().join("a/b"));
        make_dirs(&below).unwrap();
        assert_eq!((mode(&above), mode(&below)), (0o700, 0o700));
        let path = |name: &str| below.join(name);
        LocalFiles.create(&path("created")).unwrap();
        LocalFiles.open(&path("opened"), true).unwrap();
        drop(LocalFiles.lock(&path("locked")).unwrap());
        create_private(&path("private")).unwrap();
        for name in ["created", "opened", "locked", "private"] {
            assert_eq!(mode(&path(name)), 0o600, "{name}");
        }
    }
}
