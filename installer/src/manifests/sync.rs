//! Carries out the [merge](xebec_installer_core::manifest_sync) between a master's directory and the store's copy.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use xebec_installer_core::manifest_sync::{self, Action, Index, Synced};

use super::directory::{CONFLICT_EXTENSION, Listing, Manifests, path_of};
use crate::{
    files,
    machine::{Machine, SYNCED_MANIFESTS_FILE, keys::Keys, sealed::Sealed},
};

/// A hidden file, by which a directory that the operator has emptied differs from a new one, or from a bare mount point.
pub const MARKER_FILE: &str = ".xebec";

/// The store's copy.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StoredManifests {
    pub index: Index,
    pub files: Manifests,
}

/// One merge.
struct Merge<'a> {
    machine: &'a Machine,
    listing: &'a Listing,
    synced: Synced,
    actions: BTreeMap<String, Action>,
    /// With this master's changes.
    merged: StoredManifests,
}

/// Returns the files that could not be written, with the reasons.
pub async fn run(
    machine: &Machine,
    keys: &Keys,
    listing: &Listing,
    stored: &Sealed<StoredManifests>,
) -> Result<BTreeMap<String, String>> {
    let before = stored.value().context("the store has no manifests")?;
    let merge = Merge::plan(machine, keys, listing, before)?;

    if merge.merged.index != before.index {
        stored.replace(&merge.merged).await?;
        tracing::info!(generation = merge.merged.index.generation, "changed manifests recorded");
    }
    merge.write_files()
}

impl<'a> Merge<'a> {
    fn plan(machine: &'a Machine, keys: &Keys, listing: &'a Listing, stored: &StoredManifests) -> Result<Self> {
        // A directory that is lost as a whole removes nothing, and is filled again.
        let note = machine.dir.join(SYNCED_MANIFESTS_FILE);
        let marker = machine.manifests_dir().join(MARKER_FILE);
        if listing.manifests.0.is_empty() && !marker.exists() {
            files::remove_file(&note)?;
            files::create_dir(&machine.manifests_dir(), 0o700)?;
        }
        // A read-only directory has none, and never counts as emptied.
        files::write(&marker, "").ok();
        let synced: Synced = files::read_json(&note)?.unwrap_or_default();

        let local = listing.manifests.digests(keys);
        let mut actions = manifest_sync::merge(&synced, &local, &stored.index);
        actions.retain(|name, _| !listing.is_unreadable(name));

        let mut merged = stored.clone();
        let pushed: Vec<_> = actions.keys().filter(|name| actions[*name] == Action::Push).collect();
        for name in &pushed {
            match listing.manifests.0.get(*name) {
                Some(file) => merged.files.0.insert((*name).clone(), file.clone()),
                None => merged.files.0.remove(*name),
            };
        }
        if !pushed.is_empty() {
            merged.index = merged.index.with(pushed, &local);
        }
        Ok(Self { machine, listing, synced, actions, merged })
    }

    fn write_files(self) -> Result<BTreeMap<String, String>> {
        // The store may have taken seconds, in which the operator may have written to a file.
        let now = Listing::read(self.machine).manifests;
        let mut errors = BTreeMap::new();
        for (name, action) in self.actions.iter().filter(|(_, action)| **action != Action::Push) {
            if let Err(error) = self.pull(name, *action, &now) {
                errors.insert(name.clone(), format!("failed to write the cluster's copy: {error:#}"));
            }
        }

        let is_behind = |name: &str| errors.contains_key(name) || self.listing.is_unreadable(name);
        let kept = self.synced.files.clone().into_iter().filter(|(name, _)| is_behind(name));
        let taken = self.merged.index.files.clone().into_iter().filter(|(name, _)| !is_behind(name));
        let generation = if errors.is_empty() { self.merged.index.generation } else { self.synced.generation };
        let next = Synced { generation, files: kept.chain(taken).collect() };

        // If a power loss undid a change that the note has, that would count as a new edit.
        for name in next.files.keys().chain(self.synced.files.keys()) {
            if next.files.get(name) != self.synced.files.get(name) {
                self.make_durable(&path_of(self.machine, name)?)?;
            }
        }
        files::write_json(&self.machine.dir.join(SYNCED_MANIFESTS_FILE), &next)?;
        Ok(errors)
    }

    fn pull(&self, name: &str, action: Action, now: &Manifests) -> Result<()> {
        ensure!(now.0.get(name) == self.listing.manifests.0.get(name), "the file is being edited");

        let path = path_of(self.machine, name)?;
        if action == Action::Conflict {
            files::write(&files::unused_name(&path).with_added_extension(CONFLICT_EXTENSION), fs::read(&path)?)?;
        }
        match self.merged.files.0.get(name) {
            Some(file) => file.write(&path),
            None => files::remove_file(&path).and_then(|()| files::sync_parent(&path)),
        }
    }

    fn make_durable(&self, path: &Path) -> Result<()> {
        for path in path.ancestors().take_while(|path| path.starts_with(&self.machine.dir)) {
            files::unless_missing(fs::File::open(path).and_then(|file| file.sync_all()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    /// Two masters that both have `app.yaml`, and their store.
    struct Cluster {
        masters: [(tempfile::TempDir, Machine); 2],
        keys: Keys,
        stored: StoredManifests,
    }

    impl Cluster {
        fn new() -> Self {
            let masters = [testing::machine(""), testing::machine("")];
            let mut cluster = Self {
                keys: Keys::load_or_create(&masters[0].1).unwrap(),
                masters,
                stored: StoredManifests::default(),
            };

            cluster.sync(0);
            fs::write(cluster.path(0, "app.yaml"), "first").unwrap();
            cluster.sync(0);
            assert_eq!(cluster.sync(1), ["app.yaml: first"]);
            cluster
        }

        fn path(&self, master: usize, name: &str) -> std::path::PathBuf {
            self.masters[master].1.manifests_dir().join(name)
        }

        /// Returns the master's files afterwards.
        fn sync(&mut self, master: usize) -> Vec<String> {
            let machine = &self.masters[master].1;
            let listing = Listing::read(machine);
            let merge = Merge::plan(machine, &self.keys, &listing, &self.stored).unwrap();
            self.stored = merge.merged.clone();
            assert!(merge.write_files().unwrap().is_empty());

            Listing::read(machine).manifests.0.iter().map(|(name, file)| format!("{name}: {}", file.text)).collect()
        }
    }

    #[test]
    fn a_rename_reaches_a_master_that_has_lost_its_note() {
        let mut cluster = Cluster::new();
        fs::rename(cluster.path(0, "app.yaml"), cluster.path(0, "new.yaml")).unwrap();
        cluster.sync(0);

        cluster.masters[1].1.forget_cluster().unwrap();
        assert_eq!(cluster.sync(1), ["new.yaml: first"]);
    }

    #[test]
    fn the_last_file_can_be_removed() {
        let mut cluster = Cluster::new();
        fs::remove_file(cluster.path(0, "app.yaml")).unwrap();
        cluster.sync(0);
        assert!(cluster.sync(1).is_empty());
    }

    #[test]
    fn the_later_of_two_edits_is_kept_and_reported() {
        let mut cluster = Cluster::new();
        fs::write(cluster.path(0, "app.yaml"), "one").unwrap();
        fs::write(cluster.path(1, "app.yaml"), "other").unwrap();
        cluster.sync(0);
        assert_eq!(cluster.sync(1), ["app.yaml: one"]);

        let (kept, _) = Listing::read(&cluster.masters[1].1).errors.pop_first().unwrap();
        assert_eq!(fs::read_to_string(cluster.path(1, &kept)).unwrap(), "other");
    }

    #[test]
    fn a_lost_directory_or_an_unreadable_file_removes_nothing() {
        let mut cluster = Cluster::new();
        fs::remove_dir_all(cluster.path(0, "")).unwrap();
        fs::create_dir(cluster.path(0, "")).unwrap();
        assert_eq!(cluster.sync(0), ["app.yaml: first"]);

        fs::remove_file(cluster.path(0, "app.yaml")).unwrap();
        std::os::unix::fs::symlink("not-mounted", cluster.path(0, "app.yaml")).unwrap();
        cluster.sync(0);
        assert_eq!(cluster.sync(1), ["app.yaml: first"]);
    }
}
