//! What a change's values say about its [cause](crate::Causes). It is small, so that the values need not be kept.

use crate::difference::{differ_in_content, differ_in_metadata};
use crate::{Action, Entry};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// Owners of one object that are followed.
const OWNERS_MAX: usize = 8;
/// A longer UID or name is no object's, in bytes.
const NAME_BYTES_MAX: usize = 253;

/// An owner, or a volume's claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub uid: String,
    /// Empty but for a claim: any other owner is in its dependent's namespace, or in none.
    pub namespace: String,
    pub name: String,
}

impl Owner {
    fn of(reference: &Value) -> Option<Self> {
        let owner = Self {
            uid: text(&reference["uid"]),
            namespace: text(&reference["namespace"]),
            name: text(&reference["name"]),
        };
        (!owner.uid.is_empty()).then_some(owner)
    }
}

/// The facts of one change. The default is that of one whose values are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The object's UID; empty if unknown.
    pub uid: String,
    /// Its kind, likewise.
    pub kind: String,
    /// Whether its deletion had begun before.
    pub was_deleting: bool,
    /// Whether it waits for its deletion afterwards.
    pub is_deleting: bool,
    /// Whether it is an update of nothing that a person sets: of the status, `managedFields` or the encryption.
    pub is_incidental: bool,
    /// When its deletion began, if that was before.
    pub deleting_since: Option<Timestamp>,
    /// Whether it is an update that leaves the spec or the data as they are, and neither begins nor cancels a deletion.
    pub(crate) keeps_content: bool,
    pub(crate) owners: Vec<Owner>,
    /// `spec.claimRef`.
    pub(crate) claim: Option<Owner>,
}

impl Facts {
    /// From the object before and after the change, as far as it existed and can be read.
    pub fn of(before: Option<&Value>, after: Option<&Value>) -> Self {
        let Some(latest) = after.or(before) else { return Self::default() };
        let has_mark = |object: &Value| !object["metadata"]["deletionTimestamp"].is_null();
        let was_deleting = before.is_some_and(has_mark);
        let is_deleting = after.is_some_and(has_mark);

        // Those of before too: the garbage collector removes the reference to an owner that orphans its dependents.
        let mut owners: Vec<Owner> = Vec::new();
        let lists = after.into_iter().chain(before).filter_map(|it| it["metadata"]["ownerReferences"].as_array());
        for owner in lists.flatten().filter_map(Owner::of) {
            if owners.len() < OWNERS_MAX && !owners.contains(&owner) {
                owners.push(owner);
            }
        }

        let update = before.zip(after).filter(|_| was_deleting == is_deleting);
        let keeps_content = update.is_some_and(|(old, new)| !differ_in_content(old, new));

        Self {
            uid: text(&latest["metadata"]["uid"]),
            kind: text(&latest["kind"]),
            was_deleting,
            is_deleting,
            is_incidental: keeps_content && update.is_some_and(|(old, new)| !differ_in_metadata(old, new)),
            deleting_since: before.and_then(deletion_start),
            keeps_content,
            owners,
            claim: Owner::of(&latest["spec"]["claimRef"]),
        }
    }

    /// What the author did: the update that begins a deletion is a deletion.
    pub fn action(&self, entry: &Entry) -> Action {
        let begins_deletion =
            if self.uid.is_empty() { may_delete(entry) } else { self.is_deleting && !self.was_deleting };
        if entry.action == Action::Update && begins_deletion { Action::Delete } else { entry.action }
    }
}

/// Whether the index says that a change removes its object, or that its request was to delete it.
pub fn may_delete(entry: &Entry) -> bool {
    entry.action == Action::Delete
        || entry
            .author
            .as_ref()
            .is_some_and(|author| author.verb.starts_with("delete") || author.subresource == "eviction")
}

fn text(value: &Value) -> String {
    value.as_str().filter(|text| text.len() <= NAME_BYTES_MAX).unwrap_or_default().to_owned()
}

/// A pod's `deletionTimestamp` is the end of its grace period.
fn deletion_start(object: &Value) -> Option<Timestamp> {
    let metadata = &object["metadata"];
    let end: Timestamp = metadata["deletionTimestamp"].as_str()?.parse().ok()?;
    let grace_seconds = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0);
    end.checked_sub(SignedDuration::from_secs(grace_seconds.max(0))).ok()
}
