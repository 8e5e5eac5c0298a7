//! A tmpfs of its own for each `emptyDir` in memory, so that the kernel enforces its size.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use nix::mount::{self, MntFlags, MsFlags};

/// Mounts a tmpfs at `path`, unless one is there.
pub(super) fn ensure(path: &Path, size_bytes: i64) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if is_mount_point(path)? {
        return Ok(());
    }
    let options = format!("size={size_bytes},mode=0777");
    Ok(mount::mount(
        Some("tmpfs"),
        path,
        Some("tmpfs"),
        MsFlags::MS_NODEV | MsFlags::MS_NOSUID,
        Some(options.as_str()),
    )?)
}

/// Unmounts whatever is mounted on the entries of `dir`.
pub(super) fn unmount_all(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry?.path();
        if is_mount_point(&path)? {
            mount::umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
        }
    }
    Ok(())
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    Ok(fs::symlink_metadata(path)?.dev() != fs::metadata(path.parent().unwrap_or(path))?.dev())
}
