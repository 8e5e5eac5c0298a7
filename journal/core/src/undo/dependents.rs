//! Finds the dependents of created objects that are not an undo's to delete.
//!
//! A new owner may adopt older objects, as a StatefulSet that was deleted with `--cascade=orphan` and created again adopts its
//! claims. It is then deleted without its dependents. What a person has given to it since is a conflict.

use crate::Entry;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use xebec_api::meta;

struct Created {
    key: String,
    /// Its `creationTimestamp`. Such texts sort as their times do.
    time: String,
}

#[derive(Default)]
pub(super) struct Dependents {
    /// The objects that an undo may delete, by UID.
    created: HashMap<String, Created>,
    /// The UIDs of those with an older dependent.
    adopters: HashSet<String>,
    /// By the owner's key, a person's last change of a dependent that is not selected.
    foreign: HashMap<String, Entry>,
}

impl Dependents {
    pub(super) fn note_creation(&mut self, key: &str, object: &Value) {
        let time = meta::creation_timestamp(object).unwrap_or_default().to_owned();
        self.created.insert(meta::uid(object).to_owned(), Created { key: key.to_owned(), time });
    }

    /// Whether any object can be a dependent of a created one.
    pub(super) fn are_possible(&self) -> bool {
        !self.created.is_empty()
    }

    /// Takes any object as a change has left it. `foreign` is that change, if a person made it outside the selection.
    pub(super) fn note(&mut self, object: &Value, foreign: Option<&Entry>) {
        for owner in meta::owner_references(object) {
            let Some(created) = self.created.get(owner.uid) else { continue };
            if meta::creation_timestamp(object).is_some_and(|time| time < created.time.as_str()) {
                self.adopters.insert(owner.uid.to_owned());
            } else if let Some(entry) = foreign {
                self.foreign.insert(created.key.clone(), entry.clone());
            }
        }
    }

    pub(super) fn has_adopted(&self, uid: &str) -> bool {
        self.adopters.contains(uid)
    }

    pub(super) fn foreign_change(&self, key: &str) -> Option<&Entry> {
        self.foreign.get(key)
    }
}
