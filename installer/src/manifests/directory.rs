//! The files of the manifests directory. They travel with backups and to joining masters.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind},
    path::{Component, Path, PathBuf},
};

use anyhow::ensure;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use xebec_installer_core::manifest_sync::Digests;

use crate::{
    files,
    machine::{Machine, keys::Keys},
};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// Of a file that was changed here and in the store at once.
pub const CONFLICT_EXTENSION: &str = "conflict";
/// Files and directories together, which also ends a loop of links.
const ENTRIES_MAX: usize = 512;
/// All files together: they must fit into the response to a joining master.
const BYTES_MAX: u64 = 16 << 20;

/// Files by their paths in the directory. It has no `Debug`: they may hold Secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifests(pub BTreeMap<String, ManifestFile>);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    pub modified: Timestamp,
    pub text: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Encoding(#[from] xebec_yaml::Error),
    #[error("the directory has more than {ENTRIES_MAX} entries or {BYTES_MAX} bytes")]
    TooLarge,
    #[error("this copy was set aside, since the cluster's has changed too; take from it what you need, and delete it")]
    Conflict,
}

/// The files that could be read, and why the others could not.
#[derive(Default)]
pub struct Listing {
    pub manifests: Manifests,
    pub errors: BTreeMap<String, ReadError>,
    entries: usize,
    bytes: u64,
}

impl Machine {
    pub(crate) fn manifests_dir(&self) -> PathBuf {
        self.dir.join("manifests")
    }
}

/// The directory may hold the only copies of its files.
pub fn move_aside(machine: &Machine) -> anyhow::Result<()> {
    let dir = machine.manifests_dir();
    let kept = files::unused_name(&dir.with_added_extension("replaced"));
    files::move_dir(&dir, &kept)?;
    errln!("moved the manifests to {}", kept.display());
    Ok(())
}

impl Listing {
    pub fn read(machine: &Machine) -> Self {
        let root = machine.manifests_dir();
        let mut listing = Self::default();
        let mut pending = vec![root.clone()];

        while let Some(path) = pending.pop() {
            let name = path.strip_prefix(&root).unwrap_or(&path).to_string_lossy().into_owned();
            match listing.visit(&path, &name) {
                Ok(children) => pending.extend(children),
                Err(ReadError::Io(error)) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {}
                Err(error) => drop(listing.errors.insert(name, error)),
            }
        }
        listing
    }

    /// Whether a file that is not listed may exist all the same.
    pub fn is_unreadable(&self, name: &str) -> bool {
        self.errors.keys().any(|failed| Path::new(name).starts_with(failed))
    }

    /// Reads a file, or returns a directory's entries.
    fn visit(&mut self, path: &Path, name: &str) -> Result<Vec<PathBuf>, ReadError> {
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            let entries: Vec<_> = path.read_dir()?.take(ENTRIES_MAX + 1).collect::<io::Result<_>>()?;
            self.entries += entries.len();
            if self.entries > ENTRIES_MAX {
                return Err(ReadError::TooLarge);
            }

            // Editors and version control keep hidden files.
            let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
            return Ok(visible.map(fs::DirEntry::path).collect());
        }

        if path.extension().is_some_and(|found| found == CONFLICT_EXTENSION) {
            return Err(ReadError::Conflict);
        }
        if metadata.is_file() && path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known)) {
            if self.bytes + metadata.len() > BYTES_MAX {
                return Err(ReadError::TooLarge);
            }
            self.bytes += metadata.len();

            let modified = metadata.modified()?.try_into().unwrap_or_default();
            let text = xebec_yaml::text(&fs::read(path)?)?.into_owned();
            self.manifests.0.insert(name.to_owned(), ManifestFile { modified, text });
        }
        Ok(Vec::new())
    }
}

impl Manifests {
    pub fn digests(&self, keys: &Keys) -> Digests {
        self.0.iter().map(|(name, file)| (name.clone(), keys.digest(&file.text))).collect()
    }

    /// Makes these the machine's only files. Others would undo a restore within seconds, so they are moved aside.
    pub fn restore(&self, machine: &Machine) -> anyhow::Result<()> {
        let is_ours =
            |(name, file): (&String, &ManifestFile)| self.0.get(name).is_some_and(|own| own.text == file.text);
        if !Listing::read(machine).manifests.0.iter().all(is_ours) {
            move_aside(machine)?;
        }
        self.install(machine)
    }

    /// Writes the files that the machine lacks. They keep their times, so that a copy of an old file does not count as new.
    pub fn install(&self, machine: &Machine) -> anyhow::Result<()> {
        files::create_dir(&machine.manifests_dir(), 0o700)?;

        for (name, file) in &self.0 {
            let path = path_of(machine, name)?;
            if !path.exists() {
                file.write(&path)?;
            }
        }
        Ok(())
    }
}

impl ManifestFile {
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        files::create_dir(path.parent().unwrap_or(path), 0o700)?;
        files::write(path, &self.text)?;
        Ok(File::open(path)?.set_modified(self.modified.into())?)
    }
}

pub fn path_of(machine: &Machine, name: &str) -> anyhow::Result<PathBuf> {
    let is_inside = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    ensure!(is_inside, "the manifest {name:?} would be outside its directory");
    Ok(machine.manifests_dir().join(name))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::testing;

    fn manifests(names: &[&str], text: &str) -> Manifests {
        let file = ManifestFile { modified: Timestamp::UNIX_EPOCH, text: text.into() };
        Manifests(names.iter().map(|name| (name.to_string(), file.clone())).collect())
    }

    #[test]
    fn carried_files_keep_their_times_and_replace_nothing() {
        let (_dir, machine) = testing::machine("");
        assert!(Listing::read(&machine).errors.is_empty());

        manifests(&["a.yaml", "b/c.json", ".d.yaml", "e.yaml~"], "own").install(&machine).unwrap();
        manifests(&["a.yaml"], "other").install(&machine).unwrap();
        assert!(Listing::read(&machine).manifests == manifests(&["a.yaml", "b/c.json"], "own"));

        manifests(&["../f.yaml"], "").install(&machine).unwrap_err();
    }

    #[test]
    fn a_restore_moves_later_edits_aside() {
        let (_dir, machine) = testing::machine("");
        manifests(&["a.yaml", "b.yaml"], "edited").install(&machine).unwrap();

        manifests(&["a.yaml"], "archived").restore(&machine).unwrap();

        assert!(Listing::read(&machine).manifests == manifests(&["a.yaml"], "archived"));
        let is_kept = |entry: fs::DirEntry| fs::read(entry.path().join("b.yaml")).is_ok_and(|text| text == b"edited");
        assert!(machine.dir.read_dir().unwrap().flatten().any(is_kept));
    }

    #[test]
    fn a_file_that_cannot_be_read_does_not_hide_the_others() {
        let (_dir, machine) = testing::machine("");
        let dir = machine.manifests_dir();
        manifests(&["good.yaml"], "").install(&machine).unwrap();
        fs::write(dir.join("binary.yaml"), [0xff]).unwrap();
        symlink("nowhere", dir.join("dangling.yaml")).unwrap();
        File::create(dir.join("large.yaml")).unwrap().set_len(BYTES_MAX + 1).unwrap();

        let listing = Listing::read(&machine);
        assert_eq!(Vec::from_iter(listing.errors.keys()), ["binary.yaml", "dangling.yaml", "large.yaml"]);
        assert!(listing.manifests == manifests(&["good.yaml"], ""));
    }
}
