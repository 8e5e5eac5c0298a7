//! Admission that refuses the control loops' writes of single objects, for ever. The driver's own writes pass.

use std::{collections::BTreeMap, time::Duration};

use serde_json::Value;
use xebec_api::{Status, meta};

use super::kind;

/// Where a DaemonSet's pod names its node.
pub(super) const DAEMON_NODE: &str = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/matchFields/0/values/0";

/// How the writes of one object fail.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    /// The time after which a webhook that never answers is given up; without one, a policy denies at once.
    pub webhook_timeout: Option<Duration>,
    pub writes: RefusedWrites,
}

/// Which writes of the object fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedWrites {
    All,
    /// All but its creation and changes of its owners.
    UpdatesAndDeletions,
    /// Nor its deletion.
    Updates,
    Deletions,
    /// A pod's binding to a node.
    Binding,
}

impl Refusal {
    /// Whether it refuses a write. A creation has no `old` object, and a deletion no `new` one.
    fn covers(self, old: Option<&Value>, new: Option<&Value>) -> bool {
        let owners = |object| meta::list_at(object, &["metadata", "ownerReferences"]);
        match (old, new) {
            _ if self.writes == RefusedWrites::All => true,
            (Some(old), Some(new)) if self.writes == RefusedWrites::Binding => {
                old["spec"]["nodeName"] != new["spec"]["nodeName"]
            }
            _ if self.writes == RefusedWrites::Binding => false,
            (None, _) => false,
            (Some(old), Some(new)) => self.writes != RefusedWrites::Deletions && owners(old) == owners(new),
            (Some(_), None) => self.writes != RefusedWrites::Updates,
        }
    }

    pub fn status(self, object: &Value) -> Status {
        if self.webhook_timeout.is_some() {
            return Status::internal_error("failed calling webhook \"silent.example.com\": context deadline exceeded");
        }
        let resource = kind(meta::kind(object)).group_resource();
        Status::forbidden(&resource, meta::name(object), "ValidatingAdmissionPolicy 'frozen' denied request")
    }
}

/// A scenario's refused objects. A later object of the same name is refused too.
#[derive(Clone, Default)]
pub struct Refusals(BTreeMap<(String, String), Refusal>);

/// A DaemonSet's pods are known by their node, since each has another name.
fn key(object: &Value) -> (String, String) {
    let name = object.pointer(DAEMON_NODE).and_then(Value::as_str).unwrap_or(meta::name(object));
    (meta::kind(object).to_owned(), name.to_owned())
}

impl Refusals {
    pub fn insert(&mut self, object: &Value, refusal: Refusal) {
        self.0.insert(key(object), refusal);
    }

    pub fn contains(&self, object: &Value) -> bool {
        self.0.contains_key(&key(object))
    }

    /// The number of refused names of a kind, whether or not their objects exist.
    pub fn count(&self, kind: &str) -> usize {
        self.0.keys().filter(|key| key.0 == kind).count()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The refusal that a write meets.
    pub(super) fn of_write(&self, old: Option<&Value>, new: Option<&Value>) -> Option<Refusal> {
        let refusal = self.0.get(&key(old.or(new)?))?;
        refusal.covers(old, new).then_some(*refusal)
    }
}
