//! Restricts a data directory to the member's user.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use xebec_store_log::PRIVATE_DIR_MODE;

use crate::{cluster::identity::member_dir, storage::log_dir::LOG_DIR};

/// Mode bits of group and others.
const OTHERS: u32 = 0o077;

/// Removes other users' access to an existing data directory, which earlier versions created world-readable. May block.
///
/// The member's directory and the log's, which hold all data, are set to 0700. The `--data-dir` above them may be a
/// mount point, so as in etcd it only gets a warning (`client/pkg/fileutil`, `TouchDirAll`).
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
        // It will be created with mode 0700.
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
    fn member_directories_are_restricted_and_the_data_dir_is_left_alone() {
        let dir = tempfile::TempDir::new().unwrap();
        let data_dir = dir.path().join("data");
        let member = dir.path().join("data/member");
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
