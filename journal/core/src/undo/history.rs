//! One object's changes, from the first that an undo takes back.

use crate::documents::Unreadable;
use crate::{Entry, ObjectRef, Scope, differences, get, is_control_plane, undo_of};
use jiff::Timestamp;
use serde_json::Value;
use xebec_api::meta;

/// What a change means for an undo. One of nothing but the status has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The object was created, or its deletion was cancelled.
    Appeared,
    /// Something that a person sets was changed.
    Edited,
    /// A volume lost its claim.
    Released,
    /// The object's deletion began. It may have ended in the same write.
    Disappeared,
    /// A deletion that had waited for finalizers ended.
    Removed,
}

/// How a change relates to the selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is selected.
    Selected,
    /// It is a deletion or a release that follows from a selected change.
    Consequence,
    /// It is to stay.
    Other,
}

/// A change with its decoded values. They may be a Secret's, so it has no `Debug`.
pub struct Change {
    /// Revision, time and author.
    pub entry: Entry,
    /// What it did.
    pub effect: Effect,
    /// Whether it is undone.
    pub role: Role,
    /// The object before it; `null` if there was none, or it is unreadable.
    pub before: Value,
    /// The object after it, likewise.
    pub after: Value,
    /// Why its values are unknown.
    pub unreadable: Option<Unreadable>,
}

impl Change {
    pub(super) fn uid(&self) -> &str {
        meta::uid(if self.after.is_null() { &self.before } else { &self.after })
    }

    pub(super) fn is_undone(&self) -> bool {
        self.role != Role::Other
    }

    pub(super) fn is_by_control_plane(&self) -> bool {
        self.entry.author.as_deref().is_some_and(is_control_plane)
    }

    pub(super) fn is_by_undo(&self) -> bool {
        undo_of(&self.entry).is_some()
    }

    fn user(&self) -> Option<&str> {
        self.entry.author.as_ref().map(|author| author.user.as_str())
    }

    /// Whether it does again what `undo` has taken back.
    fn reverses(&self, undo: &Self) -> bool {
        match (undo.effect, self.effect) {
            (Effect::Appeared, Effect::Disappeared) | (Effect::Disappeared, Effect::Appeared) => true,
            (Effect::Edited, Effect::Edited) => {
                differences(&undo.before, &undo.after, Scope::default()).iter().any(|difference| {
                    let wrong = get(&undo.before, &difference.path);
                    get(&self.after, &difference.path) == wrong && get(&self.before, &difference.path) != wrong
                })
            }
            _ => false,
        }
    }
}

/// The changes of one key.
pub struct History {
    /// The full key.
    pub key: String,
    /// Its object.
    pub object: ObjectRef,
    /// Whether a CRD defines it.
    pub is_custom: bool,
    /// Oldest first.
    pub changes: Vec<Change>,
    /// For an object whose creation is selected: a change that is not, of what its deletion would take along. That is a creation or
    /// an edit inside a Namespace or a CRD, or a change of a dependent.
    pub later_content: Option<Entry>,
    /// A volume that is older than the object now under the key, and would be deleted with it.
    pub older_volume: Option<String>,
    /// When the deletion of its namespace began, if that is undone.
    pub namespace_deletion: Option<Timestamp>,
}

impl History {
    /// The newest change with this effect for which `is_wanted` holds.
    pub(super) fn last(&self, effect: Effect, is_wanted: impl Fn(&Change) -> bool) -> Option<&Change> {
        self.changes.iter().rfind(|change| change.effect == effect && is_wanted(change))
    }

    /// The change with which the author of a selected one has reversed the object's last undo.
    pub(super) fn repetition(&self) -> Option<&Change> {
        let position = self.changes.iter().rposition(Change::is_by_undo)?;
        let (earlier, rest) = self.changes.split_at(position);
        let (undo, later) = rest.split_first()?;

        let has_erred = |user: &str| earlier.iter().any(|it| it.role == Role::Selected && it.user() == Some(user));
        later.iter().rfind(|change| change.user().is_some_and(has_erred) && change.reverses(undo))
    }

    /// The revision of the first change to take back, if an undo made it.
    pub(super) fn reversed_undo(&self) -> Option<i64> {
        let first = self.changes.iter().find(|change| change.is_undone())?;
        first.is_by_undo().then_some(first.entry.revision)
    }

    /// The highest generation that the key has had. Controllers ignore an object whose generation they have observed.
    pub(super) fn generation_max(&self) -> i64 {
        let versions = self.changes.iter().flat_map(|change| [&change.before, &change.after]);
        versions.map(meta::generation).max().unwrap_or(0)
    }
}
