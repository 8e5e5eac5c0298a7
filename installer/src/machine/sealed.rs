//! A document in the store that holds secrets, and may be larger than one value (ADR 140).
//!
//! It is encrypted as the keyring is, and cut into parts. The parts are written first, under a new prefix. One compare-and-set of
//! the head then makes them the document, so a reader never sees a mixture, and of two writers one fails.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, ensure};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xebec_proto::mvccpb::KeyValue;

use super::{Machine, keys::Keys, store_client::StoreClient};

/// Below the store's limit for a request.
const PART_BYTES: usize = 512 << 10;
const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// A writer may delete the parts that are being read.
const READ_ATTEMPTS_MAX: usize = 3;
/// Follows a document's key in the keys of its parts.
const PARTS: &str = "-parts/";

#[derive(Serialize, Deserialize)]
struct Head {
    /// Of the parts' keys, which end in their numbers.
    prefix: String,
    parts: usize,
}

/// A document, as it was last read.
pub struct Sealed<T> {
    store: StoreClient,
    key: &'static str,
    sealing_key: String,
    is_serializable: bool,
    /// Of the head; 0 if there is none.
    mod_revision: i64,
    value: Option<T>,
}

impl<T: Serialize + DeserializeOwned> Sealed<T> {
    pub fn new(machine: &Machine, keys: &Keys, key: &'static str) -> Result<Self> {
        let store = StoreClient::local(machine)?;
        let sealing_key = keys.sealing_key.clone();
        Ok(Self { store, key, sealing_key, is_serializable: false, mod_revision: 0, value: None })
    }

    /// Reads what this master's member has applied. That needs no quorum, and may be stale.
    pub fn serializable(self) -> Self {
        Self { is_serializable: true, ..self }
    }

    pub fn value(&self) -> Option<&T> {
        self.value.as_ref()
    }

    /// Returns whether the document has changed. If not, only its head is read.
    pub async fn refresh(&mut self) -> Result<bool> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let Some(found) = self.get(self.key).await? else {
                self.mod_revision = 0;
                return Ok(self.value.take().is_some());
            };
            if found.mod_revision == self.mod_revision {
                return Ok(false);
            }

            let head = serde_json::from_slice(&found.value).with_context(|| format!("{} is corrupt", self.key))?;
            if let Some(value) = self.read_parts(head).await? {
                self.value = Some(value);
                self.mod_revision = found.mod_revision;
                return Ok(true);
            }
        }
        Err(anyhow!("{} lacks a part", self.key))
    }

    async fn get(&self, key: &str) -> Result<Option<KeyValue>> {
        if self.is_serializable { self.store.get_serializable(key).await } else { self.store.get(key).await }
    }

    async fn read_parts(&self, head: Head) -> Result<Option<T>> {
        let mut sealed = Vec::new();
        for number in 0..head.parts {
            let Some(part) = self.get(&format!("{}/{number}", head.prefix)).await? else { return Ok(None) };
            sealed.extend_from_slice(&part.value);
        }
        unseal(&self.sealing_key, self.key, &sealed)
    }

    /// Replaces the document that was last read, and fails if another writer has done so first.
    pub async fn replace(&self, value: &T) -> Result<()> {
        let sealed = xebec_pki::seal(&self.sealing_key, &serde_json::to_vec(value)?)?;
        ensure!(sealed.len() <= DOCUMENT_BYTES_MAX, "{} would have more than {DOCUMENT_BYTES_MAX} bytes", self.key);

        let prefix = format!("{}{:016x}", self.successors_of(self.mod_revision), rand::random::<u64>());
        let own_end = format!("{prefix}0");
        for (number, part) in sealed.chunks(PART_BYTES).enumerate() {
            if let Err(error) = self.store.put(&format!("{prefix}/{number}"), part.to_vec()).await {
                // Or each retry would leave more in a store that may be full.
                return self.store.delete_range(prefix, own_end).await.and(Err(error));
            }
        }

        let head = serde_json::to_vec(&Head { prefix: prefix.clone(), parts: sealed.len().div_ceil(PART_BYTES) })?;
        let is_written = self.store.compare_and_put(self.key, self.mod_revision, head, 0).await?;
        ensure!(is_written, "another master has changed {} at the same time", self.key);

        // All other parts that were written for this head or an earlier one can no longer become the document.
        self.store.delete_range(self.successors_of(0), prefix).await?;
        self.store.delete_range(own_end, self.successors_of(self.mod_revision + 1)).await
    }

    /// The start of the keys of all parts that are to replace the head of this revision. They sort by it.
    fn successors_of(&self, mod_revision: i64) -> String {
        format!("{}{PARTS}{mod_revision:020}-", self.key)
    }
}

/// Whether a key of the store is a part of the document at `document`.
pub fn is_part(key: &str, document: &str) -> bool {
    key.strip_prefix(document).is_some_and(|rest| rest.starts_with(PARTS))
}

/// The document at `key` among the `values` that a store had at one revision.
pub fn from_values<T: DeserializeOwned>(
    values: &BTreeMap<String, Vec<u8>>,
    key: &str,
    keys: &Keys,
) -> Result<Option<T>> {
    let Some(head) = values.get(key) else { return Ok(None) };
    let head: Head = serde_json::from_slice(head).with_context(|| format!("{key} is corrupt"))?;

    let mut sealed = Vec::new();
    for number in 0..head.parts {
        let part = values.get(&format!("{}/{number}", head.prefix)).with_context(|| format!("{key} lacks a part"))?;
        sealed.extend_from_slice(part);
    }
    unseal(&keys.sealing_key, key, &sealed)
}

fn unseal<T: DeserializeOwned>(sealing_key: &str, key: &str, sealed: &[u8]) -> Result<T> {
    let plain = xebec_pki::unseal(sealing_key, sealed).with_context(|| format!("failed to read {key}"))?;
    // The parser's message may quote a secret.
    serde_json::from_slice(&plain).map_err(|_| anyhow!("{key} has a format that this version does not know"))
}
