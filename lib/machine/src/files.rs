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
    let staged = staging_path(path);
    let written = write_and_sync(&staged, contents.as_ref(), mode).and_then(|()| fs::rename(&staged, path));
    if let Err(error) = written {
        if let Err(error) = fs::remove_file(&staged) {
            tracing::debug!(path = %staged.display(), %error, "failed to remove a temporary file");
        }
        return Err(error);
    }

    // The rename is durable only once the directory is synced.
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir)?.sync_all()
}

/// A name of its own for each write, so that concurrent writers of one file do not mix their contents.
fn staging_path(path: &Path) -> PathBuf {
    static WRITES: AtomicU64 = AtomicU64::new(0);

    let mut staged = path.as_os_str().to_owned();
    staged.push(format!(".{}-{}.new", process::id(), WRITES.fetch_add(1, Ordering::Relaxed)));
    staged.into()
}

fn write_and_sync(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::options().create(true).truncate(true).write(true).mode(mode).open(path)?;
    // The umask applies to the mode above.
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(contents)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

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
