//! The volume steps that are decided, and that the watch has not shown yet (upstream's assume caches).
//!
//! Without them, pods that are tried in a row would all choose the same free volume, and pods that share a claim different nodes.
//! An assumption ends with the next version of its object: the write is conditional on the version that was seen, so the next one
//! either is that write or makes it fail. It also ends when its pod's attempt fails.

use std::sync::Arc;

use imbl::OrdMap;
use xebec_api::typed::volume;

use super::{Claim, Storage, Volume, VolumeStep, is_reserved};
use crate::snapshot::Snapshot;

/// A namespace and a name.
type ClaimKey = (String, String);

/// Bounded by the claims of the pods whose writes are in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Assumed {
    /// The claim that each volume goes to.
    volumes: OrdMap<String, Assumption<Claim>>,
    /// The node for which each claim's volume is provisioned.
    nodes: OrdMap<ClaimKey, Assumption<String>>,
}

#[derive(Clone, Debug)]
struct Assumption<T> {
    pod_uid: String,
    target: T,
}

fn key_of(claim: &Claim) -> ClaimKey {
    (claim.metadata.namespace.clone().unwrap_or_default(), claim.metadata.name.clone().unwrap_or_default())
}

fn is_same(claim: &Claim, other: &Claim) -> bool {
    let (one, other) = (&claim.metadata, &other.metadata);
    one.uid == other.uid && one.name == other.name && one.namespace == other.namespace
}

fn written_node(claim: &Claim) -> Option<&str> {
    claim.metadata.annotations.as_ref()?.get(volume::SELECTED_NODE).map(String::as_str)
}

/// Returns whether the pod had any.
fn forget<K: Ord + Clone, T: Clone>(assumptions: &mut OrdMap<K, Assumption<T>>, pod_uid: &str) -> bool {
    let of_pod = assumptions.iter().filter(|(_, assumption)| assumption.pod_uid == pod_uid);
    let keys: Vec<K> = of_pod.map(|(key, _)| key.clone()).collect();
    for key in &keys {
        assumptions.remove(key);
    }
    !keys.is_empty()
}

impl Assumed {
    pub(super) fn volume_names(&self) -> impl Iterator<Item = &String> {
        self.volumes.keys()
    }

    pub(super) fn volume_changed(&mut self, name: &str) {
        self.volumes.remove(name);
    }

    pub(super) fn claim_changed(&mut self, key: &ClaimKey) {
        self.nodes.remove(key);
    }
}

impl Storage {
    /// The volume that names a claim, or is about to.
    pub(super) fn reserved_for(&self, claim: &Claim) -> Option<&Volume> {
        if let Some(written) = self.volumes.values().find(|found| is_reserved(found, claim)) {
            return Some(written);
        }

        let (name, _) = self.assumed.volumes.iter().find(|(_, assumption)| is_same(&assumption.target, claim))?;
        self.volumes.get(name)
    }

    /// The node that a claim names for provisioning, or is about to.
    pub(super) fn selected_node<'a>(&'a self, claim: &'a Claim) -> Option<&'a str> {
        written_node(claim).or_else(|| self.assumed.nodes.get(&key_of(claim)).map(|found| found.target.as_str()))
    }

    /// Nothing is assumed of an object that has changed since the decision, since its write will fail.
    fn assume(&mut self, pod_uid: &str, step: &VolumeStep, node: &str) {
        let pod_uid = pod_uid.to_owned();
        match step {
            VolumeStep::Reserve { volume, claim } => {
                let name = volume.metadata.name.clone().unwrap_or_default();
                let is_current = self.volumes.get(&name).is_some_and(|current| Arc::ptr_eq(current, volume));
                if is_current && !is_reserved(volume, claim) {
                    self.assumed.volumes.entry(name).or_insert(Assumption { pod_uid, target: Arc::clone(claim) });
                }
            }
            VolumeStep::Order { claim } => {
                let key = key_of(claim);
                let is_current = self.claims.get(&key).is_some_and(|current| Arc::ptr_eq(current, claim));
                if is_current && written_node(claim).is_none() {
                    self.assumed.nodes.entry(key).or_insert(Assumption { pod_uid, target: node.to_owned() });
                }
            }
        }
    }
}

impl Snapshot {
    /// Notes that the steps of a pod's [plan](Self::volume_plan) for `node` are about to be written.
    #[doc(hidden)]
    pub fn assume_volumes(&mut self, pod_uid: &str, steps: &[VolumeStep], node: &str) {
        for step in steps {
            self.storage_mut().assume(pod_uid, step, node);
        }
    }

    /// Ends what a pod's failed attempt has assumed, and returns whether there was anything.
    #[doc(hidden)]
    pub fn forget_volumes(&mut self, pod_uid: &str) -> bool {
        let Assumed { volumes, nodes } = &mut self.storage_mut().assumed;
        let had_volumes = forget(volumes, pod_uid);
        forget(nodes, pod_uid) || had_volumes
    }

    /// Ends the assumptions of all pods.
    #[doc(hidden)]
    pub fn clear_assumed_volumes(&mut self) {
        self.storage_mut().assumed = Assumed::default();
    }
}
