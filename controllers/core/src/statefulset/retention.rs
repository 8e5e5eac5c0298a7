//! The owner of a StatefulSet's claims (`persistentVolumeClaimRetentionPolicy`, KEP-1847): none, a pod that is scaled down, or
//! the set. The garbage collector deletes them.

use k8s_openapi::{api::core::v1::PersistentVolumeClaim, apimachinery::pkg::apis::meta::v1::OwnerReference};
use serde_json::json;
use xebec_cached_pod::CachedPod;

use super::Plan;
use crate::{action::Action, meta};

impl Plan<'_> {
    /// Gives a pod's claims the owner that they are to go with.
    pub(super) fn retention(&self, ordinal: i64, pod: &CachedPod) -> Vec<Action> {
        let owner = self.claims_owner(ordinal, pod);
        let claims = self.claims_of(meta::name(pod)).into_iter();
        let mut actions: Vec<_> = claims.filter_map(|claim| self.hand(claim, pod, owner.as_ref())).collect();

        // Upstream reports the change as one of the pod, unless the pod is new or about to be deleted.
        if !actions.is_empty() && self.is_healthy(pod) && !self.is_surplus(ordinal) {
            actions.push(self.success("SuccessfulUpdate", "Update", pod));
        }
        actions
    }

    /// Whether this ordinal's claims are to be deleted with its pod.
    pub(super) fn takes_claims(&self, ordinal: i64) -> bool {
        self.deletes_when_scaled() && self.is_surplus(ordinal)
    }

    /// Whether a missing pod's claim belongs to its predecessor, so that the garbage collector is about to delete it.
    pub(super) fn is_stale(&self, claim: &PersistentVolumeClaim, pod: &str) -> bool {
        let mut owners = claim.metadata.owner_references.iter().flatten();
        self.deletes_when_scaled() && owners.any(|owner| owner.kind == "Pod" && owner.name == pod)
    }

    fn deletes_when_scaled(&self) -> bool {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref();
        policy.is_some_and(|policy| policy.when_scaled.as_deref() == Some("Delete"))
    }

    fn claims_owner(&self, ordinal: i64, pod: &CachedPod) -> Option<OwnerReference> {
        if self.takes_claims(ordinal) {
            return Some(meta::controller_reference(pod));
        }
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref()?;
        let with_set = policy.when_deleted.as_deref() == Some("Delete");
        with_set.then(|| meta::controller_reference(&*self.observed.set))
    }

    fn hand(&self, claim: &PersistentVolumeClaim, pod: &CachedPod, owner: Option<&OwnerReference>) -> Option<Action> {
        let before = claim.metadata.owner_references.clone().unwrap_or_default();
        let ours = |reference: &OwnerReference| {
            reference.uid == meta::uid(&*self.observed.set)
                || reference.kind == "Pod" && reference.name == meta::name(pod)
        };
        let mut after: Vec<_> = before.iter().filter(|reference| !ours(reference)).cloned().collect();
        if after.iter().any(|reference| reference.controller == Some(true)) {
            return None;
        }

        after.extend(owner.cloned());
        let version = &claim.metadata.resource_version;
        let body = json!({ "metadata": { "resourceVersion": version, "ownerReferences": after } });
        (after != before).then(|| Action::patch(claim, body))
    }
}
