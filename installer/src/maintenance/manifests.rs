//! Keeps the manifests directory equal to the store's copy, applies that copy while this master's member leads, and reports failures.
//!
//! The two run side by side, so that a webhook that hangs does not hold up the edit that removes it.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use tokio::{sync::watch, time::sleep};

use super::State;
use crate::{
    machine::{records::MANIFESTS_KEY, sealed::Sealed, store_client::StoreClient},
    manifests::{
        apply::{Applier, Errors, Target},
        directory::{Listing, Manifests},
        sync::{self, StoredManifests},
        unshared::{self, Unshared},
    },
};

/// Pause between two looks at the directory and the store.
const POLL: Duration = Duration::from_secs(1);
/// Keeps the master's report below the store's limit for a value.
const ERROR_BYTES_MAX: usize = 400;

pub(super) async fn keep_applied(state: &State) -> Result<()> {
    let listing = Listing::read(&state.machine);
    state.report().manifests.files = unshared::versions(&listing.manifests, &state.keys);
    // Only now, so that the master's first report has its files.
    state.ready.cancelled().await;

    let (to_apply, changes) = watch::channel(Manifests::default());
    let directory = Directory {
        state,
        store: StoreClient::local(&state.machine)?,
        stored: Sealed::new(&state.machine, &state.keys, MANIFESTS_KEY)?,
        unshared: Unshared::default(),
        listing,
        is_merged: false,
        errors: BTreeMap::new(),
        to_apply,
    };

    let apply_errors = Errors::default();
    tokio::select! {
        () = directory.follow(&apply_errors) => Ok(()),
        result = apply_changes(state, changes, &apply_errors) => result,
    }
}

async fn apply_changes(state: &State, mut changes: watch::Receiver<Manifests>, errors: &Errors) -> Result<()> {
    loop {
        let applier = Applier::new(&changes.borrow_and_update());
        let applying = async {
            match Target::open(&state.machine, &state.keys).await {
                Ok(target) => applier.keep_applied(&target, errors).await,
                Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to apply the manifests; retrying"),
            }
            sleep(POLL).await;
        };
        tokio::select! {
            biased;
            changed = changes.changed() => changed?,
            () = applying => {}
        }
    }
}

/// What the task knows of this master's directory.
struct Directory<'a> {
    state: &'a State,
    store: StoreClient,
    stored: Sealed<StoredManifests>,
    unshared: Unshared,
    listing: Listing,
    /// Whether neither side has changed since a merge without failures.
    is_merged: bool,
    /// Of the last merge, by file.
    errors: BTreeMap<String, String>,
    to_apply: watch::Sender<Manifests>,
}

impl Directory<'_> {
    async fn follow(mut self, apply_errors: &Errors) {
        loop {
            if let Err(error) = self.round().await {
                tracing::warn!(error = format!("{error:#}"), "failed to read the cluster's manifests; retrying");
                // A master that is cut off must not apply an old copy when it returns.
                self.assign(&Manifests::default());
            }

            let mut errors = apply_errors.borrow().clone();
            errors.extend(self.listing.errors.iter().map(|(file, error)| (file.clone(), error.to_string())));
            errors.extend(self.errors.clone());
            report(self.state, errors);
            sleep(POLL).await;
        }
    }

    async fn round(&mut self) -> Result<()> {
        let State { machine, keys, .. } = self.state;
        let before = std::mem::replace(&mut self.listing, Listing::read(machine));
        // A half-written file can be valid YAML, and a rename may be two steps. Only what is seen twice counts.
        let is_stable =
            before.manifests == self.listing.manifests && before.errors.keys().eq(self.listing.errors.keys());
        self.is_merged &= is_stable;
        if self.stored.value().is_none() {
            self.unshared.note_changes(machine, &before.manifests, &self.listing);
        }

        self.is_merged &= !self.stored.refresh().await?;
        let Some(stored) = self.stored.value() else { return self.round_without_copy().await };
        self.state.report().manifests.files.clear();

        let status = self.store.status().await?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            self.assign(&stored.files);
        } else {
            self.assign(&Manifests::default());
        }

        // A failure, as on a full disk, does not keep the store's copy from being applied.
        if is_stable && !self.is_merged {
            let merged = sync::run(machine, keys, &self.listing, &self.stored).await;
            self.errors = merged.unwrap_or_else(|error| [(String::new(), format!("{error:#}"))].into());
            self.is_merged = self.errors.is_empty();
        }
        Ok(())
    }

    async fn round_without_copy(&mut self) -> Result<()> {
        let State { machine, keys, .. } = self.state;
        let files = self.listing.manifests.clone();
        let outcome = self.unshared.round(&machine.installation.name, keys, &self.store, files).await?;

        self.state.report().manifests.files = outcome.report.files;
        self.errors = outcome.report.errors;
        self.assign(&outcome.own);

        // The merge follows at once, so that this master's next edit is one of that copy.
        if let Some(first) = outcome.agreed {
            self.stored.replace(&first).await?;
            tracing::info!(files = first.files.0.len(), "manifests recorded in the store");
            self.stored.refresh().await?;
            self.errors = sync::run(machine, keys, &self.listing, &self.stored).await?;
        }
        Ok(())
    }

    fn assign(&self, files: &Manifests) {
        if *self.to_apply.borrow() != *files {
            self.to_apply.send_replace(files.clone());
        }
    }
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
