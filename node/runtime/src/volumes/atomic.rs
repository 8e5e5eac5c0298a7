//! A directory whose whole content changes at once: real files live in a directory of their own, the link `..data`
//! names the current one, and the visible names are links through `..data` (`pkg/volume/util/atomic_writer.go`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{PermissionsExt, chown, lchown, symlink},
    path::Path,
};

use xebec_node_core::files::Files;

use super::ownership::set_dir_mode;

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// `owners` has the users of the files that are not root's.
pub(super) fn write(root: &Path, files: &Files, owners: &BTreeMap<String, u32>, group: Option<u32>) -> io::Result<()> {
    let current = match fs::read_link(root.join(DATA)) {
        Ok(current) if is_same(&root.join(&current), files) => current,
        _ => {
            let name = format!("..{}", jiff::Timestamp::now().strftime("%Y_%m_%d_%H_%M_%S.%f"));
            if let Err(error) = write_version(&root.join(&name), files, owners, group) {
                // Each retry would leave another partial copy.
                return fs::remove_dir_all(root.join(&name)).and(Err(error));
            }

            match fs::remove_file(root.join(DATA_NEW)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => symlink(&name, root.join(DATA_NEW))?,
            }
            fs::rename(root.join(DATA_NEW), root.join(DATA))?;
            name.into()
        }
    };

    // Also without a change, since the agent may have been killed after the rename.
    link_visible_names(root, files, owners)?;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("..2") && entry.file_name() != current {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn write_version(dir: &Path, files: &Files, owners: &BTreeMap<String, u32>, group: Option<u32>) -> io::Result<()> {
    let parents = files.keys().flat_map(|path| Path::new(path).ancestors().skip(1));
    for parent in parents.chain([Path::new("")]).collect::<BTreeSet<_>>() {
        fs::create_dir(dir.join(parent))?;
        set_dir_mode(&dir.join(parent), 0o755, group)?;
    }

    let for_group = if group.is_some() { 0o440 } else { 0 };
    for (path, file) in files {
        let target = dir.join(path);
        fs::write(&target, &file.content)?;
        chown(&target, owners.get(path).copied(), group)?;
        let mode = u32::try_from(file.mode).unwrap_or(0o644) & 0o777;
        fs::set_permissions(&target, fs::Permissions::from_mode(mode | for_group))?;
    }
    Ok(())
}

fn link_visible_names(root: &Path, files: &Files, owners: &BTreeMap<String, u32>) -> io::Result<()> {
    let wanted: BTreeSet<&str> = files.keys().filter_map(|path| path.split('/').next()).collect();
    for entry in fs::read_dir(root)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        // A directory is a mount point, or a `subPath`.
        if !name.starts_with("..") && !wanted.contains(&*name) && root.join(&*name).is_symlink() {
            fs::remove_file(root.join(&*name))?;
        }
    }

    for name in wanted {
        let link = root.join(name);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA).join(name), &link)?;
            // A program may check who owns its token without following the link.
            if let Some(owner) = owners.get(name) {
                lchown(&link, Some(*owner), None)?;
            }
        }
    }
    Ok(())
}

fn is_same(dir: &Path, files: &Files) -> bool {
    file_count(dir) == files.len()
        && files.iter().all(|(path, file)| fs::read(dir.join(path)).is_ok_and(|content| content == file.content))
}

fn file_count(root: &Path) -> usize {
    let mut count = 0;
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push(entry.path());
            } else {
                count += 1;
            }
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use xebec_node_core::files::File;

    use super::*;

    #[test]
    fn an_update_spares_mount_points_and_restores_links() {
        let dir = tempfile::tempdir().unwrap();
        let update = |path: &str| {
            let files = [(path.to_owned(), File { content: b"x".into(), mode: 0o644 })].into();
            write(dir.path(), &files, &BTreeMap::new(), None).unwrap();
        };
        update("old");
        fs::create_dir(dir.path().join("tls")).unwrap();
        update("new/file");
        fs::remove_file(dir.path().join("new")).unwrap();
        update("new/file");

        assert_eq!(["old", "tls", "new/file"].map(|name| dir.path().join(name).exists()), [false, true, true]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }

    #[test]
    fn the_link_to_a_file_has_the_owner_of_that_file() {
        use std::os::unix::fs::MetadataExt as _;

        if !xebec_machine::skip::has_root("changing a file's owner") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let files =
            ["token", "ca.crt"].map(|path| (path.to_owned(), File { content: b"x".into(), mode: 0o600 })).into();

        write(dir.path(), &files, &BTreeMap::from([("token".to_owned(), 1000)]), None).unwrap();

        let owner = |name: &str| fs::symlink_metadata(dir.path().join(name)).unwrap().uid();
        assert_eq!(["token", "ca.crt"].map(owner), [1000, 0]);
    }
}
