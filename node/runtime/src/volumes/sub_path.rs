//! `subPath` mounts (upstream's `pkg/volume/util/subpath`).
//!
//! Another container of the pod can replace any part of the path with a symlink between the check and the runtime's
//! mount. So the path is opened without following symlinks, the open file is bind-mounted to a directory that no
//! container can write, and the runtime is given that. The runtime must see the agent's mounts.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{self, OFlag},
    mount::{self, MntFlags, MsFlags},
    sys::stat::{self, Mode},
};

/// Bind-mounts `part` of `volume` at `target`, in place of an earlier mount there. Missing directories are created
/// unless the volume is `read_only`.
pub(crate) fn pin(volume: &Path, part: &str, read_only: bool, target: &Path) -> io::Result<()> {
    let source = open(volume, part, read_only)?;
    unpin(target)?;
    target.parent().map_or(Ok(()), fs::create_dir_all)?;
    if source.metadata()?.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create(target)?;
    }
    let source_path = format!("/proc/self/fd/{}", source.as_raw_fd());
    // Not recursive: unmounting a copy of a shared submount would unmount the original too.
    Ok(mount::mount(Some(source_path.as_str()), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Unmounts and removes everything that was pinned in `dir`.
pub(crate) fn unpin_all(dir: &Path) -> io::Result<()> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        entries => {
            entries?.try_for_each(|entry| unpin(&entry?.path()))?;
            fs::remove_dir(dir)
        }
    }
}

/// Never removes recursively: if the unmount had no effect, that would delete the volume's data.
fn unpin(target: &Path) -> io::Result<()> {
    match mount::umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Err(Errno::ENOENT) => return Ok(()),
        // Not a mount point, as after a reboot.
        Ok(()) | Err(Errno::EINVAL) => {}
        Err(error) => return Err(error.into()),
    }
    if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) }
}

/// Opens `part` of `volume`. Symlinks that stay inside the volume are resolved first; the result is then opened one
/// component at a time, so that a symlink that appears in between is an error.
fn open(volume: &Path, part: &str, read_only: bool) -> io::Result<File> {
    let escapes = || io::Error::new(io::ErrorKind::PermissionDenied, "the path leads out of the volume");
    if part.starts_with('/') || part.split('/').any(|component| component == "..") {
        return Err(escapes());
    }
    let root = volume.canonicalize()?;
    let path = root.join(part);
    let existing = path.ancestors().find(|ancestor| read_only || ancestor.exists()).unwrap_or(&root);
    let resolved = existing.canonicalize()?;
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut opened = fcntl::open(&root, flags, Mode::empty())?;
    for component in resolved.strip_prefix(&root).map_err(|_| escapes())? {
        opened = fcntl::openat(&opened, component, flags, Mode::empty())?;
    }
    for component in path.strip_prefix(existing).map_err(|_| escapes())? {
        opened = create_dir(&opened, component)?;
    }
    let opened = File::from(opened);
    if opened.metadata()?.is_symlink() { Err(escapes()) } else { Ok(opened) }
}

/// Creates a directory that every user of a container can write, and opens it.
fn create_dir(parent: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let everyone = Mode::from_bits_truncate(0o777);
    let is_new = match stat::mkdirat(parent, name, everyone) {
        Err(Errno::EEXIST) => false,
        created => created.map(|()| true)?,
    };
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let dir = fcntl::openat(parent, name, flags, Mode::empty())?;
    if is_new {
        // The umask has reduced the mode; the setgid bit that `fsGroup` needs is inherited and must stay.
        stat::fchmod(&dir, Mode::from_bits_truncate(stat::fstat(&dir)?.st_mode) | everyone)?;
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn sub_paths_stay_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().canonicalize().unwrap().join("v"), dir.path().join("outside"));
        [&volume, &outside].into_iter().try_for_each(fs::create_dir).unwrap();
        let resolve = |part: &str, read_only: bool| {
            open(&volume, part, read_only).and_then(|file| fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())))
        };
        assert_eq!(resolve("a/b", false).unwrap(), volume.join("a/b"));
        symlink("a/b", volume.join("in")).unwrap();
        assert_eq!(resolve("in", true).unwrap(), volume.join("a/b"));
        symlink(&outside, volume.join("out")).unwrap();
        symlink(outside.join("absent"), volume.join("dangling")).unwrap();
        for part in ["../outside", "/a", "out", "out/new", "dangling", "dangling/new"] {
            assert!(resolve(part, false).is_err(), "{part}");
        }
        assert!(resolve("missing", true).is_err());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
}
