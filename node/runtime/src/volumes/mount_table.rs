//! Mounts, as the kernel lists them. `stat` would miss a bind mount, and hang while an NFS server is away.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use nix::mount::MntFlags;
use tokio::process::Command;

use crate::process;

/// Time for `mount` and `umount`.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// The mount points at and below `path`, relative to it, with their options.
fn mounts_below(path: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let parent = match fs::canonicalize(path.parent().unwrap_or(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        parent => parent?,
    };
    let mut escaped = parent.join(path.file_name().unwrap_or_default()).to_string_lossy().into_owned();
    for special in ['\\', ' ', '\t', '\n'] {
        escaped = escaped.replace(special, &format!("\\{:03o}", u32::from(special)));
    }

    let entry = |line: &str| {
        let mut fields = line.split(' ');
        Some((Path::new(fields.nth(1)?).strip_prefix(&escaped).ok()?.to_owned(), fields.nth(1)?.to_owned()))
    };
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mounts")?).lines().filter_map(entry).collect())
}

/// The options of the mount at `target`, if there is one.
pub(crate) fn options(target: &Path) -> io::Result<Option<String>> {
    Ok(mounts_below(target)?.into_iter().find(|(rest, _)| rest.as_os_str().is_empty()).map(|(_, options)| options))
}

/// Whether a local file system is mounted at `path`; cheaper than the table.
pub(super) fn is_other_device(path: &Path) -> io::Result<bool> {
    Ok(fs::symlink_metadata(path)?.dev() != fs::metadata(path.parent().unwrap_or(path))?.dev())
}

/// Mounts `source`, unless something is mounted at `target`.
pub(super) async fn mount(file_system: &str, flags: &[String], source: &str, target: &Path) -> io::Result<()> {
    if options(target)?.is_some() {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(0o750).create(target)?;
    let mut mount = Command::new("mount");
    mount.args(["-t", file_system]).args(flags.iter().flat_map(|flag| ["-o", flag]));
    process::output(mount.args(["--source", source, "--target"]).arg(target), &[], MOUNT_TIMEOUT).await.map(drop)
}

/// Unmounts `target`, and removes it.
pub(super) async fn unmount(target: &Path) -> io::Result<()> {
    // Force only at the second attempt: it fails the requests of every other mount of the same NFS export.
    if options(target)?.is_some()
        && process::output(Command::new("umount").arg(target), &[], process::TIMEOUT).await.is_err()
    {
        process::output(Command::new("umount").arg("--force").arg(target), &[], MOUNT_TIMEOUT).await?;
    }
    remove_mount_point(target)
}

pub(super) fn detach(target: &Path) -> nix::Result<()> {
    nix::mount::umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)
}

/// Removes a file or an empty directory. It fails while something is mounted there.
pub(super) fn remove_mount_point(target: &Path) -> io::Result<()> {
    let is_file = fs::symlink_metadata(target).is_ok_and(|found| !found.is_dir());
    match if is_file { fs::remove_file(target) } else { fs::remove_dir(target) } {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io::Error::other(format!("failed to remove {}: {error}", target.display())))
        }
        _ => Ok(()),
    }
}

/// Deletes a directory recursively, unless that would reach into a mount.
pub(crate) fn remove_tree(dir: &Path) -> io::Result<()> {
    if !fs::exists(dir)? {
        return Ok(());
    }
    if let Some((rest, _)) = mounts_below(dir)?.first() {
        return Err(io::Error::other(format!("{} is still mounted; unmount it", dir.join(rest).display())));
    }
    let named = |error: io::Error| io::Error::new(error.kind(), format!("failed to erase {}: {error}", dir.display()));
    super::removal::remove_dir_all(dir).map_err(named)
}

#[cfg(test)]
mod tests {
    use nix::mount::MsFlags;

    use super::*;

    #[test]
    fn a_pod_directory_stays_while_something_is_mounted_below_it() {
        if !xebec_machine::skip::has_root("a bind mount") {
            return;
        }

        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        // The kernel's table escapes the space.
        let pod = dir.path().join("a pod");
        let target = pod.join("volumes/v");
        fs::create_dir_all(volume.join("data")).unwrap();
        fs::create_dir_all(&target).unwrap();

        nix::mount::mount(Some(volume.as_path()), target.as_path(), None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .unwrap();
        let while_mounted = remove_tree(&pod);
        detach(&target).unwrap();

        let error = while_mounted.unwrap_err().to_string();
        assert_eq!(error, format!("{} is still mounted; unmount it", target.display()));

        remove_tree(&pod).unwrap();
        assert!(!pod.exists());
        assert!(volume.join("data").exists());
    }
}
