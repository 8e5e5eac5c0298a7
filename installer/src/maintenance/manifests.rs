//! Keeps the manifests directory applied, and reports its files and their failures.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use tokio::time::Instant;
use xebec_installer_core::{
    internal::removed_manifests::{Changes, Removal, Removals},
    manifests::{self, Reports, Version},
    report::Report,
};

use super::State;
use crate::{
    machine::{
        keys::hash,
        records::{MASTERS_PREFIX, REMOVED_MANIFESTS_KEY},
        store_client::StoreClient,
    },
    manifests::{
        apply::Applier,
        directory::{Listing, Manifests},
    },
};

/// Pause between two looks at the directory.
const POLL: Duration = Duration::from_secs(2);
/// Time after which failures are retried, and changes to the objects are undone.
const RESYNC: Duration = Duration::from_secs(10);
/// Keeps the master's report below the store's limit for a value.
const ERROR_BYTES_MAX: usize = 400;

pub(super) async fn keep_applied(state: &State) -> Result<()> {
    let mut directory = Directory { listing: Listing::read(&state.machine), ..Directory::default() };
    state.report().manifests.files = versions(state, &directory.listing.manifests);
    // Only now, so that the master's first report has its files.
    state.ready.cancelled().await;

    let mut due = Instant::now();
    loop {
        if directory.read_again(state) || Instant::now() >= due {
            due = match directory.apply(state).await {
                Ok(errors) => {
                    report(state, errors);
                    Instant::now() + RESYNC
                }
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "failed to apply the manifests; retrying");
                    Instant::now()
                }
            };
        }

        tokio::time::sleep(POLL).await;
    }
}

/// What the task knows of this master's directory.
#[derive(Default)]
struct Directory {
    listing: Listing,
    /// What the store does not have yet.
    unrecorded: Changes,
    /// The files that no master has removed, and their objects.
    current: Manifests,
    applier: Applier,
}

impl Directory {
    /// Returns whether a file has changed.
    fn read_again(&mut self, state: &State) -> bool {
        let before = std::mem::replace(&mut self.listing, Listing::read(&state.machine)).manifests;
        let now = &self.listing.manifests;

        // A disk that is not mounted, or a directory that cannot be read, removes nothing.
        let is_unreadable = |file: &str| {
            !state.machine.manifests_dir().is_dir() || self.listing.errors.keys().any(|failed| file.starts_with(failed))
        };
        for (file, copy) in before.0.iter().filter(|(file, _)| !now.0.contains_key(*file) && !is_unreadable(file)) {
            let master = state.machine.installation.name.clone();
            self.unrecorded.insert(file.clone(), Some(Removal { master, time: Timestamp::now().max(copy.modified) }));
        }
        for file in now.0.keys().filter(|file| !before.0.contains_key(*file)) {
            self.unrecorded.insert(file.clone(), None);
        }
        *now != before
    }

    /// Returns the first failure of each file.
    async fn apply(&mut self, state: &State) -> Result<BTreeMap<String, String>> {
        let mut errors: BTreeMap<_, _> =
            self.listing.errors.iter().map(|(file, error)| (file.clone(), error.to_string())).collect();

        let removals = self.exchange_removals(state).await?;
        let mut current = self.listing.manifests.clone();
        current.0.retain(|file, copy| {
            let Some(master) = removals.removed_on(file, copy.modified) else { return true };
            errors.insert(file.clone(), format!("it was removed on {master}; remove it here too, or touch it"));
            false
        });

        state.report().manifests.files = versions(state, &current);
        if current != self.current {
            self.applier = Applier::new(&current);
            self.current = current;
        }

        errors.extend(round(state, &mut self.applier).await?);
        Ok(errors)
    }

    async fn exchange_removals(&mut self, state: &State) -> Result<Removals> {
        if self.listing.manifests.0.is_empty() && self.unrecorded.is_empty() {
            return Ok(Removals::default());
        }

        let store = StoreClient::local(&state.machine)?;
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

/// The digests are salted: a snapshot of the store must not confirm a guess at a file with a Secret.
fn versions(state: &State, manifests: &Manifests) -> BTreeMap<String, Version> {
    let digest = |text: &str| hash(&format!("{text}{}", state.keys.sealing_key));
    let files = manifests.0.iter();
    files.map(|(name, file)| (name.clone(), Version { modified: file.modified, digest: digest(&file.text) })).collect()
}

async fn round(state: &State, applier: &mut Applier) -> Result<BTreeMap<String, String>> {
    let own = state.report().manifests.clone();
    if own.files.is_empty() {
        return Ok(BTreeMap::new());
    }

    let store = StoreClient::local(&state.machine)?;
    let stored = store.list::<Report>(MASTERS_PREFIX).await?;
    let members = store.members().await?;
    let leader_id = store.status().await?.leader;
    let leader = members.iter().find(|member| member.id == leader_id).context("the store has no leader")?;

    let name = state.machine.installation.name.as_str();
    let mut reports: Reports = members
        .iter()
        .filter_map(|member| Some((member.name.as_str(), &stored.get(&member.name)?.manifests)))
        .collect();
    reports.insert(name, &own);

    let client = state.machine.client().await?;
    Ok(applier.apply(&client, |file| manifests::is_applied_by(name, file, &leader.name, &reports)).await)
}

fn report(state: &State, mut errors: BTreeMap<String, String>) {
    let before = state.report().manifests.errors.clone();
    for (file, error) in &mut errors {
        *error = error[..error.floor_char_boundary(ERROR_BYTES_MAX)].replace(char::is_control, " ");
        if before.get(file) != Some(error) {
            tracing::warn!(file, error, "failed to apply a manifest; retrying");
        }
    }
    state.report().manifests.errors = errors;
}
