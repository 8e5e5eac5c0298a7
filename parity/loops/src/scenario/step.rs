//! What a scenario consists of. A step whose object is absent does nothing, so that any step can be left out.

use std::fmt;

use serde_json::Value;
use xebec_apiserver_core::request::Propagation;

use crate::api::Refusal;

/// Selects one of a scenario's objects.
#[derive(Clone, Debug)]
pub enum Target {
    /// By kind and name.
    Named(&'static str, String),
    /// By kind and position, modulo their number.
    Nth(&'static str, usize),
}

impl Target {
    pub fn named(kind: &'static str, name: &str) -> Self {
        Self::Named(kind, name.to_owned())
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Self::Named(kind, _) | Self::Nth(kind, _) => kind,
        }
    }
}

/// What a kubelet reports of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodEvent {
    Exits(i32),
    Restarts,
    TurnsUnready,
    /// It neither starts nor stops any more.
    Hangs,
    /// It is ready, and no longer hangs.
    Recovers,
}

#[derive(Clone, Debug)]
pub enum Step {
    Create(Value),
    /// `kubectl replace`: what controllers have added to the object is lost.
    Replace(Value),
    /// A strategic merge patch of a subresource, or of the object if that is empty.
    Patch(Target, &'static str, Value),
    Delete(Target, Propagation),
    /// A deletion in the foreground, unless a direct or indirect dependent is already being deleted, or is reached on two paths.
    FirstForegroundDelete(Target),
    /// A deletion without a grace period.
    ForceDelete(Target),
    Evict(Target),
    /// Adds an owner reference.
    Own {
        dependent: Target,
        owner: Target,
        blocks: bool,
        /// Whether an owner whose deletion waits for the garbage collector counts as absent.
        skips_waiting_owner: bool,
    },
    /// An event of the nth pod that is on a node and has not ended.
    Pod(usize, PodEvent),
    /// Stops or resumes a node's kubelet.
    Heartbeats {
        node: String,
        sent: bool,
    },
    /// From now on, admission refuses the control loops' writes of this object.
    Refuse(Target, Refusal),
    /// Sets what the metrics APIs show.
    Load(Option<u64>),
    /// The kubelets start and stop pods, and the provisioner creates, expands and deletes volumes.
    Agents,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(object) => write!(f, "Create {object}"),
            Self::Replace(object) => write!(f, "Replace {object}"),
            Self::Patch(target, subresource, patch) => write!(f, "Patch {target:?} {subresource} {patch}"),
            other => write!(f, "{other:?}"),
        }
    }
}
