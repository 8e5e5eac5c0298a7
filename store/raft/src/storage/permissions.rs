//! Who may look into a data directory: nobody but the member's own user.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use xebec_store_log::PRIVATE_DIR_MODE;

use crate::{cluster::identity::member_dir, storage::log_dir::LOG_DIR};

/// Mode bits of everybody but a directory's owner.
const OTHERS: u32 = 0o077;

/// Keeps other users out of a data directory that is there already: earlier versions made it for everybody to read. May block.
///
/// The member's own directories, which hold all data, are closed; that of the log may lie elsewhere. The one above is whatever
/// `--data-dir` names, a mount point perhaps, and its owner's to close: as in etcd, that is only said (`client/pkg/fileutil`,
/// `TouchDirAll`).
pub(crate) fn restrict_permissions(data_dir: &Path) {
    let member = member_dir(data_dir);
    for open in [member.join(LOG_DIR), member].iter().filter(|dir| is_open_to_others(dir)) {
        let dir = open.display();
        match fs::set_permissions(open, fs::Permissions::from_mode(PRIVATE_DIR_MODE)) {
            Ok(()) => tracing::warn!(%dir, "data was readable by other users; permissions set to 0700"),
            Err(error) => {
                tracing::warn!(%dir, %error, "failed to restrict permissions: data is readable by other users; run chmod 700 on the directory")
            }
        }
    }
    if is_open_to_others(data_dir) {
        let dir = data_dir.display();
        tracing::warn!(%dir, "data directory is accessible to other users; run chmod 700 on it");
    }
}

fn is_open_to_others(dir: &Path) -> bool {
    match fs::metadata(dir) {
        Ok(metadata) => metadata.permissions().mode() & OTHERS != 0,
        // It will be made closed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "failed to read the data directory's permissions");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_directories_are_closed_and_the_one_above_left_to_its_owner() {
        let dir = tempfile::TempDir::new().unwrap();
        let (data_dir, member) = (dir.path().join("data"), dir.path().join("data/member"));
        restrict_permissions(&data_dir);
        assert!(!data_dir.exists());
        // The log was moved to a disk of its own.
        let log = dir.path().join("disk/log");
        fs::create_dir_all(&member).unwrap();
        fs::create_dir_all(&log).unwrap();
        std::os::unix::fs::symlink(&log, member.join("log")).unwrap();
        for open in [&data_dir, &member, &log] {
            fs::set_permissions(open, fs::Permissions::from_mode(0o755)).unwrap();
        }
        restrict_permissions(&data_dir);
        assert!(is_open_to_others(&data_dir));
        for closed in [&member, &log] {
            assert_eq!(fs::metadata(closed).unwrap().permissions().mode() & 0o777, 0o700);
        }
    }
}
