//! The log's file system and writer thread abstractions, which the simulator replaces.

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

/// Owner-only modes, since the data may contain secrets (etcd `client/pkg/fileutil`, `PrivateDirMode` and
/// `PrivateFileMode`).
pub const PRIVATE_DIR_MODE: u32 = 0o700;
const PRIVATE_FILE_MODE: u32 = 0o600;

/// A guard that holds a file lock.
pub type Lock = Box<dyn Send + Sync>;

/// A file system and the thread that writes to it. Errors are the operating system's.
#[allow(clippy::missing_errors_doc, reason = "documented on the trait")]
pub trait Files: fmt::Debug + Send + Sync + 'static {
    /// Creates a directory and its parents.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// The paths in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Creates or truncates a file.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens a file without truncating it; `create` creates it if missing.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>>;
    /// Renames a file, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks a file against other processes; `None` if another one holds it.
    fn lock(&self, path: &Path) -> io::Result<Option<Lock>>;
    /// Starts the writer, on its own thread if the file system is real.
    fn start(&self, writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>>;
    /// Delivers the completion of earlier syncs. A simulated disk, whose `sync` returns ahead of simulated time, delays
    /// it until then.
    fn report(&self, news: Box<dyn FnOnce() + Send>) {
        news();
    }
    /// Called at shutdown: blocked operations, such as writes waiting for disk space, fail from now on.
    fn stop_waiting(&self) {}
}

/// An open file. Errors are the operating system's.
#[allow(clippy::missing_errors_doc, reason = "documented on the trait")]
pub trait File: fmt::Debug + Send + Sync {
    /// Writes all of `bytes` at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Fills `bytes` from `offset`.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
    /// Truncates or extends the file.
    fn set_len(&self, bytes: u64) -> io::Result<()>;
    /// Preallocates `from..to` with zeros and syncs the file. Later writes there need no block allocation or size
    /// update, which halves the work of their sync. An optimization only: it neither waits for space nor uses the
    /// reserve.
    fn prepare(&self, from: u64, to: u64) -> io::Result<()>;
    /// Durably writes `bytes` at `offset` over preallocated zeros, faster than [`File::write_all_at`] and
    /// [`File::sync_data`]. Only these bytes are synced. Returns false, having written nothing, if unsupported. An
    /// optimization only.
    fn write_prepared(&self, _bytes: &[u8], _offset: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Makes contents and length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes contents and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;
}

/// The log's writer, as seen by the thread or simulator that drives it.
pub trait Work: Send {
    /// Processes commands until the log is closed.
    fn run(&mut self);
    /// Processes queued commands without waiting; false once the log is closed.
    fn run_queued(&mut self) -> bool;
}

/// Creates a directory and its parents with owner-only permissions.
///
/// # Errors
/// On an I/O error.
pub fn create_private_dirs(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(PRIVATE_DIR_MODE).create(dir)
}

/// Creates or truncates a file with owner-only permissions.
///
/// # Errors
/// On an I/O error.
pub fn create_private(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(PRIVATE_FILE_MODE).open(path)
}

/// Durably creates a directory and its parents with owner-only permissions. A directory whose entry in its parent is
/// not synced can be lost with all its synced contents. The entry of `dir` is synced even if it exists, since its
/// creator may have crashed.
///
/// # Errors
/// If a directory cannot be created or synced.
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

/// The local file system.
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

/// A local file.
#[derive(Debug)]
struct LocalFile {
    file: fs::File,
    /// The direct I/O handle. `None` without preallocated zeros or file system support.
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
        // One page per write: larger writes make the kernel use large folios, and each entry would dirty a whole one.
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
            // Without it, all writes are buffered, which every file system supports.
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

    /// An operation on a segment.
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
        fn file_contents_are_the_same_with_direct_and_buffered_writes(steps in prop::collection::vec(step(), 1..40)) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            let file = LocalFiles.create(&path).unwrap();
            let mut written = Vec::new();
            let mut prepared = 0;

            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Append(length) => {
                        let bytes = vec![number as u8 + 1; length];
                        let offset = written.len() as u64;
                        if number % 4 == 0 || !file.write_prepared(&bytes, offset).unwrap() {
                            file.write_all_at(&bytes, offset).unwrap();
                        }
                        written.extend(bytes);
                    }
                    Step::Prepare(length) => {
                        let from = prepared.max(written.len() as u64);
                        // Most end on a block boundary, as in the log.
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
    fn created_files_and_directories_are_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let above = dir.path().join("a");
        let below = dir.path().join("a/b");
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
