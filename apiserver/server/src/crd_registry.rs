//! The served custom resources, from this server's cache of CRDs.

use crate::cache::Snapshot;
use crate::registry::ServedResource;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use xebec_api::meta;
use xebec_apiserver_core::custom::{Definition, Kind, is_true};

/// One parsed CRD.
#[derive(Clone)]
struct ParsedCrd {
    /// Revision of its last change.
    revision: i64,
    /// Hash of the fields that affect serving.
    content: u64,
    is_terminating: bool,
    versions: Vec<Arc<ServedResource>>,
    /// Field managers may have written in these.
    unserved: Vec<Arc<ServedResource>>,
    stored: Option<Arc<ServedResource>>,
    /// Closes the watches that began under this version of the CRD (apiextensions-apiserver `customresource_handler.go`,
    /// `removeStorage_locked`). A deletion does not: those watches end with their cache, after the objects' last events.
    watches: CancellationToken,
}

impl ParsedCrd {
    /// Parses a CRD unless it is served as `known` is, and closes the watches that cannot go on.
    fn read(definition: Value, revision: i64, known: Option<&Self>) -> Self {
        let content = content(&definition);
        let is_terminating = meta::deletion_timestamp(&definition).is_some();
        let watches = match known {
            Some(known) if known.content != content => {
                known.watches.cancel();
                CancellationToken::new()
            }
            Some(known) if known.is_terminating == is_terminating => return Self { revision, ..known.clone() },
            Some(known) => known.watches.clone(),
            None => CancellationToken::new(),
        };

        let read = Definition::parse(&definition);
        let resource = |kind: &Arc<Kind>| Arc::new(ServedResource::defined(kind, watches.clone()));
        Self {
            revision,
            content,
            is_terminating,
            versions: read.kinds.iter().map(resource).collect(),
            unserved: unserved_versions(definition).iter().map(resource).collect(),
            stored: read.stored.as_ref().map(resource),
            watches,
        }
    }
}

fn unserved_versions(mut definition: Value) -> Vec<Arc<Kind>> {
    let Some(versions) = meta::get_mut(&mut definition, &["spec", "versions"]).and_then(Value::as_array_mut) else {
        return Vec::new();
    };
    if versions.iter().all(|version| version["served"] == true) {
        return Vec::new();
    }

    // Parsing yields the versions that are marked as served.
    for version in versions {
        version["served"] = (version["served"] != true).into();
    }
    Definition::parse(&definition).kinds
}

/// Hashes the fields that affect serving. Most changes of a CRD's status leave the hash as it is.
fn content(definition: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    definition["spec"].to_string().hash(&mut hasher);
    definition["status"]["acceptedNames"].to_string().hash(&mut hasher);
    (is_true(definition, "Established"), meta::uid(definition)).hash(&mut hasher);
    hasher.finish()
}

/// All CRDs at one time.
#[derive(Default)]
pub struct CrdRegistry {
    /// The change number of the cache snapshot that it was built from.
    number: Option<u64>,
    definitions: BTreeMap<Arc<str>, ParsedCrd>,
    by_url: HashMap<String, Arc<ServedResource>>,
}

impl CrdRegistry {
    /// The change number of the cache snapshot that it was built from; `None` before the first.
    pub fn number(&self) -> Option<u64> {
        self.number
    }

    /// The registry for a newer snapshot. Unchanged CRDs are not parsed again.
    pub fn next(&self, snapshot: &Snapshot, number: u64) -> Self {
        let mut next = Self { number: Some(number), ..Self::default() };
        for (name, entry) in snapshot {
            let known = match self.definitions.get(name) {
                Some(known) if known.revision == entry.revision => known.clone(),
                known => ParsedCrd::read(entry.value(), entry.revision, known),
            };

            for served in &known.versions {
                let api = &served.api;
                next.by_url.insert(url(&api.group, &api.version, &api.plural), Arc::clone(served));
            }
            next.definitions.insert(Arc::clone(name), known);
        }
        next
    }

    /// The resource of a URL.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<ServedResource>> {
        self.by_url.get(&url(group, version, plural))
    }

    /// The resource of a CRD, in the version in which it is stored.
    pub fn stored(&self, definition: &str) -> Option<&Arc<ServedResource>> {
        self.definitions.get(definition)?.stored.as_ref()
    }

    /// A version of a CRD, served or not.
    pub fn version(&self, definition: &str, version: &str) -> Option<&Arc<ServedResource>> {
        let parsed = self.definitions.get(definition)?;
        parsed.versions.iter().chain(&parsed.unserved).find(|one| one.api.version == version)
    }

    /// Every resource in every version, by CRD.
    pub fn all(&self) -> impl Iterator<Item = &Arc<ServedResource>> {
        self.definitions.values().flat_map(|known| &known.versions)
    }
}

fn url(group: &str, version: &str, plural: &str) -> String {
    format!("{group}/{version}/{plural}")
}
