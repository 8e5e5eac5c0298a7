//! Changes for tests, written as sentences.

use crate::{Action, Author, Entry, Facts, ObjectRef, Root};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

pub const NAMESPACES: &str = "system:serviceaccount:kube-system:namespace-controller";
pub const COLLECTOR: &str = "system:serviceaccount:kube-system:generic-garbage-collector";
pub const OPERATOR: &str = "system:serviceaccount:tools:operator";

pub struct Change {
    pub object: ObjectRef,
    author: Author,
    minute: i64,
    before: Option<Value>,
    after: Option<Value>,
}

/// `path` is `resource.group/namespace/name`, and the object's UID too.
pub fn change(user: &str, verb: &str, path: &str) -> Change {
    let parts: Vec<&str> = path.split('/').collect();
    let (resource, group) = parts[0].split_once('.').unwrap_or((parts[0], ""));
    let (namespace, name) = (parts[1].into(), parts[2].into());
    let object = ObjectRef { group: group.into(), resource: resource.into(), kind: String::new(), namespace, name };

    let version = |edits: i64, deletion: Option<&str>| {
        Some(json!({"metadata": {"uid": path, "deletionTimestamp": deletion}, "spec": {"edits": edits}}))
    };
    let marked = Some("1970-01-01T00:00:00Z");
    let (before, after) = match verb {
        "creates" => (None, version(0, None)),
        "edits" => (version(0, None), version(1, None)),
        "reports" => (version(0, None), version(0, None)),
        "annotates" => {
            let mut annotated = version(0, None).unwrap();
            annotated["metadata"]["annotations"] = json!({"revision": "2"});
            (version(0, None), Some(annotated))
        }
        "deletes" => (version(0, None), None),
        "marks" => (version(0, None), version(0, marked)),
        "holds" => (version(0, marked), version(1, marked)),
        "cancels" => (version(0, marked), version(0, None)),
        "finalizes" => (version(0, marked), None),
        _ => panic!("unknown verb {verb}"),
    };
    Change { object, author: Author { user: user.into(), ..Author::default() }, minute: 0, before, after }
}

impl Change {
    pub fn at_minute(self, minute: i64) -> Self {
        Self { minute, ..self }
    }

    pub fn in_undo(mut self, id: &str) -> Self {
        self.author.undo = id.into();
        self
    }

    pub fn owned_by(self, path: &str) -> Self {
        self.with("metadata", "ownerReferences", &json!([{"uid": path}]))
    }

    pub fn claimed_by(self, path: &str) -> Self {
        self.with("spec", "claimRef", &json!({"uid": path}))
    }

    fn with(mut self, part: &str, field: &str, value: &Value) -> Self {
        for object in self.before.iter_mut().chain(&mut self.after) {
            object[part][field] = value.clone();
        }
        self
    }

    /// At the revision 1.
    pub fn entry(&self) -> Entry {
        let action = match (&self.before, &self.after) {
            (None, _) => Action::Create,
            (_, None) => Action::Delete,
            _ => Action::Update,
        };
        Entry {
            revision: 1,
            time: Timestamp::from_second(60 * self.minute).unwrap(),
            key: self.object.to_string(),
            action,
            previous_revision: 0,
            author: Some(Arc::new(self.author.clone())),
            is_purged: false,
        }
    }

    pub fn facts(&self) -> Facts {
        Facts::of(self.before.as_ref(), self.after.as_ref())
    }

    pub fn root(&self) -> Root {
        let entry = self.entry();
        Root { action: self.facts().action(&entry), entry, object: self.object.clone() }
    }
}
