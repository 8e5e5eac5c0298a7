//! Watches, and what a list or a watch selects.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use serde_json::Value;
use tokio::{sync::mpsc, time::Instant};
use xebec_api::{
    Status, meta,
    selector::{FieldSelector, LabelSelector},
};
use xebec_apiserver_core::fields;

use super::Kind;

/// Changes of one kind from which a watch can resume.
const WINDOW_CHANGES: usize = 2000;
/// Events that a watch may be behind before it is closed.
const BACKLOG_EVENTS_MAX: usize = 50_000;

pub(super) struct Selection {
    /// Empty for all.
    pub namespace: String,
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    pub metadata_only: bool,
}

impl Selection {
    pub fn matches(&self, object: &Value) -> bool {
        (self.namespace.is_empty() || self.namespace == meta::namespace(object))
            && self.labels.matches_object(object)
            && fields::matches(&self.fields, object)
    }
}

/// The object's JSON, or that of its PartialObjectMetadata.
pub(super) fn encode(object: &Value, metadata_only: bool) -> String {
    let text = |value| serde_json::to_string(value).expect("a Value has string keys");
    if !metadata_only {
        return text(object);
    }
    format!(
        r#"{{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadata","metadata":{}}}"#,
        text(&object["metadata"])
    )
}

/// One line of a watch's response.
pub struct Event {
    pub written_at: Instant,
    pub line: Bytes,
}

impl Event {
    fn new(event_type: &str, object: &str) -> Self {
        Self { written_at: Instant::now(), line: format!("{{\"type\":\"{event_type}\",\"object\":{object}}}\n").into() }
    }

    fn bookmark(revision: u64) -> Self {
        Self::new("BOOKMARK", &format!(r#"{{"metadata":{{"resourceVersion":"{revision}"}}}}"#))
    }

    /// The event that makes a client list again.
    pub fn expired() -> Self {
        Self::new("ERROR", &Status::expired("too old resource version").to_value().to_string())
    }
}

struct Change {
    revision: u64,
    old: Option<Arc<Value>>,
    object: Arc<Value>,
    removes: bool,
    /// The whole object's JSON, and its metadata's.
    encoded: [OnceLock<String>; 2],
}

struct Watch {
    selection: Selection,
    events: mpsc::Sender<Event>,
}

impl Watch {
    /// Returns whether the watch stays open.
    fn send(&self, change: &Change) -> bool {
        let was_selected = change.old.as_ref().is_some_and(|old| self.selection.matches(old));
        let is_selected = !change.removes && self.selection.matches(&change.object);
        let event_type = match (was_selected, is_selected) {
            (false, false) => return true,
            (false, true) => "ADDED",
            (true, true) => "MODIFIED",
            (true, false) => "DELETED",
        };

        let metadata_only = self.selection.metadata_only;
        let object = change.encoded[usize::from(metadata_only)].get_or_init(|| encode(&change.object, metadata_only));
        self.events.try_send(Event::new(event_type, object)).is_ok()
    }
}

#[derive(Default)]
struct OfKind {
    watches: Vec<Watch>,
    window: VecDeque<Change>,
    /// The revision of the last change that left the window.
    compacted: u64,
}

#[derive(Default)]
pub(super) struct Watches(BTreeMap<&'static str, OfKind>);

impl Watches {
    pub fn publish(&mut self, kind: Kind, revision: u64, old: Option<Arc<Value>>, object: &Arc<Value>, removes: bool) {
        let change = Change { revision, old, object: Arc::clone(object), removes, encoded: Default::default() };
        let of_kind = self.0.entry(kind.kind).or_default();
        of_kind.watches.retain(|watch| watch.send(&change));

        of_kind.window.push_back(change);
        if of_kind.window.len() > WINDOW_CHANGES
            && let Some(oldest) = of_kind.window.pop_front()
        {
            of_kind.compacted = oldest.revision;
        }
    }

    /// The events after the revision `after`. A `bookmark` follows those that have happened already.
    pub fn open(
        &mut self,
        kind: Kind,
        selection: Selection,
        after: u64,
        bookmark: Option<u64>,
    ) -> Result<mpsc::Receiver<Event>, Status> {
        let of_kind = self.0.entry(kind.kind).or_default();
        if after < of_kind.compacted {
            return Err(Status::expired("too old resource version"));
        }
        of_kind.watches.retain(|watch| !watch.events.is_closed());

        let (events, receiver) = mpsc::channel(BACKLOG_EVENTS_MAX);
        let watch = Watch { selection, events };
        let is_open = of_kind.window.iter().filter(|change| change.revision > after).all(|change| watch.send(change));
        if is_open && bookmark.is_none_or(|revision| watch.events.try_send(Event::bookmark(revision)).is_ok()) {
            of_kind.watches.push(watch);
        }
        Ok(receiver)
    }
}
