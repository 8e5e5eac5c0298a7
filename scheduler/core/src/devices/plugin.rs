//! A pod's claims at each extension point: waiting, filtering, scoring, deallocation and binding.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::PodExtendedResourceClaimStatus,
    resource::v1::{AllocationResult, ResourceClaim, ResourceClaimConsumerReference},
};

use super::{
    DeviceBinding, DeviceInventory,
    allocation::allocation,
    binding,
    extended::{self, OwnRequest},
    inventory::{allocation_of, is_controlled_by},
    pools::selects,
    requests::{AllocationError, Request, Resolver},
    search::{self, Pick},
    steps::Budget,
};
use crate::{NodeInfo, PodInfo, Snapshot, decide::Unfit, reason::Reason};

/// Pods that share one claim, as the API allows.
const CONSUMERS_MAX: usize = 256;
/// Alternatives of one request, as the API allows.
const ALTERNATIVES_MAX: i64 = 8;

const IN_USE: &str = "resourceclaim in use";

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

/// The writes that give a pod its devices on one node.
#[derive(Clone, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "internal")]
pub struct ClaimPlan {
    /// Of the claims that the pod names.
    pub steps: Vec<ClaimStep>,
    /// Whether classes provide some of the pod's extended resources, on this node or on others.
    pub has_device_resources: bool,
    /// For those that this node's device plugins lack.
    pub own_claim: Option<OwnClaim>,
}

/// The claim that the scheduler creates for a pod's extended resources.
#[derive(Clone, Debug)]
#[allow(clippy::exhaustive_structs, reason = "internal")]
pub struct OwnClaim {
    /// Its claim does not exist yet, and has a placeholder for a UID.
    pub step: ClaimStep,
    /// For the pod's status.
    pub status: PodExtendedResourceClaimStatus,
}

fn may_need_devices(pod: &PodInfo) -> bool {
    let has_claims = pod.spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty());
    has_claims || extended::has_extended_resources(&pod.spec)
}

fn claims_of<'a>(inventory: &'a DeviceInventory, pod: &PodInfo) -> Result<Vec<&'a Arc<ResourceClaim>>, ClaimProblem> {
    if !inventory.is_synced && !pod.device_resources.is_empty() {
        return Err(ClaimProblem::NotReady);
    }

    let statuses = pod.allocation.resource_claims.iter();
    let generated: BTreeMap<_, _> = statuses.map(|status| (&status.name, &status.resource_claim_name)).collect();

    let mut claims = Vec::new();
    let mut names = BTreeSet::new();
    for entry in pod.spec.resource_claims.iter().flatten() {
        let is_generated = entry.resource_claim_name.is_none();
        let name = if is_generated {
            *generated.get(&entry.name).ok_or(ClaimProblem::NotReady)?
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
        if is_generated && !is_controlled_by(claim, &pod.uid) {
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

/// Whether a claim's allocation, if it has one, allows a further pod on the node.
fn is_available(inventory: &DeviceInventory, claim: &ResourceClaim, node: &NodeInfo) -> bool {
    let Some(allocation) = allocation_of(claim) else { return true };
    allocation.node_selector.as_ref().is_none_or(|nodes| selects(nodes, node))
        && !matches!(binding::state(claim, allocation, inventory.binding_cutoff), DeviceBinding::Failed(_))
}

/// One pod's claims, for one pass over the nodes.
pub(crate) struct PodClaims<'a> {
    inventory: &'a DeviceInventory,
    claims: Vec<&'a Arc<ResourceClaim>>,
    /// Those of its unallocated claims, and then one for each of `own_requests`.
    requests: Vec<Request<'a>>,
    /// For a node without device plugins.
    own_requests: Vec<OwnRequest>,
    budget: Budget,
}

impl<'a> PodClaims<'a> {
    /// Fails with the reason that holds on every node.
    pub(crate) fn new(snapshot: &'a Snapshot, pod: &PodInfo) -> Result<Self, Reason> {
        let inventory = &snapshot.devices;
        let claims = claims_of(inventory, pod).map_err(|problem| Reason::Devices(problem.to_string()))?;
        if claims.iter().any(|claim| other_consumers(claim, pod).count() >= CONSUMERS_MAX) {
            return Err(Reason::Devices(IN_USE.to_owned()));
        }

        let mut resolver = Resolver::new(inventory);
        let unallocated = claims.iter().copied().filter(|claim| allocation_of(claim).is_none());
        let mut requests = resolver.requests(unallocated)?;

        let own_requests = extended::own_requests(inventory, pod);
        if !own_requests.is_empty() {
            let claim = Arc::new(extended::own_claim(pod, &[]));
            for own in &own_requests {
                requests.push(resolver.own_request(&claim, own)?);
            }
        }
        Ok(Self { inventory, claims, requests, own_requests, budget: Budget::of_attempt() })
    }

    fn allocate(&self, node: &NodeInfo) -> Result<Vec<Pick<'_>>, AllocationError> {
        let needed =
            self.requests.iter().filter(|request| request.resource.as_ref().is_none_or(|name| node.lacks(name)));
        search::allocate(self.inventory, needed.collect(), node, &self.budget)
    }

    pub(crate) fn refusal(&self, node: &NodeInfo) -> Option<Reason> {
        match self.allocate(node) {
            Err(error) => Some(error.into()),
            Ok(_) if self.claims.iter().all(|claim| is_available(self.inventory, claim, node)) => None,
            Ok(_) => Some(Reason::DevicesElsewhere),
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

    /// Of the devices that provide one of the pod's extended resources on a node: how many are allocated, and how many there are.
    pub(crate) fn utilization(&self, resource: &str, node: &NodeInfo) -> Option<(i64, i64)> {
        let request = self.requests.iter().find(|request| request.resource.as_deref() == Some(resource))?;
        search::count(self.inventory, request, node, &self.budget).ok()
    }

    fn own_claim(&self, pod: &PodInfo, picks: &[Pick<'_>], node: &NodeInfo) -> Option<OwnClaim> {
        let pick = picks.iter().find(|pick| pick.request.resource.is_some())?;
        let allocation = allocation(&pick.request.claim, picks, &node.name);

        let requests: Vec<_> = self.own_requests.iter().filter(|request| node.lacks(&request.resource)).collect();
        let step = ClaimStep { claim: Arc::new(extended::own_claim(pod, &requests)), allocation: Some(allocation) };
        Some(OwnClaim { step, status: extended::claim_status(pod, &requests) })
    }
}

impl Snapshot {
    /// The devices and their claims, to keep them current.
    pub fn devices_mut(&mut self) -> &mut DeviceInventory {
        &mut self.devices
    }

    /// Fails with what the pod has to wait for before it is tried.
    #[doc(hidden)]
    pub fn check_claims(&self, pod: &PodInfo) -> Result<(), ClaimProblem> {
        if may_need_devices(pod) { claims_of(&self.devices, pod).map(drop) } else { Ok(()) }
    }

    /// The writes that give a pod its devices on `node`. `None` if it cannot have them there.
    #[doc(hidden)]
    pub fn claim_plan(&self, pod: &PodInfo, node: &str) -> Option<ClaimPlan> {
        if !may_need_devices(pod) {
            return Some(ClaimPlan::default());
        }

        let node = self.node(node)?;
        let claims = PodClaims { budget: Budget::of_repetition(), ..PodClaims::new(self, pod).ok()? };
        let picks = claims.allocate(node).ok()?;

        let step = |&claim: &&Arc<ResourceClaim>| ClaimStep {
            claim: Arc::clone(claim),
            allocation: allocation_of(claim).is_none().then(|| allocation(claim, &picks, &node.name)),
        };
        Some(ClaimPlan {
            steps: claims.claims.iter().map(step).collect(),
            has_device_resources: !pod.device_resources.is_empty(),
            own_claim: claims.own_claim(pod, &picks, node),
        })
    }

    /// Whether this copy's deadline has cut a search for devices short, so that the next attempt may succeed without any change.
    /// A search that has only used up its steps would do so again.
    #[doc(hidden)]
    pub fn has_timed_out(&self, unfit: &Unfit) -> bool {
        self.devices.is_past_deadline() && unfit.refused.values().flatten().any(|one| *one == Reason::SearchTooLong)
    }

    /// A claim that no other pod uses, and whose devices keep this pod from a node on which it would fit.
    #[doc(hidden)]
    pub fn blocking_claim(&self, pod: &PodInfo, unfit: &Unfit) -> Option<Arc<ResourceClaim>> {
        if !may_need_devices(pod) {
            return None;
        }

        let only_reason = [Reason::DevicesElsewhere];
        let refused = unfit.refused.iter().filter(|(_, reasons)| **reasons == only_reason);
        let nodes: Vec<_> = refused.filter_map(|(name, _)| self.node(name)).collect();

        let mut unshared = claims_of(&self.devices, pod)
            .ok()?
            .into_iter()
            .filter(|claim| other_consumers(claim, pod).next().is_none());
        unshared.find(|claim| nodes.iter().any(|node| !is_available(&self.devices, claim, node))).cloned()
    }
}
