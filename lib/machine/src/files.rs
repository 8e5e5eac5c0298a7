//! Durable writes of small files.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU64, Ordering},
};

/// Replaces a file, so that after a power loss it has either its old or its new contents. It has `mode` from its first byte on.
///
/// # Errors
/// The file or its directory cannot be written. No temporary file is left.
pub fn write_atomically(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let (staged, file) = StagedFile::create(path, mode)?;
    // The umask applies to the mode above.
    file.set_permissions(Permissions::from_mode(mode))?;
    write_and_sync(file, contents.as_ref())?;
    staged.commit()
}

/// New contents of a file, synced under a temporary name, so that several files can be written before any is replaced.
/// The temporary file is removed if this is dropped without a commit.
#[derive(Debug)]
#[must_use = "the file is replaced only by `commit`"]
pub struct StagedFile {
    temporary: PathBuf,
    target: PathBuf,
    is_committed: bool,
}

impl StagedFile {
    /// Writes `contents` beside `path`. Unlike in [`write_atomically`], the umask applies to `mode`.
    ///
    /// # Errors
    /// The directory cannot be written, or the disk is full.
    pub fn write(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<Self> {
        let (staged, file) = Self::create(path, mode)?;
        write_and_sync(file, contents.as_ref())?;
        Ok(staged)
    }

    /// Replaces the file atomically and durably.
    ///
    /// # Errors
    /// The file cannot be replaced, or its directory cannot be synced.
    pub fn commit(mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.target)?;
        self.is_committed = true;

        // The rename is durable only once the directory is synced.
        let dir = self.target.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(dir)?.sync_all()
    }

    fn create(path: &Path, mode: u32) -> io::Result<(Self, File)> {
        let temporary = staging_path(path);
        let file = File::options().create(true).truncate(true).write(true).mode(mode).open(&temporary)?;
        Ok((Self { temporary, target: path.to_owned(), is_committed: false }, file))
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !self.is_committed
            && let Err(error) = fs::remove_file(&self.temporary)
        {
            tracing::debug!(path = %self.temporary.display(), %error, "failed to remove a temporary file");
        }
    }
}

/// A name of its own for each write, so that concurrent writers of one file do not mix their contents.
fn staging_path(path: &Path) -> PathBuf {
    static WRITES: AtomicU64 = AtomicU64::new(0);

    let mut staged = path.as_os_str().to_owned();
    staged.push(format!(".{}-{}.new", process::id(), WRITES.fetch_add(1, Ordering::Relaxed)));
    staged.into()
}

fn write_and_sync(mut file: File, contents: &[u8]) -> io::Result<()> {
    file.write_all(contents)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_file_replaces_nothing_unless_it_is_committed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        StagedFile::write(&path, "old", 0o600).unwrap().commit().unwrap();
        drop(StagedFile::write(&path, "new", 0o600).unwrap());

        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_is_replaced_with_its_new_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        write_atomically(&path, "old and long", 0o644).unwrap();
        write_atomically(&path, "new", 0o600).unwrap();

        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a directory");
        fs::create_dir(&path).unwrap();

        write_atomically(&path, "new", 0o600).unwrap_err();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
