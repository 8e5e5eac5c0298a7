//! Finds the changes that an undo takes back.
//!
//! A change is *selected* if the selection names it, and a person or a deployment tool made it of their own accord. With a
//! condition on the change or the user, anybody's counts. A deletion is a *consequence* if a selected change caused it, if its owner's
//! or its claim's deletion is undone, or if the selection names it and a client's deletion caused it.
//!
//! Decoding is most of an undo's work, so two filters look at the index first.

use super::dependents::Dependents;
use super::kinds::{CRD_GROUP, is_derived};
use super::{Change, Effect, History, Role, is_container};
use crate::documents::Ignored;
use crate::{Action, Causes, Entry, Facts, ObjectRef, Root, Selection};
use crate::{is_control_plane, is_person, may_delete, undo_of};
use jiff::Timestamp;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap, HashSet};
use xebec_api::meta;
use xebec_api::typed::volume::CLAIM_GONE_SINCE;

/// Whether a change can matter to an undo of `selection`, whatever came before it.
pub fn may_concern(selection: &Selection, entry: &Entry, object: &ObjectRef) -> bool {
    // An IPAddress is written with its Service, and a Lease's renewals are not recorded.
    let is_bookkeeping = object.is("networking.k8s.io", "ipaddresses") || object.is("coordination.k8s.io", "leases");
    // Only a custom resource can be pruned, and its group has a dot.
    let is_mere_status = is_status(entry) && !is_volume(object) && !object.group.contains('.');
    let is_pods_start = object.is("", "pods") && is_automatic(entry) && !may_delete(entry);
    if entry.action == Action::Purge || is_bookkeeping || is_pods_start || is_mere_status {
        return false;
    }

    let is_near = |namespace: &String| object.scope().is_empty() || object.scope() == namespace;
    selection.change == Some(entry.revision) || selection.namespace.as_ref().is_none_or(is_near)
}

/// What is known from the changes so far.
pub struct Selector {
    selection: Selection,
    /// What the keys of the selection's kind begin with.
    prefix: String,
    /// No later change is selected.
    horizon: i64,
    causes: Causes,
    /// The undo to which the selection's change belongs. All its later transactions are selected too.
    undo: Option<String>,
    selected: BTreeSet<i64>,
    /// The keys that have a change to undo, and their namespaces.
    keys: HashSet<String>,
    namespaces: HashSet<String>,
    /// The UIDs whose deletion is undone, until they return.
    deleted: HashSet<String>,
    /// The names of the Namespaces and CRDs whose creation is selected. Only a CRD's has a dot.
    containers: HashMap<String, Option<Entry>>,
    dependents: Dependents,
    /// When each undone deletion of a Namespace began.
    namespace_deletions: HashMap<String, Timestamp>,
    /// The names of the CRDs that were edited. A write of the status may then have pruned an object's other fields.
    edited_definitions: HashSet<String>,
    /// The users of the selected changes.
    users: HashSet<String>,
    /// By user, the changes of cluster-scoped objects that only the selection's namespace leaves out.
    cluster_scoped: HashMap<String, usize>,
    ignored: Ignored,
}

impl Selector {
    /// `prefix` is what the keys of the selection's kind begin with, or empty. No change after `horizon` is selected.
    pub fn new(selection: Selection, prefix: String, horizon: i64) -> Self {
        Self {
            selection,
            prefix,
            horizon,
            causes: Causes::default(),
            undo: None,
            selected: BTreeSet::new(),
            keys: HashSet::new(),
            namespaces: HashSet::new(),
            deleted: HashSet::new(),
            containers: HashMap::new(),
            dependents: Dependents::default(),
            namespace_deletions: HashMap::new(),
            edited_definitions: HashSet::new(),
            users: HashSet::new(),
            cluster_scoped: HashMap::new(),
            ignored: Ignored::default(),
        }
    }

    /// Takes the next change that [`may_concern`] the undo. Returns whether [`Self::observe`] must get its values.
    pub fn wants(&mut self, entry: &Entry, object: &ObjectRef) -> bool {
        if self.selection.change == Some(entry.revision) {
            self.undo = undo_of(entry).map(str::to_owned);
        }

        if is_status(entry) && !is_volume(object) {
            let is_picked = self.selection.change == Some(entry.revision);
            return is_picked || self.edited_definitions.contains(&object.qualified_resource());
        }

        let is_named = self.names(entry, object);
        let is_pod = object.is("", "pods");
        let is_automatic = is_automatic(entry);
        if is_named && is_automatic && !self.is_explicit() {
            self.ignored.control_plane += 1;
        }
        // An undo's own deletions are updates too, while they wait for finalizers.
        let is_edit = entry.action == Action::Update && !may_delete(entry) && undo_of(entry).is_none();
        // Other schedulers and network plugins edit every pod.
        let is_content = entry.action == Action::Create || (is_edit && (!is_pod || is_person(entry.author.as_deref())));
        if is_content && !is_named && !is_automatic {
            self.note_content(entry, object);
        }

        if !is_automatic {
            self.note_cluster_scoped(entry, object);
        }

        self.may_undo(entry, object) || self.dependents.are_possible()
    }

    /// Whether a change may be undone, or bears on one that is.
    fn may_undo(&self, entry: &Entry, object: &ObjectRef) -> bool {
        if self.keys.contains(&entry.key) || (self.names(entry, object) && (!is_automatic(entry) || self.is_explicit()))
        {
            return true;
        }
        if object.is("", "pods") {
            return may_delete(entry) && self.namespaces.contains(&object.namespace);
        }
        may_delete(entry) || undo_of(entry).is_some() || is_container(object) || is_volume(object)
    }

    /// Takes the values of a change that it [wants](Self::wants): both `None` if they are unreadable. Returns `None` for a
    /// change that belongs into no [history](super::History).
    pub fn observe(
        &mut self,
        entry: &Entry,
        object: &ObjectRef,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Option<(Effect, Role)> {
        if let Some(after) = after {
            let is_by_person = is_person(entry.author.as_deref()) && undo_of(entry).is_none() && !may_delete(entry);
            let is_foreign = is_by_person && !self.names(entry, object);
            self.dependents.note(entry, object, before, after, is_foreign);
        }
        if !self.may_undo(entry, object) {
            return None;
        }

        let facts = Facts::of(before, after);
        let root = self.causes.trace(entry, object, &facts);
        let is_release =
            is_volume(object) && before.zip(after).is_some_and(|(old, new)| !is_released(old) && is_released(new));
        let effect = if is_release { Effect::Released } else { effect_of(entry, &facts)? };
        let role = self.role(entry, object, &facts, effect, root.as_deref());

        match effect {
            Effect::Disappeared if role != Role::Other && !facts.uid.is_empty() => {
                self.deleted.insert(facts.uid);
                if object.is("", "namespaces") {
                    self.namespace_deletions.insert(object.name.clone(), entry.time);
                }

                // Most of what a large deletion takes along needs no history.
                let is_made_again = |old: &Value| {
                    is_derived(object, old) && (!object.is("", "pods") || meta::controller_of(old).is_some())
                };
                if role == Role::Consequence && !self.keys.contains(&entry.key) && before.is_some_and(is_made_again) {
                    self.ignored.derived += 1;
                    return None;
                }
            }
            // It only follows the claim that the undo has brought back.
            Effect::Edited if is_volume(object) && undo_of(entry).is_some() && before.is_some_and(has_lost_claim) => {
                return None;
            }
            Effect::Edited if object.is(CRD_GROUP, "customresourcedefinitions") => {
                self.edited_definitions.insert(object.name.clone());
            }
            Effect::Appeared => {
                self.deleted.remove(&facts.uid);
                if role == Role::Selected && is_container(object) {
                    self.containers.entry(object.name.clone()).or_default();
                }
            }
            Effect::Removed if root.is_none() && self.names(entry, object) => self.ignored.earlier_deletions += 1,
            _ => {}
        }

        if role == Role::Selected {
            self.selected.insert(entry.revision);
            self.users.extend(entry.author.as_ref().map(|author| author.user.clone()));
        }
        if role != Role::Other {
            self.keys.insert(entry.key.clone());
            self.namespaces.insert(object.scope().to_owned());
        }

        let is_kept = self.keys.contains(&entry.key);
        if let Some(created) = after
            && is_kept
            && effect == Effect::Appeared
        {
            self.dependents.note_creation(entry, created);
        }
        is_kept.then_some((effect, role))
    }

    /// The revisions of the selected changes.
    pub fn selected(&self) -> &BTreeSet<i64> {
        &self.selected
    }

    /// What the selection names, and is not undone.
    pub fn ignored(&self) -> Ignored {
        let cluster_scoped = self.users.iter().filter_map(|user| self.cluster_scoped.get(user)).sum();
        Ignored { cluster_scoped, ..self.ignored }
    }

    /// Whether the created object with this UID has dependents that are older than it.
    pub fn has_adopted(&self, uid: &str) -> bool {
        self.dependents.has_adopted(uid)
    }

    /// The history of a key, from the changes that [`Self::observe`] has kept.
    pub fn history(&self, key: String, object: ObjectRef, is_custom: bool, changes: Vec<Change>) -> History {
        let inside =
            if is_container(&object) { self.containers.get(&object.name).and_then(Option::as_ref) } else { None };
        let later_content = inside.into_iter().chain(self.dependents.conflict(&key)).max_by_key(|entry| entry.revision);

        History {
            later_content: later_content.cloned(),
            older_volume: self.dependents.older_volume(&key, &object).map(str::to_owned),
            namespace_deletion: self.namespace_deletions.get(&object.namespace).copied(),
            key,
            object,
            is_custom,
            changes,
        }
    }

    fn role(&self, entry: &Entry, object: &ObjectRef, facts: &Facts, effect: Effect, root: Option<&Root>) -> Role {
        let claim = facts.claim.as_ref().filter(|_| is_volume(object));
        let follows_claim = claim.is_some_and(|claim| self.deleted.contains(&claim.uid));
        match effect {
            Effect::Released if follows_claim => return Role::Consequence,
            Effect::Released | Effect::Removed => return Role::Other,
            Effect::Appeared | Effect::Edited | Effect::Disappeared => {}
        }

        let is_named = self.names(entry, object);
        let has_client_cause = root.is_some_and(|root| !is_automatic(&root.entry));
        if is_named && (self.is_explicit() || !(is_automatic(entry) || has_client_cause)) {
            return Role::Selected;
        }
        if effect != Effect::Disappeared {
            return Role::Other;
        }

        let has_lost_owner = follows_claim || facts.owners.iter().any(|owner| self.deleted.contains(&owner.uid));
        let follows_root = root.is_some_and(|root| {
            // After an edit, the control loops delete only old revisions, which they would delete again, and claims.
            let is_worth_it =
                root.action == Action::Delete || !is_automatic(entry) || object.is("", "persistentvolumeclaims");
            is_worth_it && (self.selected.contains(&root.entry.revision) || (is_named && has_client_cause))
        });
        if follows_root || (has_lost_owner && !is_person(entry.author.as_deref())) {
            return Role::Consequence;
        }
        Role::Other
    }

    fn names(&self, entry: &Entry, object: &ObjectRef) -> bool {
        let is_of_undo = self.undo.is_some() && undo_of(entry) == self.undo.as_deref();
        entry.revision <= self.horizon
            && self.selection.change.is_none_or(|change| change == entry.revision || is_of_undo)
            && entry.key.starts_with(&self.prefix)
            && self.selection.matches(entry, object)
    }

    fn is_explicit(&self) -> bool {
        self.selection.change.is_some() || self.selection.user.is_some()
    }

    /// A Helm release or a manifest may have ClusterRoles, CRDs and webhooks beside its namespace's objects.
    fn note_cluster_scoped(&mut self, entry: &Entry, object: &ObjectRef) {
        let Selection { namespace, kind, name, change, .. } = &self.selection;
        let is_whole_namespace = namespace.is_some() && kind.is_none() && name.is_none() && change.is_none();
        let is_in_time = entry.revision <= self.horizon && self.selection.bounds().contains(entry);

        if is_whole_namespace
            && is_in_time
            && object.scope().is_empty()
            && undo_of(entry).is_none()
            && let Some(author) = &entry.author
        {
            *self.cluster_scoped.entry(author.user.clone()).or_default() += 1;
        }
    }

    fn note_content(&mut self, entry: &Entry, object: &ObjectRef) {
        let definition = if object.group.is_empty() { String::new() } else { object.qualified_resource() };
        for container in [&object.namespace, &definition] {
            if let Some(content) = self.containers.get_mut(container) {
                *content = Some(entry.clone());
            }
        }
    }
}

/// An unreadable change is judged by the index.
fn effect_of(entry: &Entry, facts: &Facts) -> Option<Effect> {
    Some(match (facts.action(entry), facts.was_deleting) {
        (Action::Create, _) => Effect::Appeared,
        (Action::Delete, false) => Effect::Disappeared,
        (Action::Delete, true) => Effect::Removed,
        (Action::Update, true) if !facts.is_deleting => Effect::Appeared,
        (Action::Update, false) if !facts.is_incidental => Effect::Edited,
        (Action::Update | Action::Purge, _) => return None,
    })
}

fn is_status(entry: &Entry) -> bool {
    entry.author.as_ref().is_some_and(|author| author.subresource == "status")
}

fn is_automatic(entry: &Entry) -> bool {
    entry.author.as_deref().is_some_and(is_control_plane)
}

pub(super) fn is_volume(object: &ObjectRef) -> bool {
    object.is("", "persistentvolumes")
}

fn has_lost_claim(volume: &Value) -> bool {
    is_released(volume) || meta::annotation(volume, CLAIM_GONE_SINCE).is_some()
}

pub(super) fn is_released(volume: &Value) -> bool {
    matches!(meta::str_at(volume, &["status", "phase"]), "Released" | "Failed")
}
