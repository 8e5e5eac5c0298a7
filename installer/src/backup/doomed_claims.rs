//! The claims in a snapshot that the controllers would delete without any further order: with their namespace, with their owners, or
//! in a StatefulSet's scale-down. What cannot be decoded counts as an object that stays.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::Result;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use xebec_api::codec;

use super::{snapshot, volumes::Stored};

/// Levels of owners that are followed. Each takes one pass over the snapshot.
const DEPTH_MAX: usize = 6;

/// The objects that have the name of an owner. A reference names no resource, so its owner's key is not known.
#[derive(Default)]
struct Owners {
    by_uid: BTreeMap<String, ObjectMeta>,
    /// The names of those that cannot be decoded.
    unreadable: BTreeSet<String>,
}

/// Returns their UIDs.
pub(super) fn find(snapshot: &Path, claims: &Stored, namespaces: &Stored) -> Result<BTreeSet<String>> {
    let mut claims: Vec<_> = claims.values().filter_map(|stored| metadata(stored)).collect();
    let owners = Owners::read(snapshot, &claims)?;

    let is_in_terminating_namespace = |claim: &ObjectMeta| {
        let namespace = claim.namespace.as_ref().and_then(|name| metadata(namespaces.get(name)?));
        namespace.is_some_and(|namespace| namespace.deletion_timestamp.is_some())
    };
    claims.retain(|claim| is_in_terminating_namespace(claim) || is_scaled_down(claim) || owners.doom(claim, DEPTH_MAX));
    Ok(claims.into_iter().filter_map(|claim| claim.uid).collect())
}

fn metadata(stored: &[u8]) -> Option<ObjectMeta> {
    serde_json::from_value(codec::decode_any(stored).ok()?.get_mut("metadata")?.take()).ok()
}

fn references(object: &ObjectMeta) -> &[OwnerReference] {
    object.owner_references.as_deref().unwrap_or_default()
}

/// A StatefulSet gives a claim to its pod once that is beyond the replicas. An ephemeral volume's claim has its pod as its owner too,
/// and its name begins with the pod's.
fn is_scaled_down(claim: &ObjectMeta) -> bool {
    let name = claim.name.as_deref().unwrap_or_default();
    references(claim).iter().any(|owner| owner.kind == "Pod" && !name.starts_with(&format!("{}-", owner.name)))
}

fn last_segment(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

impl Owners {
    fn read(snapshot: &Path, claims: &[ObjectMeta]) -> Result<Self> {
        let mut owners = Self::default();
        let mut wanted: Vec<OwnerReference> = claims.iter().flat_map(references).cloned().collect();

        for _ in 0..DEPTH_MAX {
            if wanted.is_empty() {
                break;
            }
            let names: BTreeSet<_> = wanted.iter().map(|owner| owner.name.as_str()).collect();
            let uids: BTreeSet<_> = wanted.iter().map(|owner| owner.uid.as_str()).collect();

            let mut next = Vec::new();
            for (key, stored) in snapshot::select(snapshot, |key| names.contains(last_segment(key)))? {
                let Some(object) = metadata(&stored) else {
                    owners.unreadable.insert(last_segment(&key).to_owned());
                    continue;
                };
                if let Some(uid) = object.uid.clone().filter(|uid| uids.contains(uid.as_str())) {
                    next.extend_from_slice(references(&object));
                    owners.by_uid.insert(uid, object);
                }
            }

            next.retain(|owner| !owners.by_uid.contains_key(&owner.uid));
            wanted = next;
        }
        Ok(owners)
    }

    /// Whether the object is terminating, or the garbage collector would delete it.
    fn doom(&self, object: &ObjectMeta, depth: usize) -> bool {
        let goes = |reference: &OwnerReference| match self.by_uid.get(&reference.uid) {
            Some(owner) => self.doom(owner, depth - 1),
            None => !self.unreadable.contains(&reference.name),
        };
        let owners = references(object);
        object.deletion_timestamp.is_some() || (depth > 0 && !owners.is_empty() && owners.iter().all(goes))
    }
}
