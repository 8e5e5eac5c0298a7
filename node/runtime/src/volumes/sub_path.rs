//! `subPath` mounts (upstream's `pkg/volume/util/subpath`).
//!
//! Another container of the pod can replace any part of the path with a symlink between the check and the runtime's
//! mount. So the path is opened without following symlinks, the open file is bind-mounted to a directory that no
//! container can write, and the runtime is given that. The runtime must see the agent's mounts.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read as _},
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{self, OFlag},
    mount::{self, MsFlags},
    sys::stat::{self, Mode},
};

/// What to do about a path that does not exist.
#[derive(Clone, Copy, PartialEq)]
enum Missing {
    Create,
    Fail,
}

/// Reads a regular file of at most `bytes_max` bytes in a volume that containers can write.
pub(crate) fn read(volume: &Path, part: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    let pinned = open(volume, part, Missing::Fail)?;
    let metadata = pinned.metadata()?;
    if !metadata.is_file() || metadata.len() > bytes_max {
        return Err(io::Error::other(format!("not a regular file of at most {bytes_max} bytes")));
    }

    let mut content = Vec::new();
    File::open(format!("/proc/self/fd/{}", pinned.as_raw_fd()))?.take(bytes_max).read_to_end(&mut content)?;
    Ok(content)
}

/// Bind-mounts `part` of `volume` at `target`, in place of an earlier mount there. Missing directories are created
/// with the mode of the volume's root.
pub(crate) fn pin(volume: &Path, part: &str, target: &Path) -> io::Result<()> {
    let source = open(volume, part, Missing::Create)?;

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

/// Unmounts and removes everything that was pinned `depth` levels below `dir`.
pub(crate) fn unpin_all(dir: &Path, depth: usize) -> io::Result<()> {
    if depth == 0 {
        return unpin(dir);
    }
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        entries => {
            entries?.try_for_each(|entry| unpin_all(&entry?.path(), depth - 1))?;
            fs::remove_dir(dir)
        }
    }
}

/// Never removes recursively: if the unmount had no effect, that would delete the volume's data.
fn unpin(target: &Path) -> io::Result<()> {
    match super::mount_table::detach(target) {
        Err(Errno::ENOENT) => return Ok(()),
        // Not a mount point, as after a reboot.
        Ok(()) | Err(Errno::EINVAL) => {}
        Err(error) => return Err(error.into()),
    }
    if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) }
}

/// Opens `part` of `volume`. Symlinks that stay inside the volume are resolved first; the result is then opened one
/// component at a time, so that a symlink that appears in between is an error.
fn open(volume: &Path, part: &str, missing: Missing) -> io::Result<File> {
    let escapes = || io::Error::new(io::ErrorKind::PermissionDenied, "the path leads out of the volume");
    if part.starts_with('/') || part.split('/').any(|component| component == "..") {
        return Err(escapes());
    }

    let root = volume.canonicalize()?;
    let path = root.join(part);
    // Not `exists`: with `fs.protected_symlinks`, even root may not follow the link to a token that the pod's user owns.
    let is_present = |ancestor: &&Path| missing == Missing::Fail || ancestor.symlink_metadata().is_ok();
    let existing = path.ancestors().find(is_present).unwrap_or(&root);
    let resolved = existing.canonicalize()?;

    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut opened = fcntl::open(&root, flags, Mode::empty())?;
    let mode = Mode::from_bits_truncate(stat::fstat(&opened)?.st_mode);
    for component in resolved.strip_prefix(&root).map_err(|_| escapes())? {
        opened = fcntl::openat(&opened, component, flags, Mode::empty())?;
    }
    for component in path.strip_prefix(existing).map_err(|_| escapes())? {
        opened = create_dir(&opened, component, mode)?;
    }

    let opened = File::from(opened);
    if opened.metadata()?.is_symlink() { Err(escapes()) } else { Ok(opened) }
}

/// Creates a directory, and opens it.
fn create_dir(parent: &OwnedFd, name: &OsStr, mode: Mode) -> io::Result<OwnedFd> {
    let is_new = match stat::mkdirat(parent, name, mode) {
        Err(Errno::EEXIST) => false,
        created => created.map(|()| true)?,
    };

    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let dir = fcntl::openat(parent, name, flags, Mode::empty())?;
    if is_new {
        // The umask has reduced the mode.
        stat::fchmod(&dir, mode)?;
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
        let volume = dir.path().canonicalize().unwrap().join("v");
        let outside = dir.path().join("outside");
        [&volume, &outside].into_iter().try_for_each(fs::create_dir).unwrap();
        let resolve = |part: &str, missing| {
            open(&volume, part, missing).and_then(|file| fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())))
        };
        assert_eq!(resolve("a/b", Missing::Create).unwrap(), volume.join("a/b"));
        assert_eq!(stat::stat(&volume.join("a/b")).unwrap().st_mode, stat::stat(&volume).unwrap().st_mode);
        symlink("a/b", volume.join("in")).unwrap();
        assert_eq!(resolve("in", Missing::Fail).unwrap(), volume.join("a/b"));
        symlink(&outside, volume.join("out")).unwrap();
        symlink(outside.join("absent"), volume.join("dangling")).unwrap();
        for part in ["../outside", "/a", "out", "out/new", "dangling", "dangling/new"] {
            assert!(resolve(part, Missing::Create).is_err(), "{part}");
        }
        assert!(resolve("missing", Missing::Fail).is_err());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }
}
