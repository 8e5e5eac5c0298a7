//! The stored objects, and for each scenario a journal of its writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use tokio::time::Instant;
use xebec_api::{
    Features, Status, meta,
    resource::{self, Resource},
};
use xebec_apiserver_core::admission::Snapshot;

use super::{Refusals, metrics::Load, watch::Watches};

pub type Kind = &'static Resource;

/// 2020-01-02T00:00:30Z: the start of the logical clock and of a simulation.
pub const EPOCH: Timestamp = Timestamp::constant(1_577_923_230, 0);

/// The built-in kind of this name, in its newest version that every release serves.
pub fn kind(name: &str) -> Kind {
    let versions = resource::resources().iter().filter(|resource| resource.kind == name);
    versions.min_by(|a, b| resource::preference(a.version, b.version)).expect("scenarios name built-in kinds")
}

/// The source of creation, deletion and readiness times.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    Wall,
    /// One second for each reading, years ago. No two times are equal, and every back-off that counts from one has expired.
    Logical,
}

/// One change of one object.
pub struct Write {
    pub writer: String,
    pub at: Instant,
    /// The number of the scenario's last step.
    pub step: usize,
    pub old: Option<Arc<Value>>,
    pub new: Option<Arc<Value>>,
}

impl Write {
    pub fn object(&self) -> &Arc<Value> {
        self.new.as_ref().or(self.old.as_ref()).expect("a write has an object before or after it")
    }

    /// Whether the object was removed or began to terminate.
    pub fn is_deletion(&self) -> bool {
        let is_live = |object: &Arc<Value>| meta::deletion_timestamp(object).is_none();
        self.old.as_ref().is_some_and(is_live) && !self.new.as_ref().is_some_and(is_live)
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match (&self.old, &self.new) {
            (None, _) => "creates",
            (_, None) => "removes",
            _ if self.is_deletion() => "deletes",
            _ => "updates",
        };
        write!(f, "{} {verb} {} {}", self.writer, meta::kind(self.object()), meta::name(self.object()))
    }
}

/// What belongs to one scenario: its namespace, and the cluster-scoped objects named `NAMESPACE-...`.
#[derive(Default)]
pub struct Scope {
    /// Emptied by the driver whenever it looks.
    pub journal: Vec<Write>,
    pub step: usize,
    pub load: Load,
    pub refusals: Refusals,
    /// The kind, type, reason and source of its Events, as text.
    pub events: BTreeSet<String>,
    /// How many names each `generateName` has given out.
    pub(super) generated: BTreeMap<String, u32>,
}

pub struct Store {
    /// By kind, namespace and name.
    objects: BTreeMap<(&'static str, String, String), Arc<Value>>,
    pub scopes: BTreeMap<String, Scope>,
    pub silent_nodes: BTreeSet<String>,
    /// Whether a watch that ends within seconds gets a bookmark at once, as from our API server. A stock one sends none.
    pub bookmarks_short_watches: bool,
    pub(super) features: Features,
    pub(super) watches: Watches,
    pub revision: u64,
    /// How long the current request has waited for a webhook.
    pub(super) webhook_wait: Duration,
    clock: Clock,
    logical_seconds: i64,
}

pub(super) fn scope_of(object: &Value) -> &str {
    match meta::namespace(object) {
        "" => meta::name(object).split('-').next().unwrap_or_default(),
        namespace => namespace,
    }
}

impl Store {
    pub fn new(features: Features, clock: Clock) -> Self {
        Self {
            objects: BTreeMap::new(),
            scopes: BTreeMap::new(),
            silent_nodes: BTreeSet::new(),
            bookmarks_short_watches: true,
            features,
            watches: Watches::default(),
            revision: 1,
            webhook_wait: Duration::ZERO,
            clock,
            logical_seconds: 0,
        }
    }

    pub fn now(&mut self) -> Timestamp {
        if self.clock == Clock::Wall {
            return Timestamp::now();
        }

        self.logical_seconds += 1;
        EPOCH + SignedDuration::from_secs(self.logical_seconds)
    }

    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Result<Arc<Value>, Status> {
        let namespace = if kind.namespaced { namespace } else { "" };
        let object = self.objects.get(&(kind.kind, namespace.to_owned(), name.to_owned()));
        object.cloned().ok_or_else(|| Status::not_found(&kind.group_resource(), name))
    }

    /// The objects of a namespace, or all if it is empty.
    pub fn list(&self, kind: Kind, namespace: &str) -> Vec<Arc<Value>> {
        self.objects
            .range((kind.kind, namespace.to_owned(), String::new())..)
            .take_while(|(key, _)| key.0 == kind.kind && (namespace.is_empty() || key.1 == namespace))
            .map(|(_, object)| Arc::clone(object))
            .collect()
    }

    /// Stores the object's new version, or removes it, and tells the watches.
    pub(super) fn commit(&mut self, writer: &str, kind: Kind, mut object: Value, removes: bool) -> Arc<Value> {
        self.revision += 1;
        meta::set_resource_version(&mut object, self.revision);
        let object = Arc::new(object);

        let key = (kind.kind, meta::namespace(&object).to_owned(), meta::name(&object).to_owned());
        let old = if removes { self.objects.remove(&key) } else { self.objects.insert(key, Arc::clone(&object)) };
        self.watches.publish(kind, self.revision, old.clone(), &object, removes);

        if let Some(scope) = self.scopes.get_mut(scope_of(&object)) {
            let new = (!removes).then(|| Arc::clone(&object));
            scope.journal.push(Write { writer: writer.to_owned(), at: Instant::now(), step: scope.step, old, new });
        }
        object
    }

    /// Notes what tools match on in an Event of either API group. The Event itself is not stored.
    pub(super) fn note_event(&mut self, event: &Value) {
        let text = |paths: &[&str]| {
            paths.iter().find_map(|path| event.pointer(path)?.as_str().filter(|text| !text.is_empty()))
        };
        let field = |paths: &[&str]| text(paths).unwrap_or_default();

        let name = field(&["/involvedObject/name", "/regarding/name"]);
        let scope = text(&["/involvedObject/namespace", "/regarding/namespace"]).or(name.split('-').next());
        if let Some(scope) = self.scopes.get_mut(scope.unwrap_or_default()) {
            let kind = field(&["/involvedObject/kind", "/regarding/kind"]);
            let source = field(&["/source/component", "/reportingController", "/reportingComponent"]);
            scope.events.insert(format!("{source} reports {} {} of a {kind}", field(&["/type"]), field(&["/reason"])));
        }
    }

    /// Writes an object again as it is, which wakes its controller.
    pub fn touch(&mut self, object: &Value) {
        self.commit("resync", kind(meta::kind(object)), object.clone(), false);
    }

    /// Removes an object whatever its finalizers say.
    pub fn purge(&mut self, object: &Value) {
        self.commit("", kind(meta::kind(object)), object.clone(), true);
    }
}

impl Snapshot for Store {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.get(resource::find_any_version(group, plural)?, namespace, name).ok()
    }

    fn list(&self, group: &str, plural: &str, namespace: &str) -> Vec<Arc<Value>> {
        resource::find_any_version(group, plural).map(|kind| self.list(kind, namespace)).unwrap_or_default()
    }
}
