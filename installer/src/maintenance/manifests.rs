//! Keeps the manifests directory applied, and reports its files and their failures.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::Instant;
use xebec_installer_core::{
    manifests::{self, Reports, Version},
    report::Report,
};

use super::State;
use crate::{
    machine::{keys::hash, records::MASTERS_PREFIX, store_client::StoreClient},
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
    let mut known = Manifests::default();
    let mut applier = Applier::default();
    let mut due = Instant::now();

    loop {
        let listing = Listing::read(&state.machine);
        if listing.manifests != known {
            known = listing.manifests;
            let versions = versions(state, &known);
            state.report().manifests.files = versions;
            applier = Applier::new(&known);
            due = Instant::now();
        }

        // Only now, so that the master's first report has its files.
        state.ready.cancelled().await;
        if Instant::now() >= due {
            match round(state, &mut applier).await {
                Ok(mut errors) => {
                    errors.extend(listing.errors.into_iter().map(|(file, error)| (file, error.to_string())));
                    report(state, errors);
                    due = Instant::now() + RESYNC;
                }
                Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to apply the manifests; retrying"),
            }
        }
        tokio::time::sleep(POLL).await;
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
