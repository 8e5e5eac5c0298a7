//! The directories of the StorageClass `local`.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use xebec_node_core::validate::path_component;

use super::{mount_table, ownership};

/// How far a node's clock may be ahead of the masters'.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) struct LocalDirs {
    volumes: PathBuf,
    /// Has an empty file for each volume that was created. It is apart from `volumes`, which may be a disk of its own.
    markers: PathBuf,
    /// A volume that was provisioned earlier was in a data directory that is lost.
    born: Option<SystemTime>,
}

impl LocalDirs {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let born = fs::metadata(data_dir)?.created().ok();
        let dirs = Self { volumes: data_dir.join("volumes"), markers: data_dir.join("created-volumes"), born };
        fs::create_dir_all(&dirs.markers)?;
        for volume in fs::read_dir(&dirs.volumes).into_iter().flatten() {
            fs::write(dirs.markers.join(volume?.file_name()), "")?;
        }
        Ok(dirs)
    }

    pub(super) fn path(&self, handle: &str) -> PathBuf {
        self.volumes.join(&*path_component(handle))
    }

    /// Creates a volume's directory at its first use only: a database must not start empty because its data is lost.
    pub(super) fn ensure(&self, handle: &str, provisioned: Option<SystemTime>) -> io::Result<PathBuf> {
        let path = self.path(handle);
        let marker = self.markers.join(&*path_component(handle));
        if !fs::exists(&path)? {
            if marker.exists()
                || provisioned.zip(self.born).is_some_and(|(provisioned, born)| provisioned + CLOCK_SKEW_MAX < born)
            {
                let remedy = "restore it, or create it with mode 777 to start with an empty volume";
                return Err(io::Error::other(format!("the directory {} is missing; {remedy}", path.display())));
            }

            fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            ownership::set_dir_mode(&path, 0o777, None)?;
            fs::File::open(&self.volumes)?.sync_all()?;
        }

        fs::write(marker, "")?;
        Ok(path)
    }

    pub(super) fn delete(&self, handle: &str) -> io::Result<()> {
        mount_table::remove_tree(&self.path(handle))?;
        mount_table::remove_mount_point(&self.markers.join(&*path_component(handle)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_directory_is_not_created_again() {
        let data = tempfile::tempdir().unwrap();
        let dirs = LocalDirs { born: Some(SystemTime::now()), ..LocalDirs::open(data.path()).unwrap() };
        fs::remove_dir(dirs.ensure("v", dirs.born).unwrap()).unwrap();
        assert!(dirs.ensure("v", dirs.born).unwrap_err().to_string().contains("is missing"));
        assert!(dirs.ensure("of-an-earlier-installation", Some(SystemTime::UNIX_EPOCH)).is_err());
    }
}
