//! File operations that can be repeated after an interruption or a power loss.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail};
use jiff::Timestamp;
use serde::{Serialize, de::DeserializeOwned};
use xebec_machine::{files::write_atomically, shell};

/// Times in file names.
pub const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// A file's content; `None` if there is no such file.
pub fn read_optional(path: &Path) -> Result<Option<String>> {
    unless_missing(fs::read_to_string(path)).with_context(|| format!("failed to read {}", path.display()))
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let Some(text) = read_optional(path)? else { return Ok(None) };
    // The parser's message may quote a key.
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| anyhow!("{} is corrupt at line {}", path.display(), error.line()))
}

/// Reads a file that a person may have saved: with a byte order mark, or as UTF-16.
pub fn read_text(path: &Path) -> Result<String> {
    let read = || anyhow::Ok(xebec_yaml::text(&fs::read(path)?)?.trim_start_matches('\u{feff}').to_owned());
    read().with_context(|| format!("failed to read {}", path.display()))
}

/// Replaces a file atomically; only its owner can read it. The same content is not written again, so that needs no free space.
pub fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    if fs::read(path).is_ok_and(|found| found == content.as_ref()) {
        return Ok(());
    }
    write_atomically(path, content, 0o600).with_context(|| format!("failed to write {}", path.display()))
}

pub fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write(path, serde_json::to_string_pretty(value)?)
}

/// Replaces a file of the operator's, and keeps its old content beside it.
pub fn replace(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    if let Some(old) = unless_missing(fs::read(path))?
        && old != content.as_ref()
    {
        let kept = unused_name(&path.with_added_extension("replaced"));
        write(&kept, old)?;
        errln!("moved the old {} to {}", path.display(), kept.display());
    }
    write(path, content)
}

/// `stem` with the time, and a counter if that name is taken.
pub fn unused_name(stem: &Path) -> PathBuf {
    let timed = format!("{}-{}", stem.display(), Timestamp::now().strftime(TIME_FORMAT));
    let mut path = PathBuf::from(&timed);
    let mut counter = 1;
    while path.exists() {
        counter += 1;
        path = format!("{timed}-{counter}").into();
    }
    path
}

/// Creates a directory and its parents durably.
pub fn create_dir(dir: &Path, mode: u32) -> Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(dir)
        .with_context(|| format!("failed to create {}", dir.display()))?;

    for created in missing {
        sync_parent(created)?;
    }
    Ok(())
}

pub fn sync_parent(path: &Path) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    unless_missing(File::open(dir).and_then(|dir| dir.sync_all()))
        .map(drop)
        .with_context(|| format!("failed to sync {}", dir.display()))
}

/// An unreadable directory counts as having some.
pub fn has_entries(dir: &Path) -> bool {
    match unless_missing(dir.read_dir()) {
        Ok(entries) => entries.is_some_and(|mut entries| entries.next().is_some()),
        Err(_) => true,
    }
}

/// Moves a directory, also to another file system. Neither name ever holds only a part of it.
pub fn move_dir(from: &Path, to: &Path) -> Result<()> {
    create_dir(to.parent().context("a directory has no parent")?, 0o700)?;
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => copy_and_remove(from, to)?,
        renamed => renamed.with_context(|| format!("failed to move {} to {}", from.display(), to.display()))?,
    }
    sync_parent(to)?;
    sync_parent(from)
}

fn copy_and_remove(from: &Path, to: &Path) -> Result<()> {
    let partial = to.with_added_extension("partial");
    remove_dir(&partial)?;
    shell::run("cp", &["--archive", "--", &from.to_string_lossy(), &partial.to_string_lossy()])?;
    nix::unistd::syncfs(File::open(&partial)?)?;
    fs::rename(&partial, to)?;
    sync_parent(to)?;

    remove_dir_atomically(from)
}

/// Removes a directory so that its name never holds only a part of it.
pub fn remove_dir_atomically(dir: &Path) -> Result<()> {
    let renamed = dir.with_added_extension("deleted");
    remove_dir(&renamed)?;
    unless_missing(fs::rename(dir, &renamed)).with_context(|| format!("failed to remove {}", dir.display()))?;
    sync_parent(dir)?;
    remove_dir(&renamed)
}

pub fn remove_dir(dir: &Path) -> Result<()> {
    match unless_missing(fs::remove_dir_all(dir)) {
        // An emptied mount point.
        Err(error) if error.kind() == ErrorKind::ResourceBusy && !has_entries(dir) => Ok(()),
        removed => removed.map(drop).with_context(|| format!("failed to remove {}", dir.display())),
    }
}

pub fn remove_file(path: &Path) -> Result<()> {
    unless_missing(fs::remove_file(path)).map(drop).with_context(|| format!("failed to remove {}", path.display()))
}

pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Locks a directory against other commands until the result is dropped. A missing one has nothing to protect.
pub fn lock(dir: &Path) -> Result<Option<File>> {
    let Some(file) = unless_missing(File::open(dir)).with_context(|| format!("failed to open {}", dir.display()))?
    else {
        return Ok(None);
    };
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            bail!("another xebec command is working on {}; wait until it ends", dir.display())
        }
        locked => locked.with_context(|| format!("failed to lock {}", dir.display()))?,
    }
    Ok(Some(file))
}

/// The lock of a command that may be the first to use its directory.
pub struct InstallLock {
    _file: Option<File>,
    /// The directory, if it was created in order to be locked.
    created: Option<PathBuf>,
}

impl InstallLock {
    /// As [`lock`], but a missing directory is created first if the command `will_write`.
    pub fn acquire(dir: &Path, will_write: bool) -> Result<Self> {
        let creates = will_write && !dir.exists();
        if creates {
            create_dir(dir, 0o755)?;
        }
        Ok(Self { _file: lock(dir)?, created: creates.then(|| dir.to_owned()) })
    }
}

impl Drop for InstallLock {
    fn drop(&mut self) {
        // A command that failed its checks leaves no empty directory behind.
        if let Some(dir) = &self.created
            && let Err(error) = fs::remove_dir(dir)
            && error.kind() != ErrorKind::DirectoryNotEmpty
        {
            tracing::warn!(%error, dir = %dir.display(), "failed to remove an unused directory");
        }
    }
}

/// A private directory that is removed when this is dropped.
pub struct Staging(pub PathBuf);

impl Staging {
    pub fn create(dir: PathBuf) -> Result<Self> {
        // Left by a crash.
        remove_dir(&dir)?;
        create_dir(&dir, 0o700)?;
        Ok(Self(dir))
    }

    /// In the system's temporary directory, for commands that must leave the machine's own directories alone.
    pub fn temporary() -> Result<Self> {
        Self::create(std::env::temp_dir().join(format!("xebec-{:032x}", rand::random::<u128>())))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = remove_dir(&self.0) {
            tracing::warn!(error = format!("{error:#}"), "failed to remove a staging directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn unchanged_content_is_not_written_and_replaced_content_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, "a").unwrap();
        let inode = path.metadata().unwrap().ino();
        replace(&path, "a").unwrap();
        assert_eq!(path.metadata().unwrap().ino(), inode);

        replace(&path, "b").unwrap();
        replace(&path, "c").unwrap();
        let mut contents: Vec<_> =
            dir.path().read_dir().unwrap().map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect();
        contents.sort();
        assert_eq!(contents, ["a", "b", "c"]);
    }

    #[test]
    fn a_copying_move_discards_what_an_interrupted_one_left() {
        // In memory, since it syncs the whole file system.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        for name in ["from/data", "to.partial/stale"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }

        copy_and_remove(&dir.path().join("from"), &dir.path().join("to")).unwrap();
        assert_eq!(["to/data", "to/stale", "from"].map(|name| dir.path().join(name).exists()), [true, false, false]);
    }

    #[test]
    fn a_second_command_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().to_string().contains("another xebec command"));
    }

    #[test]
    fn a_missing_directory_is_locked_and_removed_if_unused() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("config");
        let first = InstallLock::acquire(&dir, true).unwrap();
        assert!(InstallLock::acquire(&dir, true).is_err());

        drop(first);
        assert!(!dir.exists());
    }
}
