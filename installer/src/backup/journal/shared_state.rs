//! The masters' own lasting records: the keyring, the shared configuration and the manifests. They lie outside the API servers'
//! prefix, so the journal lacks them. But its Secrets need the keys of their time, and older manifests would be applied over its
//! objects. So a batch carries all of them whenever one has changed.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use anyhow::{Context as _, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use xebec_installer_core::config_revisions::History;
use xebec_journal_core::ATTRIBUTION_KEY;

use crate::{
    backup::archive::Contents,
    machine::{
        Machine,
        records::{
            CONFIG_KEY, KEYRING_KEY, MANIFEST_JOBS_PREFIX, MANIFESTS_KEY, PREPARED_TOKENS_KEY, REMOVED_MANIFESTS_KEY,
        },
        sealed, shared_config,
        store_client::StoreClient,
    },
    manifests::sync::StoredManifests,
    wait::Deadline,
};

const RECORDS_PREFIX: &str = "/xebec/";
const KEYS: [&str; 5] = [KEYRING_KEY, CONFIG_KEY, MANIFESTS_KEY, REMOVED_MANIFESTS_KEY, PREPARED_TOKENS_KEY];
/// Time for which a member that hangs holds up the copy of what its journal already has.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The records as the store has them, sealed. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct SharedState {
    /// Of their last change.
    pub revision: i64,
    /// A time by which that had been made.
    pub seen: Timestamp,
    /// In base64, by key.
    pub values: BTreeMap<String, String>,
}

/// What this master's member had applied at one time.
pub struct StoreView {
    pub revision: i64,
    /// The revision of the last write with an author: any through an API server, but for Events and Lease renewals.
    pub attributed: i64,
    pub time: Timestamp,
    /// The revision of the shared state's last change.
    pub shared_changed: i64,
    pub shared: Option<SharedState>,
}

impl StoreView {
    /// It has the shared state only if that last changed within `revisions`.
    pub async fn read(machine: &Machine, store: &StoreClient, revisions: RangeInclusive<i64>) -> Result<Self> {
        let time = Timestamp::now();
        let deadline = Deadline::after(LIST_TIMEOUT);
        let (revision, keys) = deadline.limit(store.keys_serializable(RECORDS_PREFIX)).await?;
        let attribution = deadline.limit(store.get_serializable(&machine.registry_key(ATTRIBUTION_KEY))).await?;
        let attributed = attribution.map_or(0, |found| found.mod_revision);

        // A document's parts are written before its head, which makes them count.
        let changes = keys.iter().filter(|(key, _)| is_head(key)).map(|(_, changed)| *changed);
        let changed = changes.max().unwrap_or(0);
        let view = Self { revision, attributed, time, shared_changed: changed, shared: None };
        if !revisions.contains(&changed) {
            return Ok(view);
        }

        let mut values = BTreeMap::new();
        for key in keys.into_keys().filter(|key| is_shared(key)) {
            let found = store.get_at(&key, revision).await?.with_context(|| format!("{key} is gone"))?;
            values.insert(key, STANDARD.encode(&found.value));
        }
        Ok(Self { shared: Some(SharedState { revision: changed, seen: time, values }), ..view })
    }
}

fn is_head(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with(MANIFEST_JOBS_PREFIX)
}

/// Whether a key of the store belongs to the shared state.
pub fn is_shared(key: &str) -> bool {
    is_head(key) || sealed::is_part(key, CONFIG_KEY) || sealed::is_part(key, MANIFESTS_KEY)
}

impl SharedState {
    pub fn decoded(&self) -> Result<BTreeMap<String, Vec<u8>>> {
        let mut values = BTreeMap::new();
        for (key, value) in &self.values {
            values.insert(key.clone(), STANDARD.decode(value)?);
        }
        Ok(values)
    }
}

/// Gives an archive's files what has changed from the records of its snapshot, `archived`, to the `later` ones. A restored master
/// starts with its files, and they replace the store's records. Returns what was changed.
pub fn update(
    machine: &Machine,
    contents: &mut Contents,
    archived: &BTreeMap<String, Vec<u8>>,
    later: &BTreeMap<String, Vec<u8>>,
) -> Result<Vec<&'static str>> {
    let has_changed = |key: &str| later.get(key) != archived.get(key);
    let mut updated = Vec::new();

    if let Some(keyring) = later.get(KEYRING_KEY) {
        let shared = contents.keys.unseal(keyring)?;
        if shared.generation > contents.keys.shared.generation {
            contents.keys.shared = shared;
            updated.push("keys");
        }
    }

    if has_changed(CONFIG_KEY)
        && let Some(history) = sealed::from_values::<History>(later, CONFIG_KEY, &contents.keys)?
    {
        let shared = history.current.config;
        contents.config = shared_config::merged(&machine.with_config(contents.config.clone()), &shared)?;
        contents.files.0.extend(shared.files);
        updated.push("shared configuration");
    }

    if has_changed(MANIFESTS_KEY)
        && let Some(stored) = sealed::from_values::<StoredManifests>(later, MANIFESTS_KEY, &contents.keys)?
    {
        contents.manifests = stored.files;
        updated.push("manifests");
    }
    Ok(updated)
}
