//! Local volumes in the data directory (ADR 0170).
//!
//! | path | content |
//! |---|---|
//! | `volumes/NAME` | a volume |
//! | `volumes/.deleted/SECONDS-NAME` | a volume that was deleted at that Unix time, whole |
//! | `volumes/.erasing/SECONDS-NAME` | what is left of one that is being erased |
//! | `created-volumes/NAME` | a marker: the node has had this volume |
//!
//! `volumes` may be a disk of its own. So deleted volumes are inside it, where a rename reaches, and markers are outside. No
//! volume's name begins with a dot.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use xebec_node_core::{
    eviction::{Availability, Policy},
    local_volume::{self, Deleted, Traces},
};

use crate::{
    stats::host::FileSystem,
    volumes::{mount_table, ownership},
};

const DELETED: &str = ".deleted";
const ERASING: &str = ".erasing";
/// The content of a marker whose PersistentVolume had its record before the first use. Every backup then has the record too, and
/// the marker can go with the data. Other markers are empty, and stay.
const RECORDED: &str = "recorded";

#[derive(Clone)]
pub(super) struct LocalDirs {
    volumes: PathBuf,
    markers: PathBuf,
    created: Option<Timestamp>,
}

impl LocalDirs {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let created = fs::metadata(data_dir)?.created().ok().and_then(|time| time.try_into().ok());
        let dirs = Self { volumes: data_dir.join("volumes"), markers: data_dir.join("created-volumes"), created };

        fs::create_dir_all(&dirs.markers)?;
        for name in dirs.present()? {
            dirs.mark(&name, false)?;
        }
        Ok(dirs)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.volumes.join(name)
    }

    fn path_below(&self, parent: &str, Deleted { at_seconds, name }: &Deleted) -> PathBuf {
        self.volumes.join(parent).join(format!("{at_seconds}-{name}"))
    }

    pub(super) fn present(&self) -> io::Result<BTreeSet<String>> {
        Ok(names_in(&self.volumes)?.into_iter().filter(|name| !name.starts_with('.')).collect())
    }

    /// An entry with a name of another form is an administrator's, and is left alone.
    pub(super) fn deleted(&self) -> io::Result<BTreeSet<Deleted>> {
        let parse = |entry: &String| {
            let (seconds, name) = entry.split_once('-')?;
            Some(Deleted { at_seconds: seconds.parse().ok()?, name: name.to_owned() })
        };
        Ok(names_in(&self.volumes.join(DELETED))?.iter().filter_map(parse).collect())
    }

    fn last_deleted(&self, name: &str) -> io::Result<Option<Deleted>> {
        Ok(self.deleted()?.into_iter().rfind(|deleted| deleted.name == name))
    }

    pub(super) fn traces(&self, name: &str) -> io::Result<Traces> {
        let has_directory = fs::exists(self.path(name))?;
        Ok(Traces {
            has_directory,
            is_aside: !has_directory && self.last_deleted(name)?.is_some(),
            has_marker: fs::exists(self.markers.join(name))?,
            data_dir_created: self.created,
        })
    }

    pub(super) fn is_empty(&self, name: &str) -> io::Result<bool> {
        Ok(fs::read_dir(self.path(name))?.next().is_none())
    }

    pub(super) fn create(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        create_private(&path)?;
        ownership::set_dir_mode(&path, 0o777, None)?;
        sync(&self.volumes)
    }

    /// Writes a volume's marker, unless it has one.
    pub(super) fn mark(&self, name: &str, is_recorded: bool) -> io::Result<()> {
        let marker = self.markers.join(name);
        if fs::exists(&marker)? { Ok(()) } else { fs::write(marker, if is_recorded { RECORDED } else { "" }) }
    }

    /// The marker stays, so that an earlier release does not make the directory again either.
    pub(super) fn move_aside(&self, name: &str, now: Timestamp) -> io::Result<()> {
        let target = self.path_below(DELETED, &Deleted { at_seconds: now.as_second(), name: name.to_owned() });
        rename(&self.path(name), &target)?;
        tracing::info!(volume = name, to = %target.display(), "deleted local volume moved aside");
        Ok(())
    }

    /// Does nothing if the directory is in its place.
    pub(super) fn move_back(&self, name: &str) -> io::Result<()> {
        if fs::exists(self.path(name))? {
            return Ok(());
        }

        let deleted = self.last_deleted(name)?.ok_or_else(|| io::Error::other("its data has just been erased"))?;
        rename(&self.path_below(DELETED, &deleted), &self.path(name))?;
        tracing::info!(volume = name, "deleted local volume restored");
        Ok(())
    }

    /// Renames the directory first, so that a part of it can never be moved back. One that is gone meanwhile is no error.
    pub(super) fn erase(&self, deleted: &Deleted) -> io::Result<()> {
        let doomed = self.path_below(ERASING, deleted);
        match rename(&self.path_below(DELETED, deleted), &doomed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }

        let marker = self.markers.join(&deleted.name);
        if fs::read(&marker).is_ok_and(|content| content == RECORDED.as_bytes()) && !self.path(&deleted.name).exists() {
            fs::remove_file(marker)?;
        }

        mount_table::remove_tree(&doomed)?;
        tracing::info!(volume = deleted.name, "deleted local volume erased");
        Ok(())
    }

    /// What an erasure has left that failed, or was interrupted.
    pub(super) fn partly_erased(&self) -> io::Result<Vec<PathBuf>> {
        let dir = self.volumes.join(ERASING);
        Ok(names_in(&dir)?.iter().map(|name| dir.join(name)).collect())
    }

    pub(super) fn is_short_of_space(&self, policy: &Policy) -> bool {
        let FileSystem { id, available, capacity, .. } = FileSystem::of(&self.volumes);
        let bytes = Availability { available: available.bytes, capacity: capacity.bytes };
        let inodes = Availability { available: available.inodes, capacity: capacity.inodes };

        if id == FileSystem::of(&self.markers).id {
            return local_volume::is_short_of_space(policy, bytes, inodes);
        }
        local_volume::is_short_of_space(&local_volume::for_separate_disk(policy), bytes, inodes)
    }
}

/// Empty if the directory does not exist.
fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

fn create_private(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

fn sync(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

/// Durable when it returns: the API server is told next.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    to.parent().map(create_private).transpose()?;
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}
