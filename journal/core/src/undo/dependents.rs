//! Finds what the deletion of a created object would take along, and is not an undo's to delete.
//!
//! | the object, or something that was created under it | its deletion |
//! |---|---|
//! | has adopted an older object, as a StatefulSet that is created again adopts its claims | orphans the dependents |
//! | has done so further down, or has a dependent that a person has written since | is a conflict |
//! | is a claim to an older volume that is not retained | is refused |

use super::kinds::is_retained;
use super::selector::is_volume;
use crate::{Entry, ObjectRef, undo_of};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};
use xebec_api::meta;

/// An object that has appeared since the selection began, and goes with a selected creation.
#[derive(Clone)]
struct Created {
    /// The key and the UID of the object that an undo would delete: this one, or its topmost created owner.
    root_key: String,
    root_uid: String,
    /// When that appeared. A restored object's `creationTimestamp` is earlier.
    second: i64,
    is_restored: bool,
}

/// An older volume that would be deleted with a created claim.
struct Binding {
    root_key: String,
    namespace: String,
}

#[derive(Default)]
pub(super) struct Dependents {
    /// By UID.
    created: HashMap<String, Created>,
    /// The UIDs of the roots with an older dependent.
    adopters: HashSet<String>,
    /// By the root's key, the last change that makes its deletion a conflict.
    conflicts: HashMap<String, Entry>,
    /// By the volume's name.
    bindings: BTreeMap<String, Binding>,
}

fn created_second(object: &Value) -> Option<i64> {
    meta::creation_timestamp(object)?.parse::<Timestamp>().ok().map(Timestamp::as_second)
}

impl Dependents {
    pub(super) fn note_creation(&mut self, entry: &Entry, object: &Value) {
        let root_uid = meta::uid(object).to_owned();
        let is_restored = undo_of(entry).is_some();
        let second = match created_second(object) {
            Some(created) if !is_restored => created,
            _ => entry.time.as_second(),
        };
        self.created.insert(root_uid.clone(), Created { root_key: entry.key.clone(), root_uid, second, is_restored });
    }

    /// Whether any object can be a dependent of a created one.
    pub(super) fn are_possible(&self) -> bool {
        !self.created.is_empty()
    }

    /// Takes any change that leaves an object. `is_foreign` is whether a person made it outside the selection.
    pub(super) fn note(
        &mut self,
        entry: &Entry,
        object: &ObjectRef,
        before: Option<&Value>,
        after: &Value,
        is_foreign: bool,
    ) {
        if is_volume(object) {
            self.note_volume(after);
        }

        let earlier = before.map(meta::owner_references).unwrap_or_default();
        for owner in meta::owner_references(after) {
            let Some(created) = self.created.get(owner.uid).cloned() else { continue };
            let is_new_owner = earlier.iter().all(|known| known.uid != owner.uid);
            let is_adopted = before.is_some() && is_new_owner && self.is_older(after, &created);

            if is_adopted {
                self.adopters.insert(created.root_uid.clone());
            }
            // Orphaning at the root would leave all that lies between.
            if (is_adopted && owner.uid != created.root_uid) || (is_foreign && !is_adopted) {
                self.conflicts.insert(created.root_key.clone(), entry.clone());
            }
            if before.is_none() {
                self.created.insert(meta::uid(after).to_owned(), created);
            }
        }
    }

    /// To take an undo back deletes a restored claim's volume again, as the mistake did.
    fn note_volume(&mut self, volume: &Value) {
        let claim = |field: &str| meta::str_at(volume, &["spec", "claimRef", field]);
        let created = self.created.get(claim("uid"));
        let at_risk = created.filter(|it| !it.is_restored && self.is_older(volume, it) && !is_retained(volume));

        let name = meta::name(volume).to_owned();
        match at_risk {
            Some(created) => {
                let binding = Binding { root_key: created.root_key.clone(), namespace: claim("namespace").to_owned() };
                self.bindings.insert(name, binding);
            }
            None => {
                self.bindings.remove(&name);
            }
        }
    }

    fn is_older(&self, object: &Value, owner: &Created) -> bool {
        !self.created.contains_key(meta::uid(object)) && created_second(object).is_some_and(|it| it < owner.second)
    }

    pub(super) fn has_adopted(&self, uid: &str) -> bool {
        self.adopters.contains(uid)
    }

    pub(super) fn conflict(&self, key: &str) -> Option<&Entry> {
        self.conflicts.get(key)
    }

    /// An older volume that would be deleted with this object.
    pub(super) fn older_volume(&self, key: &str, object: &ObjectRef) -> Option<&str> {
        let goes_along = |binding: &Binding| {
            binding.root_key == key || (object.is("", "namespaces") && binding.namespace == object.name)
        };
        self.bindings.iter().find(|(_, binding)| goes_along(binding)).map(|(volume, _)| volume.as_str())
    }
}
