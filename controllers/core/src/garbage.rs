//! Garbage collection: objects whose owners are gone.
//!
//! The graph holds the metadata of every object that can be listed. It only finds candidates: before a deletion, owners that it
//! lacks are read from the API server.
//!
//! An object is in one of these states, checked in this order:
//!
//! 1. Deleted with the `orphan` finalizer: its dependents lose their reference to it, then the finalizer is removed.
//! 2. Deleted in the foreground: the finalizer is removed once no dependent blocks it. In a cycle of such objects it
//!    clears `blockOwnerDeletion` on its own references, since all would wait for ever.
//! 3. Not deleted, with owners that are absent or wait for their dependents: it is deleted, or only loses those
//!    references if another owner remains.
//!
//! Every write carries the UID and the resourceVersion, so that a concurrent adoption makes it fail.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::json;

use crate::{
    action::{Action, DeleteOptions, Propagation, Target},
    resource::Resource,
};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// One object, as far as ownership goes.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// The object's resource, namespace and name.
    pub target: Target,
    /// The UID, by which owner references name it.
    pub uid: String,
    /// The `resourceVersion` at which the owners were read.
    pub resource_version: Option<String>,
    /// Its owner references.
    pub owners: Vec<OwnerReference>,
    /// What holds its deletion.
    pub finalizers: Vec<String>,
    /// Whether it is being deleted.
    pub deleting: bool,
}

impl Item {
    /// The item of an object's metadata; `None` when it has no name or UID.
    #[must_use]
    pub fn new(resource: &Resource, meta: &ObjectMeta) -> Option<Self> {
        Some(Self {
            target: Target { resource: resource.clone(), namespace: meta.namespace.clone(), name: meta.name.clone()? },
            uid: meta.uid.clone()?,
            resource_version: meta.resource_version.clone(),
            owners: meta.owner_references.clone().unwrap_or_default(),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
            deleting: meta.deletion_timestamp.is_some(),
        })
    }

    fn has(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|have| have == finalizer)
    }

    fn awaits_dependents(&self) -> bool {
        self.deleting && self.has(FOREGROUND)
    }

    fn orphans(&self) -> bool {
        self.deleting && self.has(ORPHAN)
    }
}

/// The dependency graph of all known objects.
#[derive(Debug, Default)]
pub struct Graph {
    /// Boxed, since up to half of a table's slots are empty.
    items: HashMap<String, Box<Item>>,
    dependents: HashMap<String, BTreeSet<String>>,
    /// Owners whose deletion was seen, for as long as they have dependents.
    deleted: BTreeSet<String>,
}

impl Graph {
    /// The object with that UID.
    #[must_use]
    pub fn get(&self, uid: &str) -> Option<&Item> {
        self.items.get(uid).map(Box::as_ref)
    }

    /// Records an object's state. Returns the UIDs to reconcile.
    pub fn upsert(&mut self, item: Item) -> Vec<String> {
        let uid = item.uid.clone();
        let before = self.items.get(&uid);
        let mut wake = Vec::new();
        let owners_changed = before.is_none_or(|before| before.owners != item.owners);
        if item.awaits_dependents() && before.is_none_or(|before| !before.awaits_dependents()) {
            // Foreground deletion has begun: each dependent is now deleted, or released if it has another owner.
            wake.extend(self.dependents_of(&uid).map(|dependent| dependent.uid.clone()));
        }

        if owners_changed {
            let old: Vec<String> = before.iter().flat_map(|b| &b.owners).map(|owner| owner.uid.clone()).collect();
            for owner in &old {
                self.forget_dependent(owner, &uid);
            }
            // An owner that waits for this object may have been dropped or unblocked.
            wake.extend(old.into_iter().filter(|owner| self.items.get(owner).is_some_and(|owner| owner.deleting)));
            for owner in &item.owners {
                self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
            }
        }

        let lacks_owner = owners_changed && item.owners.iter().any(|owner| !self.is_solid(&item, owner));
        if item.awaits_dependents() || item.orphans() || lacks_owner {
            wake.push(uid.clone());
        }

        self.items.insert(uid, Box::new(item));
        wake
    }

    /// Records an object's deletion. Returns the UIDs to reconcile: its dependents, and the owners that it blocked.
    pub fn remove(&mut self, uid: &str) -> Vec<String> {
        let Some(item) = self.items.remove(uid) else { return Vec::new() };
        let mut wake: Vec<String> = self.dependents_of(uid).map(|item| item.uid.clone()).collect();
        if !wake.is_empty() {
            self.deleted.insert(uid.to_owned());
        }

        for owner in item.owners {
            self.forget_dependent(&owner.uid, uid);
            wake.push(owner.uid);
        }
        wake
    }

    /// Whether this owner was seen being deleted. Nothing else can tell once its kind is no longer served.
    #[must_use]
    pub fn saw_deleted(&self, uid: &str) -> bool {
        self.deleted.contains(uid) && !self.items.contains_key(uid)
    }

    /// Every object that might be garbage, for the first look once the graph is complete.
    #[must_use]
    pub fn suspects(&self) -> Vec<String> {
        self.items
            .values()
            .filter(|item| {
                item.awaits_dependents()
                    || item.orphans()
                    || item.owners.iter().any(|owner| !self.is_solid(item, owner))
            })
            .map(|item| item.uid.clone())
            .collect()
    }

    /// Whether `owner` exists and is not waiting for its dependents to be deleted.
    fn is_solid(&self, item: &Item, owner: &OwnerReference) -> bool {
        self.knows(item, owner) && self.items.get(&owner.uid).is_some_and(|owner| !owner.awaits_dependents())
    }

    /// The dependents that keep `item` from being deleted in the foreground.
    fn blockers<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a Item> {
        self.dependents_of(&item.uid).filter(move |dependent| {
            let blocks = |owner: &OwnerReference| owner.uid == item.uid && owner.block_owner_deletion == Some(true);
            dependent.owners.iter().any(|owner| blocks(owner) && self.knows(dependent, owner))
        })
    }

    /// Whether `item` waits for itself through a cycle of objects that are all being deleted in the foreground.
    fn is_deadlocked(&self, item: &Item) -> bool {
        let mut pending = vec![item];
        let mut visited = BTreeSet::new();
        while let Some(next) = pending.pop() {
            for blocker in self.blockers(next).filter(|blocker| blocker.awaits_dependents()) {
                if blocker.uid == item.uid {
                    return true;
                }
                if visited.insert(&blocker.uid) {
                    pending.push(blocker);
                }
            }
        }
        false
    }

    fn forget_dependent(&mut self, owner: &str, uid: &str) {
        if let Some(set) = self.dependents.get_mut(owner) {
            set.remove(uid);
            if set.is_empty() {
                self.dependents.remove(owner);
                self.deleted.remove(owner);
            }
        }
    }

    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = &Item> {
        self.dependents.get(uid).into_iter().flatten().filter_map(|uid| self.get(uid))
    }

    /// The object's owners that are not in the graph, and need a live read. An object that is being deleted has none:
    /// its finalizers depend on its dependents alone.
    #[must_use]
    pub fn unknown_owners(&self, uid: &str) -> Vec<OwnerReference> {
        let Some(item) = self.items.get(uid).filter(|item| !item.deleting) else { return Vec::new() };
        item.owners.iter().filter(|owner| !self.knows(item, owner)).cloned().collect()
    }

    /// Whether the graph has that owner where the reference says it is: a namespaced owner of another namespace, or an
    /// owner of another kind, is none (upstream's `coordinatesMatch`).
    fn knows(&self, item: &Item, owner: &OwnerReference) -> bool {
        self.items.get(&owner.uid).is_some_and(|known| {
            known.target.name == owner.name
                && known.target.resource.kind == owner.kind
                && (!known.target.resource.namespaced || known.target.namespace == item.target.namespace)
        })
    }
}

/// What is seen of one suspect.
#[derive(Debug)]
pub struct Observed<'g> {
    /// The owner references between all watched objects.
    pub graph: &'g Graph,
    /// The UID of the object to reconcile.
    pub uid: &'g str,
    /// UIDs of owners that a live read did not find.
    pub absent: BTreeSet<String>,
}

/// Deletes, orphans or keeps one object (`pkg/controller/garbagecollector`, `attemptToDeleteItem` and `attemptToOrphan`).
#[must_use]
pub fn reconcile(observed: &Observed<'_>) -> Vec<Action> {
    let Some(item) = observed.graph.get(observed.uid) else { return Vec::new() };
    if item.orphans() {
        return orphan(observed.graph, item);
    }
    if item.awaits_dependents() {
        return finish_foreground(observed.graph, item);
    }
    if item.deleting || item.owners.is_empty() {
        return Vec::new();
    }

    let mut solid = 0;
    let mut dangling = Vec::new();
    let mut waiting = Vec::new();
    for owner in &item.owners {
        match observed.graph.get(&owner.uid) {
            _ if observed.absent.contains(&owner.uid) => dangling.push(owner),
            Some(known) if known.awaits_dependents() => waiting.push(owner),
            _ => solid += 1,
        }
    }
    if dangling.is_empty() && waiting.is_empty() {
        return Vec::new();
    }

    let mut actions: Vec<Action> =
        dangling.iter().filter_map(|owner| cross_namespace_warning(observed.graph, item, owner)).collect();
    if solid > 0 {
        let gone: BTreeSet<&str> = dangling.iter().chain(&waiting).map(|owner| owner.uid.as_str()).collect();
        actions.push(keep_owners(item, |owner| !gone.contains(owner.uid.as_str())));
        return actions;
    }

    let passes_on_foreground = !waiting.is_empty() && observed.graph.dependents_of(&item.uid).next().is_some();
    let propagation = if item.has(ORPHAN) && !passes_on_foreground {
        Propagation::Orphan
    } else if item.has(FOREGROUND) || passes_on_foreground {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    actions.push(delete(item, propagation));
    actions
}

/// The event for an owner reference whose UID belongs to an object in another namespace.
fn cross_namespace_warning(graph: &Graph, item: &Item, owner: &OwnerReference) -> Option<Action> {
    let namespace = item.target.namespace.as_ref()?;
    graph.get(&owner.uid)?.target.namespace.as_ref().filter(|other| *other != namespace)?;

    let involved = ObjectReference {
        api_version: Some(item.target.resource.api_version()),
        kind: Some(item.target.resource.kind.to_string()),
        namespace: Some(namespace.clone()),
        name: Some(item.target.name.clone()),
        uid: Some(item.uid.clone()),
        ..ObjectReference::default()
    };
    let OwnerReference { api_version, kind, name, uid, .. } = owner;
    let message = format!(
        "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace {namespace:?}"
    );
    Some(Action::Event { involved: Box::new(involved), warning: true, reason: "OwnerRefInvalidNamespace", message })
}

fn orphan(graph: &Graph, item: &Item) -> Vec<Action> {
    let mut actions: Vec<Action> =
        graph.dependents_of(&item.uid).map(|dependent| keep_owners(dependent, |owner| owner.uid != item.uid)).collect();
    actions.push(drop_finalizer(item, ORPHAN));
    actions
}

/// Dependents are deleted by their own reconciliation, which sees all of their owners.
fn finish_foreground(graph: &Graph, item: &Item) -> Vec<Action> {
    if graph.blockers(item).next().is_none() {
        vec![drop_finalizer(item, FOREGROUND)]
    } else if graph.is_deadlocked(item) {
        vec![unblock(item)]
    } else {
        Vec::new()
    }
}

fn delete(item: &Item, propagation: Propagation) -> Action {
    Action::Delete {
        target: item.target.clone(),
        options: DeleteOptions {
            uid: Some(item.uid.clone()),
            // A concurrent adoption fails the deletion's precondition.
            resource_version: item.resource_version.clone(),
            propagation: Some(propagation),
            grace_period_seconds: None,
        },
    }
}

fn patch(item: &Item, mut metadata: BTreeMap<&str, serde_json::Value>) -> Action {
    metadata.insert("uid", json!(item.uid));
    metadata.insert("resourceVersion", json!(item.resource_version));
    Action::Patch { target: item.target.clone(), subresource: None, body: json!({ "metadata": metadata }) }
}

fn keep_owners(item: &Item, keep: impl Fn(&OwnerReference) -> bool) -> Action {
    let owners: Vec<_> = item.owners.iter().filter(|owner| keep(owner)).collect();
    patch(item, [("ownerReferences", json!(owners))].into())
}

fn unblock(item: &Item) -> Action {
    let mut owners = item.owners.clone();
    for owner in &mut owners {
        owner.block_owner_deletion = Some(false);
    }
    patch(item, [("ownerReferences", json!(owners))].into())
}

fn drop_finalizer(item: &Item, finalizer: &str) -> Action {
    let kept: Vec<_> = item.finalizers.iter().filter(|have| *have != finalizer).collect();
    patch(item, [("finalizers", json!(kept))].into())
}

#[cfg(test)]
mod tests;
