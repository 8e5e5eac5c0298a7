//! Carries out a scenario's steps, and follows its objects.

pub mod backlog;
mod heartbeats;
mod kubelet;
mod provisioner;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Result, bail};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use xebec_api::{Features, Release, Status, meta};
use xebec_apiserver_core::{
    patch::PatchType,
    request::{DeleteOptions, Propagation},
};

use crate::{
    api::{Api, Clock, Refusals, Store, Write, Writer, kind},
    known_differences,
    scenario::{Obstacles, Step, Target, objects},
    snapshot::{Names, Snapshot},
};

/// The writer of everything that is not a control loop's.
pub const DRIVER: &str = "driver";

/// A scenario's objects by kind and name.
#[derive(Default)]
pub struct Objects(BTreeMap<(String, String), Arc<Value>>);

impl Objects {
    pub fn apply(&mut self, write: &Write) {
        let key = (meta::kind(write.object()).to_owned(), meta::name(write.object()).to_owned());
        match &write.new {
            Some(object) => self.0.insert(key, Arc::clone(object)),
            None => self.0.remove(&key),
        };
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Value>> {
        self.0.values()
    }

    pub fn of(&self, kind: &str) -> impl Iterator<Item = &Arc<Value>> {
        self.0.iter().filter(move |(key, _)| key.0 == kind).map(|(_, object)| object)
    }

    pub fn get(&self, kind: &str, name: &str) -> Option<&Arc<Value>> {
        self.0.get(&(kind.to_owned(), name.to_owned()))
    }

    pub fn owner(&self, reference: &meta::OwnerReference<'_>) -> Option<&Arc<Value>> {
        self.get(reference.kind, reference.name).filter(|owner| meta::uid(owner) == reference.uid)
    }

    pub fn controlled_by(&self, kind: &str, owner: &Value) -> impl Iterator<Item = &Arc<Value>> {
        self.of(kind).filter(|object| meta::controller_of(object).is_some_and(|found| found.uid == meta::uid(owner)))
    }

    /// Whether a direct or indirect dependent is being deleted, or is reached on two paths, so that one may delete it first.
    fn may_look_like_cycle(&self, object: &Value) -> bool {
        let mut descendants = BTreeSet::new();
        let mut owners = vec![meta::uid(object)];
        while let Some(owner) = owners.pop() {
            let is_dependent = |object: &&Arc<Value>| {
                meta::list_at(object, &["metadata", "ownerReferences"])
                    .iter()
                    .any(|reference| reference["uid"] == owner)
            };
            let dependents = self.all().filter(is_dependent).map(|dependent| meta::uid(dependent));
            for uid in dependents {
                if !descendants.insert(uid) {
                    return true;
                }
                if uid != meta::uid(object) {
                    owners.push(uid);
                }
            }
        }
        self.all().any(|object| descendants.contains(meta::uid(object)) && is_deleting(object))
    }
}

pub fn is_deleting(object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
}

pub fn has_ended(pod: &Value) -> bool {
    matches!(meta::str_at(pod, &["status", "phase"]), "Succeeded" | "Failed")
}

pub fn has_condition(object: &Value, condition_type: &str) -> bool {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    conditions.iter().any(|condition| condition["type"] == condition_type && condition["status"] == "True")
}

/// An API server with what all scenarios share, and a task that renews the nodes' Leases.
pub fn start_cluster(release: Release, clock: Clock, heartbeat_period: Duration, obstacles: Obstacles) -> Result<Api> {
    let mut store = Store::new(Features::of(release), clock);
    for object in objects::cluster() {
        Writer { store: &mut store, name: DRIVER }.create(kind(meta::kind(&object)), "", object)?;
    }

    let api = Arc::new(Mutex::new(store));
    if obstacles.backlog {
        backlog::create(&api)?;
    }
    tokio::spawn(heartbeats::send(Arc::clone(&api), heartbeat_period));
    Ok(api)
}

/// The driver of one scenario. Dropping it removes the scenario's objects.
pub struct Driver {
    api: Api,
    pub namespace: String,
    pub objects: Objects,
    pub refusals: Refusals,
    /// Every write so far.
    pub history: Vec<Write>,
    /// Where the last step begins in the history.
    step_start: usize,
    /// The reason for which the API server rejected the last step.
    rejection: Option<&'static str>,
    names: Names,
    /// The UIDs of pods.
    hung: BTreeSet<String>,
    unready: BTreeSet<String>,
    provisioned_volumes: u32,
}

impl Driver {
    pub fn new(api: &Api, number: usize) -> Self {
        let namespace = format!("ns{number:05}");
        api.lock().scopes.entry(namespace.clone()).or_default();
        Self {
            api: Arc::clone(api),
            names: Names::new(&namespace),
            namespace,
            objects: Objects::default(),
            refusals: Refusals::default(),
            history: Vec::new(),
            step_start: 0,
            rejection: None,
            hung: BTreeSet::new(),
            unready: BTreeSet::new(),
            provisioned_volumes: 0,
        }
    }

    /// Takes in the writes since the last call, and returns whether there were any.
    pub fn refresh(&mut self) -> bool {
        let journal = self.api.lock().scopes.get_mut(&self.namespace).map(|scope| std::mem::take(&mut scope.journal));
        let known = self.history.len();
        for write in journal.into_iter().flatten() {
            self.objects.apply(&write);
            self.names.learn(write.object());
            if !known_differences::is_irrelevant(&write) {
                self.history.push(write);
            }
        }
        self.history.len() > known
    }

    /// The time of the last write, or `earliest` if that is later.
    pub fn quiet_since(&self, earliest: Instant) -> Instant {
        self.history.last().map_or(earliest, |write| write.at.max(earliest))
    }

    /// Wakes the controllers that miss changes upstream.
    pub fn resync(&mut self) {
        self.refresh();
        for object in known_differences::resynced(&self.objects) {
            self.api.lock().touch(object);
        }
    }

    /// Who has written which kind, and the Events so far.
    pub fn used_names(&self) -> BTreeSet<String> {
        let writes = self.history.iter().filter(|write| write.writer != DRIVER);
        let mut names: BTreeSet<_> =
            writes.map(|write| format!("{} writes a {}", write.writer, meta::kind(write.object()))).collect();

        names.extend(self.api.lock().scopes.get(&self.namespace).into_iter().flat_map(|scope| scope.events.clone()));
        names
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(&self.names, &self.objects, &self.history[self.step_start..], self.rejection)
    }

    /// Carries out a step, and returns whether it changed anything.
    pub fn apply(&mut self, number: usize, step: &Step) -> Result<bool> {
        self.refresh();
        self.step_start = self.history.len();

        let api = Arc::clone(&self.api);
        api.lock().scopes.entry(self.namespace.clone()).or_default().step = number;
        let result = self.write(&mut Writer { store: &mut api.lock(), name: DRIVER }, step);
        self.rejection = match result {
            Ok(()) => None,
            // A random edit may be invalid. A manifest or a kubelet's status that is would test nothing.
            Err(status)
                if status.code == 400
                    || (status.code == 422 && !matches!(step, Step::Patch(..) | Step::Replace(_))) =>
            {
                bail!("invalid step: {}: {step}", status.message)
            }
            Err(status) => Some(status.reason),
        };
        Ok(self.refresh() || matches!(step, Step::Heartbeats { .. } | Step::Load(_)))
    }

    fn write(&mut self, writer: &mut Writer<'_>, step: &Step) -> Result<(), Status> {
        match step {
            Step::Create(object) => writer.create(kind(meta::kind(object)), &self.namespace, object.clone())?,
            Step::Replace(object) => {
                let old = writer.store.get(kind(meta::kind(object)), &self.namespace, meta::name(object))?;
                writer.update(&old, "", object.clone())?
            }
            Step::Patch(target, subresource, patch) => {
                writer.patch(&self.find(target)?, subresource, PatchType::Strategic, patch)?
            }
            Step::Delete(target, propagation) => {
                let options = DeleteOptions { propagation: Some(*propagation), ..DeleteOptions::default() };
                writer.delete(&self.find(target)?, &options)?
            }
            Step::FirstForegroundDelete(target) => {
                if self.objects.may_look_like_cycle(&*self.find(target)?) {
                    return Err(Status::path_not_found());
                }
                return self.write(writer, &Step::Delete(target.clone(), Propagation::Foreground));
            }
            Step::ForceDelete(target) => writer.delete(&self.find(target)?, &without_grace())?,
            Step::Evict(target) => writer.evict(&self.find(target)?)?,
            Step::Own { dependent, owner, blocks, skips_waiting_owner } => {
                let owner = self.find(owner)?;
                let waits = ["foregroundDeletion", "orphan"].iter().any(|name| meta::finalizers(&owner).contains(name));
                if *skips_waiting_owner && waits {
                    return Err(Status::path_not_found());
                }

                let reference = json!({
                    "apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": meta::name(&owner),
                    "uid": meta::uid(&owner), "blockOwnerDeletion": blocks,
                });
                let patch = json!({"metadata": {"ownerReferences": [reference]}});
                writer.patch(&self.find(dependent)?, "", PatchType::Strategic, &patch)?
            }
            Step::Pod(index, event) => return self.pod_event(writer, *index, *event),
            Step::Heartbeats { node, sent } => return heartbeats::set(writer, node, *sent),
            Step::Refuse(target, refusal) => {
                self.refusals.insert(&*self.find(target)?, *refusal);
                writer.store.scopes.entry(self.namespace.clone()).or_default().refusals = self.refusals.clone();
                return Ok(());
            }
            Step::Load(value) => {
                writer.store.scopes.entry(self.namespace.clone()).or_default().load.value = *value;
                return Ok(());
            }
            Step::Agents => {
                self.sync_pods(writer)?;
                return self.sync_volumes(writer);
            }
        };
        Ok(())
    }

    /// The objects of a kind, in an order that both sides of a comparison agree on.
    fn sorted(&self, kind: &str) -> Vec<Arc<Value>> {
        let mut objects: Vec<_> = self.objects.of(kind).cloned().collect();
        objects.sort_by_cached_key(|object| self.names.canonical(meta::name(object)));
        objects
    }

    fn find(&self, target: &Target) -> Result<Arc<Value>, Status> {
        match target {
            Target::Named(kind, name) => self.objects.get(kind, name).cloned().ok_or_else(Status::path_not_found),
            Target::Nth(kind, index) => nth(&self.sorted(kind), *index),
        }
    }
}

fn nth(objects: &[Arc<Value>], index: usize) -> Result<Arc<Value>, Status> {
    objects.iter().cycle().nth(index).cloned().ok_or_else(Status::path_not_found)
}

fn without_grace() -> DeleteOptions {
    DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.refresh();

        let mut store = self.api.lock();
        store.scopes.remove(&self.namespace);
        for object in self.objects.all() {
            store.purge(object);
        }
    }
}
