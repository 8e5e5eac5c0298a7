//! A pod's claims at each extension point: waiting, filtering, scoring, deallocation and binding.

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{AllocationResult, ResourceClaim, ResourceClaimConsumerReference},
};

use super::{
    DeviceInventory,
    allocation::allocation,
    inventory::allocation_of,
    pools::selects,
    requests::{self, AllocationError, Request},
    search::{self, Pick, STEPS_PER_ATTEMPT_MAX},
};
use crate::{NodeInfo, PodInfo, Reason, Snapshot, Unfit};

/// Pods that share one claim, as the API allows.
const CONSUMERS_MAX: usize = 256;
/// Alternatives of one request, as the API allows.
const ALTERNATIVES_MAX: i64 = 8;

const NOT_AVAILABLE: &str = "resourceclaim not available on the node";
const IN_USE: &str = "resourceclaim in use";
const FILTER_ERROR: &str = "running \"DynamicResources\"";
/// How this plugin's reasons begin. `Reason` is released, and so cannot have variants for them.
const REASONS: [&str; 5] = ["resourceclaim ", "request ", "cannot allocate", "timed out", FILTER_ERROR];

pub(crate) fn is_device_reason(text: &str) -> bool {
    REASONS.iter().any(|start| text.starts_with(start))
}

pub(crate) fn is_device_error(text: &str) -> bool {
    text.starts_with(FILTER_ERROR)
}

/// Why a pod is not tried yet (upstream's PreEnqueue).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimProblem {
    /// A claim is being created, listed or written. That ends without a user.
    #[error("resourceclaim not ready yet")]
    NotReady,
    /// The pod names a claim that does not exist.
    #[error("resourceclaim {0:?} not found")]
    NotFound(String),
    /// No further pod may use a claim that is being deleted.
    #[error("resourceclaim {0:?} is being deleted")]
    Deleting(String),
    /// The pod's status names a claim that the pod does not own.
    #[error("resourceclaim {0:?} was not created for this pod")]
    Foreign(String),
}

/// A claim to reserve for a pod before it is bound.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClaimStep {
    /// The version that the decision rests on.
    pub claim: Arc<ResourceClaim>,
    /// The devices that it gets, unless it has some.
    pub allocation: Option<AllocationResult>,
}

fn claims_of<'a>(inventory: &'a DeviceInventory, pod: &PodInfo) -> Result<Vec<&'a Arc<ResourceClaim>>, ClaimProblem> {
    let mut claims = Vec::new();
    let mut names = BTreeSet::new();
    for entry in pod.spec.resource_claims.iter().flatten() {
        let is_generated = entry.resource_claim_name.is_none();
        let name = if is_generated {
            pod.generated_claims.get(&entry.name).ok_or(ClaimProblem::NotReady)?
        } else {
            &entry.resource_claim_name
        };
        // A status without a name says that no claim is needed.
        let Some(name) = name else { continue };

        let claim = match inventory.claims.get(&(pod.namespace.clone(), name.clone())) {
            Some(claim) if inventory.is_synced && !inventory.is_assumed(claim) => claim,
            None if inventory.is_synced && !is_generated => return Err(ClaimProblem::NotFound(name.clone())),
            _ => return Err(ClaimProblem::NotReady),
        };
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(ClaimProblem::Deleting(name.clone()));
        }
        let mut owners = claim.metadata.owner_references.iter().flatten();
        if is_generated && !owners.any(|owner| owner.controller == Some(true) && owner.uid == pod.uid) {
            return Err(ClaimProblem::Foreign(name.clone()));
        }

        if names.insert(name) {
            claims.push(claim);
        }
    }
    Ok(claims)
}

fn other_consumers<'a>(
    claim: &'a ResourceClaim,
    pod: &PodInfo,
) -> impl Iterator<Item = &'a ResourceClaimConsumerReference> {
    let consumers = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
    consumers.filter(|consumer| consumer.uid != pod.uid)
}

fn is_available(claim: &ResourceClaim, node: &NodeInfo) -> bool {
    allocation_of(claim)
        .and_then(|allocation| allocation.node_selector.as_ref())
        .is_none_or(|nodes| selects(nodes, node))
}

/// One pod's claims, for one pass over the nodes.
pub(crate) struct PodClaims<'a> {
    inventory: &'a DeviceInventory,
    claims: Vec<&'a Arc<ResourceClaim>>,
    requests: Vec<Request<'a>>,
    steps_left: Cell<u64>,
}

impl<'a> PodClaims<'a> {
    /// Fails with the reason that holds on every node.
    pub(crate) fn new(snapshot: &'a Snapshot, pod: &PodInfo) -> Result<Self, Reason> {
        let inventory = &snapshot.devices;
        let claims = claims_of(inventory, pod).map_err(|problem| Reason::Claim(problem.to_string()))?;
        if claims.iter().any(|claim| other_consumers(claim, pod).count() >= CONSUMERS_MAX) {
            return Err(Reason::Claim(IN_USE.to_owned()));
        }

        let unallocated = claims.iter().map(|&claim| &**claim).filter(|claim| allocation_of(claim).is_none());
        let requests = requests::resolve(inventory, unallocated).map_err(|error| Reason::Claim(error.to_string()))?;
        Ok(Self { inventory, claims, requests, steps_left: Cell::new(STEPS_PER_ATTEMPT_MAX) })
    }

    fn allocate(&self, node: &NodeInfo) -> Result<Vec<Pick<'_>>, AllocationError> {
        search::allocate(self.inventory, &self.requests, node, &self.steps_left)
    }

    pub(crate) fn refusal(&self, node: &NodeInfo) -> Option<Reason> {
        match self.allocate(node) {
            Err(error) => Some(Reason::Claim(error.to_string())),
            Ok(_) if self.claims.iter().all(|claim| is_available(claim, node)) => None,
            Ok(_) => Some(Reason::Claim(NOT_AVAILABLE.to_owned())),
        }
    }

    /// For each node, higher the earlier the alternatives that it can give. Empty if the pod has none.
    pub(crate) fn preferences(&self, nodes: &[&Arc<NodeInfo>]) -> Vec<i64> {
        if self.requests.iter().all(|request| request.alternatives.len() < 2) {
            return Vec::new();
        }

        let preference = |node: &&Arc<NodeInfo>| {
            let mut picks = self.allocate(node).unwrap_or_default();
            picks.dedup_by_key(|pick| std::ptr::from_ref(pick.request));
            picks.retain(|pick| pick.alternative().name != pick.request.name);
            picks.iter().map(|pick| ALTERNATIVES_MAX - pick.choice as i64).sum()
        };
        nodes.iter().map(preference).collect()
    }
}

fn with_claims(pod: &Pod) -> Option<PodInfo> {
    pod.spec.as_ref()?.resource_claims.as_ref()?.first()?;
    Some(PodInfo::new(pod))
}

impl Snapshot {
    /// The devices and their claims, to keep them current.
    pub fn devices_mut(&mut self) -> &mut DeviceInventory {
        &mut self.devices
    }

    /// What the pod has to wait for before it is tried.
    pub fn claim_problem(&self, pod: &Pod) -> Option<ClaimProblem> {
        claims_of(&self.devices, &with_claims(pod)?).err()
    }

    /// The writes that give a pod its devices on `node`. `None` if it cannot have them there.
    pub fn claim_steps(&self, pod: &Pod, node: &str) -> Option<Vec<ClaimStep>> {
        let Some(pod) = with_claims(pod) else { return Some(Vec::new()) };
        let claims = PodClaims::new(self, &pod).ok()?;
        let picks = claims.allocate(self.node(node)?).ok()?;

        let step = |&claim: &&Arc<ResourceClaim>| ClaimStep {
            claim: Arc::clone(claim),
            allocation: allocation_of(claim).is_none().then(|| allocation(claim, &picks)),
        };
        Some(claims.claims.iter().map(step).collect())
    }

    /// A claim that no other pod uses, and whose devices keep this pod from a node on which it would fit.
    pub fn claim_to_deallocate(&self, pod: &Pod, unfit: &Unfit) -> Option<Arc<ResourceClaim>> {
        let pod = with_claims(pod)?;
        let only_reason = [Reason::Claim(NOT_AVAILABLE.to_owned())];
        let refused = unfit.refused.iter().filter(|(_, reasons)| **reasons == only_reason);
        let nodes: Vec<_> = refused.filter_map(|(name, _)| self.node(name)).collect();

        let mut unshared = claims_of(&self.devices, &pod)
            .ok()?
            .into_iter()
            .filter(|claim| other_consumers(claim, &pod).next().is_none());
        unshared.find(|claim| nodes.iter().any(|node| !is_available(claim, node))).cloned()
    }
}
