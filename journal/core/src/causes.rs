//! Derives which change caused which. Nothing of it is recorded: the changes are observed in the order of their revisions.
//!
//! 1. What follows the beginning of an object's deletion, as the removal of finalizers, belongs to that deletion.
//! 2. The deletion of a Namespace or a CRD causes the deletions inside it, by whomever, until it is removed or cancelled.
//! 3. A `system:` user's change of an object that has an owner belongs to the cause of that owner's last change. A volume's
//!    owner is its claim, and that of Endpoints their Service. An owner's deletion explains deletions at any time; all else
//!    must follow within [`EDIT_WINDOW`], so that a pod which is replaced days later is not blamed on an old edit.
//!
//! A change that has no cause is a root. So is each change of an undo.

use crate::authors::is_person;
use crate::{Action, Entry, Facts, ObjectRef};
use jiff::SignedDuration;
use std::collections::HashMap;
use std::sync::Arc;

/// How long controllers are taken to react to an edit. It is a Deployment's default `progressDeadlineSeconds`.
pub const EDIT_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// At least this many objects' last changes are remembered, and at most twice as many.
const REMEMBERED: usize = 1 << 16;

const CRD_GROUP: &str = "apiextensions.k8s.io";
const CRDS: &str = "customresourcedefinitions";

/// A change that has no cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// Its revision, time and author.
    pub entry: Entry,
    /// What it changed.
    pub object: ObjectRef,
    /// As [`Facts::action`].
    pub action: Action,
}

/// How a later change refers to an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    Uid(String),
    Namespace(String),
    Crd(String),
    Service { namespace: String, name: String },
    Undo(String),
}

impl Subject {
    /// For the objects to which others refer by name.
    fn name_of(object: &ObjectRef) -> Option<Self> {
        match (object.group.as_str(), object.resource.as_str()) {
            ("", "namespaces") => Some(Self::Namespace(object.name.clone())),
            ("", "services") => Some(Self::service(object)),
            (CRD_GROUP, CRDS) => Some(Self::Crd(object.name.clone())),
            _ => None,
        }
    }

    fn service(object: &ObjectRef) -> Self {
        Self::Service { namespace: object.namespace.clone(), name: object.name.clone() }
    }
}

/// An object's last change of more than its metadata and status.
#[derive(Clone)]
struct Last {
    root: Arc<Root>,
    is_deletion: bool,
}

/// What is known from the changes so far. Its memory is bounded: what nothing has referred to for long is forgotten.
#[derive(Default)]
pub struct Causes {
    recent: HashMap<Subject, Last>,
    older: HashMap<Subject, Last>,
    joins_undos: bool,
}

impl Causes {
    /// For showing changes: the first change of an undo is the root of its others.
    pub fn joining_undos() -> Self {
        Self { joins_undos: true, ..Self::default() }
    }

    /// Takes the next change, and returns the revision of its root cause; `None` if it is a root.
    pub fn observe(&mut self, entry: &Entry, object: &ObjectRef, facts: &Facts) -> Option<i64> {
        self.trace(entry, object, facts).map(|root| root.entry.revision)
    }

    /// As [`Self::observe`], with all that is known of the root cause.
    pub fn trace(&mut self, entry: &Entry, object: &ObjectRef, facts: &Facts) -> Option<Arc<Root>> {
        if entry.action == Action::Purge || is_allocation(object) {
            return None;
        }

        let undo = undo_of(entry).map(|id| Subject::Undo(id.to_owned()));
        let cause = match &undo {
            Some(undo) => self.recall(undo).map(|last| last.root),
            None => self.find(entry, object, facts),
        };

        // A deletion whose beginning is unknown is not blamed on whoever edits the object meanwhile.
        let continues_deletion = facts.was_deleting && facts.is_deleting;
        if facts.is_incidental || (continues_deletion && cause.is_none()) {
            return cause;
        }

        let action = facts.action(entry);
        let own = || Arc::new(Root { entry: entry.clone(), object: object.clone(), action });
        let last = Last {
            root: cause.clone().unwrap_or_else(own),
            is_deletion: action == Action::Delete || continues_deletion,
        };
        if let Some(undo) = undo.filter(|_| self.joins_undos) {
            self.remember(undo, last.clone());
        }
        // Controllers annotate what they work on, which must not take a rollout from whoever began it.
        if !facts.keeps_content {
            self.record(entry, object, facts, &last);
        }
        cause
    }

    fn record(&mut self, entry: &Entry, object: &ObjectRef, facts: &Facts, last: &Last) {
        let is_followed = last.is_deletion || has_controller(object);
        let mut note = |subject: Subject, is_kept: bool| {
            if is_kept {
                self.remember(subject, last.clone());
            } else {
                self.recent.remove(&subject);
                self.older.remove(&subject);
            }
        };

        if !facts.uid.is_empty() {
            note(Subject::Uid(facts.uid.clone()), is_followed);
        }
        if let Some(name) = Subject::name_of(object) {
            let is_emptied = is_container(object) && entry.action == Action::Delete;
            note(name, is_followed && !is_emptied);
        }
    }

    fn find(&mut self, entry: &Entry, object: &ObjectRef, facts: &Facts) -> Option<Arc<Root>> {
        if facts.was_deleting {
            return self.deletion(&Subject::Uid(facts.uid.clone()));
        }

        let is_deletion = facts.action(entry) == Action::Delete;
        if is_deletion {
            let containers = [Subject::Namespace(object.namespace.clone()), Subject::Crd(object.qualified_resource())];
            if let Some(root) = containers.iter().find_map(|container| self.deletion(container)) {
                return Some(root);
            }
        }
        if is_person(entry.author.as_deref()) {
            return None;
        }

        let is_volume = object.is("", "persistentvolumes");
        let owners = facts.owners.iter().chain(facts.claim.as_ref().filter(|_| is_volume));
        let service = object.is("", "endpoints").then(|| Subject::service(object));
        let explains = |last: &Last| {
            (last.is_deletion && (is_deletion || is_volume))
                || entry.time.duration_since(last.root.entry.time) <= EDIT_WINDOW
        };

        let subjects = owners.map(|owner| Subject::Uid(owner.uid.clone())).chain(service);
        let changes = subjects.filter_map(|subject| self.recall(&subject)).filter(explains);
        changes.map(|last| last.root).max_by_key(|root| root.entry.revision)
    }

    fn deletion(&mut self, subject: &Subject) -> Option<Arc<Root>> {
        self.recall(subject).filter(|last| last.is_deletion).map(|last| last.root)
    }

    fn recall(&mut self, subject: &Subject) -> Option<Last> {
        if let Some(last) = self.recent.get(subject) {
            return Some(last.clone());
        }
        let last = self.older.remove(subject)?;
        self.remember(subject.clone(), last.clone());
        Some(last)
    }

    fn remember(&mut self, subject: Subject, last: Last) {
        if self.recent.len() >= REMEMBERED {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(subject, last);
    }
}

/// The namespaces and names of the objects whose earlier changes decide a change's cause. An owner with a namespace may be
/// cluster-scoped all the same. With them a reader can skip the values of all other objects.
pub fn relatives(entry: &Entry, object: &ObjectRef, facts: &Facts) -> Vec<(String, String)> {
    let own = (object.namespace.clone(), object.name.clone());
    if facts.was_deleting {
        return vec![own];
    }

    let mut relatives = Vec::new();
    if facts.action(entry) == Action::Delete {
        relatives.extend([object.namespace.clone(), object.qualified_resource()].map(|name| (String::new(), name)));
    }
    if !is_person(entry.author.as_deref()) {
        relatives.extend(facts.owners.iter().map(|owner| (object.namespace.clone(), owner.name.clone())));
        relatives.extend(facts.claim.iter().map(|claim| (claim.namespace.clone(), claim.name.clone())));
        relatives.extend(object.is("", "endpoints").then_some(own));
    }
    relatives
}

/// Whether a change can have consequences.
pub fn may_cause(entry: &Entry, object: &ObjectRef, facts: &Facts) -> bool {
    let action = facts.action(entry);
    let is_followed = action == Action::Delete || (has_controller(object) && !facts.keeps_content);
    action != Action::Purge && (is_followed || undo_of(entry).is_some())
}

/// The ID of the undo that made a change.
pub fn undo_of(entry: &Entry) -> Option<&str> {
    entry.author.as_ref().map(|author| author.undo.as_str()).filter(|id| !id.is_empty())
}

/// Whether its deletion deletes the objects inside it.
pub(crate) fn is_container(object: &ObjectRef) -> bool {
    object.is("", "namespaces") || object.is(CRD_GROUP, CRDS)
}

/// A Service's address, which is written in the Service's transaction and in the name of its author.
pub(crate) fn is_allocation(object: &ObjectRef) -> bool {
    object.is("networking.k8s.io", "ipaddresses")
}

/// Whether a controller may change an object's dependents when it is edited.
fn has_controller(object: &ObjectRef) -> bool {
    match object.group.as_str() {
        "" => !["configmaps", "namespaces", "nodes", "secrets", "serviceaccounts"].contains(&object.resource.as_str()),
        group => ![CRD_GROUP, "coordination.k8s.io", "rbac.authorization.k8s.io"].contains(&group),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{COLLECTOR, Change, NAMESPACES, OPERATOR, change};

    /// The cause of each change; 0 for a root. The first has the revision 1.
    fn causes_with(mut causes: Causes, changes: Vec<Change>) -> Vec<i64> {
        let observe = |(change, revision): (Change, i64)| {
            let entry = Entry { revision, ..change.entry() };
            causes.observe(&entry, &change.object, &change.facts()).unwrap_or(0)
        };
        changes.into_iter().zip(1..).map(observe).collect()
    }

    fn causes(changes: Vec<Change>) -> Vec<i64> {
        causes_with(Causes::default(), changes)
    }

    #[test]
    fn a_namespaces_deletion_causes_those_inside_it_until_it_is_removed() {
        let changes = vec![
            change("alice", "marks", "namespaces//shop"),
            change(NAMESPACES, "marks", "pods/shop/a"),
            change("system:node:n", "finalizes", "pods/shop/a").at_minute(90),
            change("bob", "deletes", "secrets/shop/a"),
            change("bob", "edits", "secrets/shop/b"),
            change("bob", "deletes", "secrets/other/a"),
            change(NAMESPACES, "finalizes", "namespaces//shop"),
            change("bob", "deletes", "secrets/shop/c"),
        ];
        assert_eq!(causes(changes), [0, 1, 1, 1, 0, 0, 1, 0]);
    }

    #[test]
    fn an_undo_ends_a_deletion_and_is_joined_only_for_showing() {
        let changes = || {
            vec![
                change("alice", "marks", "namespaces//shop"),
                change("bob", "cancels", "namespaces//shop").in_undo("u"),
                change("bob", "creates", "secrets/shop/a").in_undo("u"),
                change("bob", "deletes", "secrets/shop/a"),
            ]
        };
        assert_eq!(causes(changes()), [0, 0, 0, 0]);
        assert_eq!(causes_with(Causes::joining_undos(), changes()), [0, 0, 2, 0]);
    }

    #[test]
    fn a_crds_deletion_causes_those_of_its_objects() {
        let changes = vec![
            change("alice", "marks", "customresourcedefinitions.apiextensions.k8s.io//widgets.example.com"),
            change("system:apiserver", "deletes", "widgets.example.com/shop/a"),
            change("system:apiserver", "deletes", "gadgets.example.com/shop/a"),
        ];
        assert_eq!(causes(changes), [0, 1, 0]);
    }

    #[test]
    fn controllers_follow_an_owners_last_edit_for_ten_minutes() {
        let pod = |user| change(user, "creates", "pods/shop/a").owned_by("replicasets.apps/shop/a");
        let changes = vec![
            change("alice", "edits", "deployments.apps/shop/a"),
            change(OPERATOR, "annotates", "deployments.apps/shop/a"),
            change(OPERATOR, "creates", "replicasets.apps/shop/a").owned_by("deployments.apps/shop/a"),
            pod(OPERATOR).at_minute(10),
            pod(OPERATOR).at_minute(11),
            pod("bob"),
        ];
        assert_eq!(causes(changes), [0, 0, 1, 1, 0, 0]);
    }

    #[test]
    fn dependents_volumes_and_endpoints_follow_a_deletion_at_any_time() {
        let changes = vec![
            change("alice", "deletes", "secrets/shop/a"),
            change("alice", "deletes", "persistentvolumeclaims/shop/a"),
            change("alice", "deletes", "services/shop/a"),
            change(COLLECTOR, "deletes", "configmaps/shop/a").owned_by("secrets/shop/a").at_minute(90),
            change(OPERATOR, "marks", "persistentvolumes//a").claimed_by("persistentvolumeclaims/shop/a").at_minute(90),
            change(COLLECTOR, "finalizes", "persistentvolumes//a").at_minute(90),
            change(COLLECTOR, "deletes", "endpoints/shop/a").at_minute(90),
        ];
        assert_eq!(causes(changes), [0, 0, 0, 1, 2, 2, 3]);
    }

    #[test]
    fn an_edit_during_a_deletion_of_unknown_origin_causes_nothing() {
        let changes =
            vec![change("alice", "holds", "namespaces//shop"), change(NAMESPACES, "deletes", "secrets/shop/a")];
        assert_eq!(causes(changes), [0, 0]);
    }

    #[test]
    fn memory_is_bounded_and_keeps_a_deletion_that_goes_on() {
        let mut causes = Causes::default();
        let namespace = change("alice", "marks", "namespaces//shop");
        causes.observe(&namespace.entry(), &namespace.object, &namespace.facts());

        let secret = change(NAMESPACES, "deletes", "secrets/shop/a");
        let entry = secret.entry();
        for uid in 0..=2 * REMEMBERED {
            let facts = Facts { uid: uid.to_string(), ..Facts::default() };
            assert_eq!(causes.observe(&entry, &secret.object, &facts), Some(1));
        }
        assert!(causes.recent.len() + causes.older.len() <= 2 * REMEMBERED);
    }
}
