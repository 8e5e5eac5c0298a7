//! Measures a directory that containers write. They can nest directories beyond `PATH_MAX`, so the walk goes through
//! file descriptors, of which it holds a bounded number.

use std::{
    collections::HashSet,
    ffi::OsString,
    fs::{self, File},
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;

use super::host::DiskUsage;

/// Levels of directories that stay open. A deeper one is opened again through its child's `..`.
const OPEN_LEVELS_MAX: usize = 32;

impl DiskUsage {
    /// What is under a directory, without following symlinks or entering other file systems.
    pub(crate) fn under(root: &Path) -> Self {
        let Ok(metadata) = fs::metadata(root) else { return Self::default() };
        let mut walk = Walk { device: metadata.dev(), usage: Self::default(), linked: HashSet::new() };

        // With the dot, the root itself may be a symlink.
        let mut levels: Vec<Level> = walk.enter(&root.join(".")).into_iter().collect();
        while let Some(mut level) = levels.pop() {
            let Some(path) = level.dir.as_ref().map(path_of) else { continue };

            if let Some(name) = level.subdirs.pop() {
                let child = walk.enter(&path.join(name));
                if child.is_some() && levels.len() >= OPEN_LEVELS_MAX {
                    level.dir = None;
                }
                levels.push(level);
                levels.extend(child);
            } else if let Some(parent) = levels.last_mut()
                && parent.dir.is_none()
            {
                // If the child has been moved meanwhile, the walk resumes at the deepest open level.
                let reopened = walk.open(&path.join("..")).filter(|(_, inode)| *inode == parent.inode);
                parent.dir = reopened.map(|(dir, _)| dir);
            }
        }
        walk.usage
    }
}

/// A directory between the root and the walk's position.
struct Level {
    dir: Option<File>,
    inode: u64,
    /// Those that are not entered yet.
    subdirs: Vec<OsString>,
}

struct Walk {
    device: u64,
    usage: DiskUsage,
    /// The inodes of the counted files that have several hard links.
    linked: HashSet<u64>,
}

impl Walk {
    /// Opens a directory of the root's file system, and returns its inode number too.
    fn open(&self, path: &Path) -> Option<(File, u64)> {
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let dir = File::options().read(true).custom_flags(flags.bits()).open(path).ok()?;
        let metadata = dir.metadata().ok()?;
        (metadata.dev() == self.device).then_some((dir, metadata.ino()))
    }

    /// Counts a directory's own entries.
    fn enter(&mut self, path: &Path) -> Option<Level> {
        let (dir, inode) = self.open(path)?;

        let mut subdirs = Vec::new();
        for entry in fs::read_dir(path_of(&dir)).ok()?.flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.dev() != self.device {
                continue;
            }

            if metadata.is_dir() {
                subdirs.push(entry.file_name());
            } else if metadata.nlink() > 1 && !self.linked.insert(metadata.ino()) {
                continue;
            }
            self.usage.bytes += metadata.blocks() * 512;
            self.usage.inodes += 1;
        }
        Some(Level { dir: Some(dir), inode, subdirs })
    }
}

fn path_of(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_link_adds_no_usage() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "data").unwrap();
        fs::hard_link(dir.path().join("file"), dir.path().join("link")).unwrap();

        assert_eq!(DiskUsage::under(dir.path()).inodes, 1);
    }

    #[test]
    fn files_beyond_path_max_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let [tree, parent] = ["tree", "parent"].map(|name| dir.path().join(name));
        fs::create_dir(&tree).unwrap();
        fs::write(tree.join("file"), "data").unwrap();
        for level in 0..100 {
            fs::create_dir_all(parent.join("before/inner")).unwrap();
            fs::rename(&tree, parent.join(format!("{level:0200}"))).unwrap();
            fs::create_dir_all(parent.join("after/inner")).unwrap();
            fs::rename(&parent, &tree).unwrap();
        }

        assert_eq!(DiskUsage::under(&tree).inodes, 501);
    }

    #[test]
    fn disk_usage_follows_no_symlink() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("d")).unwrap();
        fs::write(dir.path().join("d/file"), [1; 1 << 16]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.path().join("link")).unwrap();
        let usage = DiskUsage::under(dir.path());
        assert!(usage.inodes == 3 && (1 << 16..1 << 17).contains(&usage.bytes), "{usage:?}");
    }
}
