//! The owner of a StatefulSet's claims (`persistentVolumeClaimRetentionPolicy`, KEP-1847): none, a pod that is scaled down, or
//! the set. The garbage collector deletes them.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use serde_json::json;

use super::Plan;
use crate::{action::Action, meta};

impl Plan<'_> {
    /// Gives every pod's claims the owner that they are to go with.
    pub(super) fn retention(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        let templates: BTreeSet<&str> = self.spec.volume_claim_templates.iter().flatten().map(meta::name).collect();
        for (ordinal, pod) in &self.pods {
            let owner = self.claims_owner(*ordinal, pod);
            for template in &templates {
                let name = format!("{template}-{}", meta::name(&**pod));
                let claim = self.claims.get(name.as_str());
                actions.extend(claim.and_then(|claim| self.hand(claim, pod, owner.as_ref())));
            }
        }
        actions
    }

    fn claims_owner(&self, ordinal: i64, pod: &Pod) -> Option<OwnerReference> {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref()?;
        let surplus = !(self.start..self.end).contains(&ordinal);
        if surplus && policy.when_scaled.as_deref() == Some("Delete") {
            return Some(meta::controller_reference(pod));
        }
        let with_set = policy.when_deleted.as_deref() == Some("Delete");
        with_set.then(|| meta::controller_reference(&*self.observed.set))
    }

    fn hand(&self, claim: &PersistentVolumeClaim, pod: &Pod, owner: Option<&OwnerReference>) -> Option<Action> {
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
