//! Finds the new objects that have adopted older ones, as a StatefulSet that was deleted with `--cascade=orphan` and created again
//! adopts its claims. An undo deletes such an object without its dependents, which are not its to take back.

use serde_json::Value;
use std::collections::{HashMap, HashSet};
use xebec_api::meta;

#[derive(Default)]
pub(super) struct Adoptions {
    /// The `creationTimestamp` of each object that an undo may delete, by its UID. Such texts sort as their times do.
    created: HashMap<String, String>,
    adopters: HashSet<String>,
}

impl Adoptions {
    pub(super) fn note_creation(&mut self, object: &Value) {
        let time = meta::creation_timestamp(object).unwrap_or_default();
        self.created.insert(meta::uid(object).to_owned(), time.to_owned());
    }

    /// Whether an update can be an adoption by a created object.
    pub(super) fn are_possible(&self) -> bool {
        !self.created.is_empty()
    }

    /// Takes any object as a change has left it.
    pub(super) fn note_dependent(&mut self, object: &Value) {
        let Some(time) = meta::creation_timestamp(object) else { return };
        for owner in meta::owner_references(object) {
            if self.created.get(owner.uid).is_some_and(|owners| time < owners.as_str()) {
                self.adopters.insert(owner.uid.to_owned());
            }
        }
    }

    pub(super) fn has_adopted(&self, uid: &str) -> bool {
        self.adopters.contains(uid)
    }
}
