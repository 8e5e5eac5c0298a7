//! The manifests of a cluster whose store has no copy yet, as during an upgrade.
//!
//! Each master has its own directory, and the newest copy of a file counts (ADR 106). Once all masters run this release and have
//! the same files, those become the store's copy. Until then `xebec status` names the files that differ.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use xebec_installer_core::{
    manifest_sync::Index,
    manifests::{self, ManifestsReport, Reports, Version},
    removed_manifests::{Changes, Removal, Removals},
    report::Report,
};

use super::{
    directory::{Listing, Manifests},
    sync::StoredManifests,
};
use crate::machine::{
    Machine,
    keys::Keys,
    records::{MASTERS_PREFIX, REMOVED_MANIFESTS_KEY},
    shared_config,
    store_client::StoreClient,
};

#[derive(Default)]
pub struct Unshared {
    /// What the store does not have yet.
    unrecorded: Changes,
}

pub struct Outcome {
    pub report: ManifestsReport,
    /// The files that are this master's to apply.
    pub own: Manifests,
    /// The first copy for the store, if the masters agree on it.
    pub agreed: Option<StoredManifests>,
}

pub fn versions(manifests: &Manifests, keys: &Keys) -> BTreeMap<String, Version> {
    let files = manifests.0.iter();
    files
        .map(|(name, file)| (name.clone(), Version { modified: file.modified, digest: keys.digest(&file.text) }))
        .collect()
}

impl Unshared {
    pub fn note_changes(&mut self, machine: &Machine, before: &Manifests, now: &Listing) {
        // A disk that is not mounted, or a directory that cannot be read, removes nothing.
        let is_gone = |file: &str| {
            !now.manifests.0.contains_key(file) && !now.is_unreadable(file) && machine.manifests_dir().is_dir()
        };
        for (file, copy) in before.0.iter().filter(|(file, _)| is_gone(file)) {
            let master = machine.installation.name.clone();
            self.unrecorded.insert(file.clone(), Some(Removal { master, time: Timestamp::now().max(copy.modified) }));
        }
        for file in now.manifests.0.keys().filter(|file| !before.0.contains_key(*file)) {
            self.unrecorded.insert(file.clone(), None);
        }
    }

    pub async fn round(
        &mut self,
        name: &str,
        keys: &Keys,
        store: &StoreClient,
        mut files: Manifests,
    ) -> Result<Outcome> {
        let removals = self.exchange_removals(store).await?;
        let mut errors = BTreeMap::new();
        files.0.retain(|file, copy| {
            let Some(master) = removals.removed_on(file, copy.modified) else { return true };
            errors.insert(file.clone(), format!("it was removed on {master}; remove it here too, or touch it"));
            false
        });
        let report = ManifestsReport { files: versions(&files, keys), errors };

        let masters = shared_config::masters(store).await?;
        let stored = store.list::<Report>(MASTERS_PREFIX).await?;
        let mut reports: Reports =
            masters.keys().filter_map(|name| Some((name.as_str(), &stored.get(name)?.manifests))).collect();
        reports.insert(name, &report);

        let digests = files.digests(keys);
        let has_the_same =
            |other: &&ManifestsReport| other.files.iter().map(|(file, version)| (file, &version.digest)).eq(&digests);
        let agreed =
            (masters.values().all(Option::is_some) && reports.values().all(has_the_same)).then(|| StoredManifests {
                index: Index::default().with(digests.keys().chain(removals.files()), &digests),
                files: files.clone(),
            });

        let leader_id = store.status().await?.leader;
        let leader = store
            .members()
            .await?
            .into_iter()
            .find(|member| member.id == leader_id)
            .context("the store has no leader")?;
        files.0.retain(|file, _| manifests::is_applied_by(name, file, &leader.name, &reports));
        Ok(Outcome { report, own: files, agreed })
    }

    async fn exchange_removals(&mut self, store: &StoreClient) -> Result<Removals> {
        let found = store.get(REMOVED_MANIFESTS_KEY).await?;
        let stored: Removals =
            found.as_ref().map(|found| serde_json::from_slice(&found.value)).transpose()?.unwrap_or_default();

        let mut removals = stored.clone();
        removals.record(&self.unrecorded);
        if removals != stored {
            let revision = found.map_or(0, |found| found.mod_revision);
            let is_written =
                store.compare_and_put(REMOVED_MANIFESTS_KEY, revision, serde_json::to_vec(&removals)?, 0).await?;
            ensure!(is_written, "another master has recorded a removal at the same time");
        }
        self.unrecorded.clear();
        Ok(removals)
    }
}
