//! Creates a pod's ResourceClaims from their templates (upstream `pkg/controller/resourceclaim`).
//!
//! For each entry with a template, one reconcile creates the claim, and a later one that sees it records its name in
//! `status.resourceClaimStatuses`. The claims are deleted once the pod is done, and a terminating pod gets no new ones.
//!
//! A claim's name is generated, so it is found by its owner and its `pod-claim-name` annotation, not by the pod's
//! status. A restart between the two writes therefore creates no second claim.
//!
//! The claim for a pod's extended resources is the scheduler's to create, and is deleted here with the others.

pub mod reservations;

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::PodResourceClaimStatus,
        resource::v1::{ResourceClaim, ResourceClaimTemplate},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use serde_json::json;
use xebec_api::EXTENDED_CLAIM;
use xebec_cached_pod::CachedPod;

use crate::{Action, batch::Batch, meta};

/// The annotation that names the entry of `spec.resourceClaims` for which a claim was created.
const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";

/// The entries of `spec.resourceClaims` that name a template, each with that name.
pub fn templates_of(pod: &CachedPod) -> impl Iterator<Item = (&str, &str)> {
    let entries = pod.spec.resource_claims.iter().flatten();
    entries.filter_map(|entry| Some((entry.name.as_str(), entry.resource_claim_template_name.as_deref()?)))
}

/// Whether a pod has, or is to get, a claim of its own.
pub fn has_own_claims(pod: &CachedPod) -> bool {
    templates_of(pod).next().is_some() || reservations::extended_claim_of(pod).is_some()
}

/// Creates the missing claims and records them in the pod's status; deletes them once the pod has terminated. `claims`
/// are those that the pod owns, and `templates` those of its namespace.
#[must_use]
pub fn reconcile(
    pod: &CachedPod,
    claims: &[Arc<ResourceClaim>],
    templates: &[Arc<ResourceClaimTemplate>],
) -> Vec<Action> {
    let by_entry: HashMap<_, _> =
        claims.iter().rev().filter_map(|claim| Some((meta::annotation(&**claim, POD_CLAIM_NAME)?, claim))).collect();
    let generated = |entry: &str| by_entry.get(entry).copied();

    if reservations::is_done(pod) {
        let extended = claims.iter().filter(|claim| meta::annotation(&***claim, EXTENDED_CLAIM) == Some("true"));
        let own = templates_of(pod).filter_map(|(entry, _)| generated(entry)).chain(extended);
        let live = own.filter(|claim| !meta::is_deleting(&***claim));
        return live.map(|claim| Action::delete(&**claim)).collect();
    }
    if meta::is_deleting(pod) {
        return Vec::new();
    }

    let before = &pod.allocation.resource_claims;
    let mut statuses = before.clone();
    let mut batch = Batch::default();
    for (entry, template_name) in templates_of(pod) {
        if let Some(claim) = generated(entry) {
            let status =
                PodResourceClaimStatus { name: entry.to_owned(), resource_claim_name: claim.metadata.name.clone() };
            if !statuses.contains(&status) {
                statuses.retain(|other| other.name != entry);
                statuses.push(status);
            }
        } else if let Some(template) = templates.iter().find(|template| meta::name(&***template) == template_name) {
            batch.fill(std::iter::once_with(|| Action::create(&from_template(pod, entry, template))));
        } else {
            let message = format!("PodResourceClaim {entry}: resource claim template {template_name:?} not found");
            batch.fill([Action::warning(pod, "FailedResourceClaimCreation", message)]);
        }
    }

    let mut actions = batch.finish();
    if statuses != *before {
        actions.push(Action::patch_status(pod, json!({ "resourceClaimStatuses": statuses })));
    }
    actions
}

fn from_template(pod: &CachedPod, entry: &str, template: &ResourceClaimTemplate) -> ResourceClaim {
    let given = template.spec.metadata.clone().unwrap_or_default();
    let mut annotations = given.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME.to_owned(), entry.to_owned());

    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-{entry}-", meta::name(pod))),
        namespace: pod.metadata.namespace.clone(),
        labels: given.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![OwnerReference { block_owner_deletion: None, ..meta::controller_reference(pod) }]),
        ..ObjectMeta::default()
    };
    ResourceClaim { metadata, spec: template.spec.spec.clone(), status: None }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{parse, printed, written};

    fn pod(status: &Value) -> Arc<CachedPod> {
        let spec = json!({ "containers": [], "resourceClaims": [{ "name": "gpu", "resourceClaimTemplateName": "t" }] });
        parse(json!({ "metadata": { "name": "p", "uid": "p" }, "spec": spec, "status": status }))
    }

    #[test]
    fn a_claim_is_created_once_recorded_and_deleted_when_its_pod_terminates() {
        let templates = [parse(json!({ "metadata": { "name": "t" }, "spec": { "spec": {} } }))];
        let new = pod(&json!({}));
        assert!(printed(&reconcile(&new, &[], &[]))[0].starts_with("event FailedResourceClaimCreation"));
        let mut claim = written(&reconcile(&new, &[], &templates)).clone();
        assert_eq!(claim["metadata"]["generateName"], "p-gpu-");
        claim["metadata"]["name"] = json!("p-gpu-x");
        let claims = [parse(claim)];
        let status = written(&reconcile(&new, &claims, &templates))["status"].clone();
        assert_eq!(status["resourceClaimStatuses"], json!([{ "name": "gpu", "resourceClaimName": "p-gpu-x" }]));
        assert!(reconcile(&pod(&status), &claims, &templates).is_empty());
        let done = reconcile(&pod(&json!({ "phase": "Succeeded" })), &claims, &templates);
        assert_eq!(printed(&done), ["delete resourceclaims.resource.k8s.io p-gpu-x"]);
    }

    #[test]
    fn the_claim_for_extended_resources_is_used_by_its_pod_and_deleted_when_that_terminates() {
        let claims = [parse(json!({ "metadata": { "name": "x", "annotations": { EXTENDED_CLAIM: "true" } } }))];
        let pod = |phase: &str| -> Arc<CachedPod> {
            parse(json!({ "status": { "phase": phase, "extendedResourceClaimStatus": { "resourceClaimName": "x" } } }))
        };

        let running = pod("Running");
        assert!(has_own_claims(&running) && reservations::claims_of(&running).contains("x"));
        assert!(reconcile(&running, &claims, &[]).is_empty());
        assert_eq!(printed(&reconcile(&pod("Failed"), &claims, &[])), ["delete resourceclaims.resource.k8s.io x"]);
    }
}
