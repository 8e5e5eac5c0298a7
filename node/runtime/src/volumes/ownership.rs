//! `fsGroup`: gives a volume's files to a group (kubernetes `pkg/volume/volume_linux.go`).

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown},
    },
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use nix::fcntl::OFlag;
use xebec_node_core::pod;

/// Levels of directories; each holds two file descriptors while it is walked.
const DEPTH_MAX: usize = 256;
const FILE_MODE: u32 = 0o660;
const DIRECTORY_MODE: u32 = 0o2770;

/// Applies the pod's `fsGroup`, if it has one, by its `fsGroupChangePolicy`.
pub(super) async fn apply(pod: &Pod, path: &Path) -> io::Result<()> {
    let Some(context) = &pod::spec(pod).security_context else { return Ok(()) };
    let Some(group) = context.fs_group.and_then(|group| u32::try_from(group).ok()) else { return Ok(()) };
    let trusts_root = context.fs_group_change_policy.as_deref() == Some("OnRootMismatch");
    // The volume's own path is the administrator's, and may be a link.
    let path = tokio::fs::canonicalize(path).await?;
    let root = tokio::fs::metadata(&path).await?;
    let is_done = root.gid() == group && root.mode() & DIRECTORY_MODE == DIRECTORY_MODE;
    if !root.is_dir() || (is_done && trusts_root) {
        return Ok(());
    }

    // An NFS export with `root_squash` rejects every change, and may be usable all the same.
    if let Err(error) = tokio::task::spawn_blocking(move || change(&path, group, 0)).await? {
        tracing::warn!(pod = pod::name(pod), %error, "failed to apply fsGroup to all files of a volume");
    }
    Ok(())
}

/// Sets the mode of a directory, and the group that its new entries inherit.
pub(super) fn set_dir_mode(dir: &Path, mode: u32, group: Option<u32>) -> io::Result<()> {
    chown(dir, None, group)?;
    fs::set_permissions(dir, Permissions::from_mode(if group.is_some() { mode | 0o2000 } else { mode }))
}

/// Changes all that it can, and returns the first error.
/// Works through descriptors: another pod may be swapping files for links to the host's.
fn change(path: &Path, group: u32, depth: usize) -> io::Result<()> {
    let pinned = match File::options().read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits()).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let metadata = pinned.metadata()?;
    let own = PathBuf::from(format!("/proc/self/fd/{}", pinned.as_raw_fd()));
    if metadata.is_symlink() {
        return Ok(());
    }

    let mut result = Ok(());
    if metadata.is_dir() {
        if depth == DEPTH_MAX {
            return Err(io::Error::other(format!("fsGroup: directories are nested deeper than {DEPTH_MAX}")));
        }
        for entry in fs::read_dir(&own)? {
            result = result.and(change(&entry?.path(), group, depth + 1));
        }
    }

    // After its entries, so that `OnRootMismatch` repeats a walk that was interrupted.
    result = result.and(chown(&own, None, Some(group)));
    let added = if metadata.is_dir() { DIRECTORY_MODE } else { FILE_MODE };
    result.and(fs::set_permissions(&own, Permissions::from_mode(metadata.mode() | added)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_part_that_cannot_be_changed_fails_neither_the_mount_nor_the_rest() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir_all(volume.path().join("d/".repeat(DEPTH_MAX))).unwrap();
        let spec = serde_json::json!({"spec": {"securityContext": {"fsGroup": nix::unistd::getegid().as_raw()}}});
        apply(&serde_json::from_value(spec).unwrap(), volume.path()).await.unwrap();
        assert_eq!(fs::metadata(volume.path()).unwrap().mode() & DIRECTORY_MODE, DIRECTORY_MODE);
    }

    #[test]
    fn every_file_is_changed_and_no_link_is_followed() {
        let volume = tempfile::tempdir().unwrap();
        let outside = tempfile::NamedTempFile::new().unwrap();
        let file = volume.path().join("a/b");
        fs::create_dir(volume.path().join("a")).unwrap();
        File::options().write(true).create_new(true).mode(0o400).open(&file).unwrap();
        std::os::unix::fs::symlink(outside.path(), volume.path().join("a/link")).unwrap();
        change(volume.path(), nix::unistd::getegid().as_raw(), 0).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        assert_eq!(
            (mode(&file), mode(&volume.path().join("a")) & 0o2770, mode(outside.path())),
            (0o660, 0o2770, 0o600)
        );
    }
}
