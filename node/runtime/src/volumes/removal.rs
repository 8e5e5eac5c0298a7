//! Deletes a directory that containers have written. `fs::remove_dir_all` takes a stack frame and a file descriptor for
//! each level, and a container can nest directories without limit.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{DirEntryExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

use nix::fcntl::OFlag;

/// Levels of directories that are open at a time.
const DEPTH_MAX: usize = 32;

/// Follows no symlink. The caller has checked that nothing is mounted below `root`.
pub(super) fn remove_dir_all(root: &Path) -> io::Result<()> {
    if root.is_symlink() {
        return fs::remove_file(root);
    }

    while remove_entries(root, root, 0)? {}
    fs::remove_dir(root)
}

/// Directories beyond [`DEPTH_MAX`] are moved up into `root`, for another pass. Returns whether there was one.
fn remove_entries(root: &Path, dir: &Path, depth: usize) -> io::Result<bool> {
    // Through a descriptor, so that the path stays short and no part of it can be swapped for a symlink.
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    let pinned = File::options().read(true).custom_flags(flags.bits()).open(dir)?;

    let mut has_moved = false;
    for entry in fs::read_dir(format!("/proc/self/fd/{}", pinned.as_raw_fd()))? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_dir() {
            fs::remove_file(path)?;
        } else if depth < DEPTH_MAX {
            has_moved |= remove_entries(root, &path, depth + 1)?;
            fs::remove_dir(path)?;
        } else {
            fs::rename(path, root.join(format!(".deleted-{}", entry.ino())))?;
            has_moved = true;
        }
    }
    Ok(has_moved)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, thread};

    use super::*;

    #[test]
    fn a_deep_tree_is_removed_on_a_small_stack_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [tree, parent, outside] = ["tree", "parent", "outside"].map(|name| dir.path().join(name));
        fs::create_dir_all(outside.join("kept")).unwrap();
        fs::create_dir(&tree).unwrap();
        symlink(&outside, tree.join("link")).unwrap();
        for _ in 0..3000 {
            fs::create_dir(&parent).unwrap();
            fs::rename(&tree, parent.join("d")).unwrap();
            fs::rename(&parent, &tree).unwrap();
        }

        let removal = thread::Builder::new().stack_size(256 << 10).spawn(move || remove_dir_all(&tree));
        removal.unwrap().join().unwrap().unwrap();

        assert!(!dir.path().join("tree").exists());
        assert!(outside.join("kept").exists());
    }
}
