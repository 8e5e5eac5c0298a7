//! Which changes a page lists, and which it only counts under their cause.
//!
//! A consequence is folded if its cause is listed. If the selection leaves the cause out, the consequence is listed, and names
//! it. What the control loops do by themselves is routine, and is listed only for who asks: by an object's name, a user or an
//! ID, or with `unfold`, `status` or `managedFields`.

use crate::causes::{is_allocation, is_container};
use crate::documents::{ChangesQuery, Consequence};
use crate::{Action, Entry, Facts, ObjectRef, Root, is_control_plane, is_person, may_delete, undo_of};
use std::collections::{BTreeMap, HashMap};

impl ChangesQuery {
    /// Whether a change of the selection may be listed, by its index alone. The values of the others need not be read.
    pub fn considers(&self, entry: &Entry, object: &ObjectRef) -> bool {
        if self.wants(entry, object) {
            return true;
        }

        // It is listed only if a person caused it, with a change that the selection leaves out.
        let is_notable = self.selection.kind.is_some() || (may_delete(entry) && !object.is("", "pods"));
        is_notable && !is_routine_status(entry, object) && !is_allocation(object)
    }

    /// Whether a change of the selection is listed. `is_root_selected`: the selection has its cause too, and the user may see it.
    pub fn lists(
        &self,
        entry: &Entry,
        object: &ObjectRef,
        facts: &Facts,
        root: Option<&Root>,
        is_root_selected: bool,
    ) -> bool {
        if facts.is_incidental {
            return self.show_status || self.show_managed_fields;
        }
        let Some(root) = root else { return self.wants(entry, object) };
        if self.unfold || self.selection.change.is_some() {
            return true;
        }

        // Whoever removes a finalizer by hand, or joins in another's deletion, has a line of their own.
        let user = |entry: &Entry| entry.author.as_ref().map(|author| author.user.clone());
        let is_own_decision = is_person(entry.author.as_deref()) && undo_of(entry).is_none();
        if is_own_decision && (facts.was_deleting || user(entry) != user(&root.entry)) {
            return true;
        }

        // The beginning of a deletion stands for its later steps.
        let is_later_step = facts.was_deleting && undo_of(entry).is_none() && self.selection.user.is_none();
        let is_folded = is_later_step || (is_root_selected && self.wants(&root.entry, &root.object));
        !is_folded && (self.wants(entry, object) || !is_routine(&root.entry, &root.object))
    }

    fn wants(&self, entry: &Entry, object: &ObjectRef) -> bool {
        let selection = &self.selection;
        let is_particular = selection.name.is_some() || selection.user.is_some() || selection.change.is_some();
        let asks_for_more = self.unfold || self.show_status || self.show_managed_fields;

        if is_allocation(object) {
            self.unfold || selection.kind.is_some()
        } else {
            is_particular || asks_for_more || !is_routine(entry, object)
        }
    }
}

fn is_routine(entry: &Entry, object: &ObjectRef) -> bool {
    is_allocation(object) || entry.author.as_deref().is_some_and(is_control_plane)
}

/// Whether the index shows a change to be a control loop's report of a status, which causes nothing. Those of Namespaces and
/// CRDs do not count: they tell that a deletion is going on.
pub fn is_routine_status(entry: &Entry, object: &ObjectRef) -> bool {
    entry.action == Action::Update
        && entry.author.as_deref().is_some_and(|author| author.subresource == "status" && is_control_plane(author))
        && !is_container(object)
}

/// Counts the consequences of one change, each object once.
#[derive(Debug, Default)]
pub struct Tally(HashMap<ObjectRef, Action>);

impl Tally {
    /// Adds a consequence. A creation or a deletion outweighs the object's updates.
    pub fn add(&mut self, object: &ObjectRef, action: Action) {
        let counted = self.0.entry(object.clone()).or_insert(action);
        if action != Action::Update {
            *counted = action;
        }
    }

    /// The numbers by action and resource.
    pub fn consequences(&self) -> Vec<Consequence> {
        let mut counts = BTreeMap::<_, usize>::new();
        for (object, action) in &self.0 {
            *counts.entry((*action, object.qualified_resource())).or_default() += 1;
        }
        counts.into_iter().map(|((action, resource), objects)| Consequence { action, resource, objects }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{COLLECTOR, Change, NAMESPACES, OPERATOR, change};

    const AUTOSCALER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";

    fn is_listed(query: &str, change: &Change, root: Option<&Change>, is_root_selected: bool) -> bool {
        let query = ChangesQuery::parse(query).unwrap();
        let (entry, root) = (change.entry(), root.map(Change::root));
        query.considers(&entry, &change.object)
            && query.lists(&entry, &change.object, &change.facts(), root.as_ref(), is_root_selected)
    }

    #[test]
    fn routine_and_status_are_listed_only_for_who_asks() {
        let scaled = change(AUTOSCALER, "edits", "deployments.apps/shop/a");
        for (query, expected) in [("", false), ("kind=deploy", false), ("name=a", true), ("unfold=true", true)] {
            assert_eq!(is_listed(query, &scaled, None, false), expected, "{query}");
        }

        let report = change(OPERATOR, "reports", "deployments.apps/shop/a");
        for (query, expected) in [("", false), ("name=a", false), ("unfold=true", false), ("status=true", true)] {
            assert_eq!(is_listed(query, &report, None, false), expected, "{query}");
        }

        assert!(is_listed("", &change(OPERATOR, "edits", "deployments.apps/shop/a"), None, false));
        assert!(!is_listed("user=alice", &change("alice", "creates", "ipaddresses.networking.k8s.io//a"), None, false));
    }

    #[test]
    fn a_consequence_is_listed_if_its_cause_is_not() {
        let cause = change("alice", "marks", "namespaces//shop");
        let deleted = change(NAMESPACES, "deletes", "deployments.apps/shop/a");

        assert!(!is_listed("", &deleted, Some(&cause), true));
        assert!(is_listed("unfold=true", &deleted, Some(&cause), true));
        assert!(is_listed("", &deleted, Some(&cause), false));
        assert!(is_listed("kind=deploy", &deleted, Some(&cause), false));
    }

    #[test]
    fn what_routine_causes_is_routine() {
        let cause = change(AUTOSCALER, "edits", "deployments.apps/shop/a");
        assert!(!is_listed("kind=pods", &change(COLLECTOR, "deletes", "pods/shop/a"), Some(&cause), false));
    }

    #[test]
    fn a_deletion_has_one_line_and_a_person_who_joins_in_has_another() {
        let cause = change("alice", "marks", "namespaces//shop");

        assert!(!is_listed("name=a", &change(COLLECTOR, "finalizes", "secrets/shop/a"), Some(&cause), false));
        assert!(!is_listed("", &change("alice", "deletes", "secrets/shop/a"), Some(&cause), true));
        assert!(is_listed("", &change("alice", "finalizes", "secrets/shop/a"), Some(&cause), true));
        assert!(is_listed("", &change("bob", "deletes", "secrets/shop/a"), Some(&cause), true));
    }

    #[test]
    fn an_object_is_counted_once() {
        let mut tally = Tally::default();
        for (path, action) in
            [("pods/shop/a", Action::Delete), ("pods/shop/a", Action::Update), ("pods/shop/b", Action::Delete)]
        {
            tally.add(&change(COLLECTOR, "edits", path).object, action);
        }
        assert_eq!(tally.consequences(), [Consequence { action: Action::Delete, resource: "pods".into(), objects: 2 }]);
    }
}
