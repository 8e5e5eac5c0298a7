//! A depth-first search for devices on one node. It finds upstream's solution: the first in the order of requests,
//! alternatives and devices.

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeMap,
    rc::Rc,
};

use serde_json::{Value, json};

use super::{
    DeviceInventory,
    pools::{PoolDevice, Reachable},
    requests::{AllocationError, Alternative, DEVICES_PER_CLAIM_MAX, DEVICES_PER_POD_MAX, Request},
};
use crate::snapshot::NodeInfo;

/// Steps of the search on one node. A step is one device tried, or one unit of CEL cost.
const STEPS_PER_NODE_MAX: u64 = 2_000_000;
/// Steps on all nodes in one scheduling attempt, during which other pods wait.
pub(super) const STEPS_PER_ATTEMPT_MAX: u64 = 20_000_000;

/// One device for one request.
#[derive(Clone, Copy)]
pub(super) struct Pick<'r> {
    pub(super) request: &'r Request<'r>,
    /// The position of the chosen alternative.
    pub(super) choice: usize,
    pub(super) device: PoolDevice<'r>,
}

impl<'r> Pick<'r> {
    pub(super) fn alternative(&self) -> &'r Alternative<'r> {
        &self.request.alternatives[self.choice]
    }
}

/// A device that an alternative selects. An error of a selector counts only if the search gets as far as its device.
type Candidate<'r> = Result<Pick<'r>, AllocationError>;

struct Search<'r> {
    inventory: &'r DeviceInventory,
    requests: &'r [Request<'r>],
    reachable: Reachable<'r>,
    /// By the positions of a request and its alternative.
    candidates: BTreeMap<(usize, usize), Rc<[Candidate<'r>]>>,
    picks: Vec<Pick<'r>>,
    steps_left: Cell<u64>,
}

/// Devices for all `requests`, at the expense of the attempt's `steps_left`.
pub(super) fn allocate<'r>(
    inventory: &'r DeviceInventory,
    requests: &'r [Request<'r>],
    node: &NodeInfo,
    steps_left: &Cell<u64>,
) -> Result<Vec<Pick<'r>>, AllocationError> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }

    let granted = steps_left.get().min(STEPS_PER_NODE_MAX);
    let mut search = Search {
        inventory,
        requests,
        reachable: inventory.slices.reachable_from(node),
        candidates: BTreeMap::new(),
        picks: Vec::new(),
        steps_left: Cell::new(granted),
    };
    let is_found = search.satisfy_from(0);
    steps_left.set(steps_left.get() - granted + search.steps_left.get());

    if is_found? { Ok(search.picks) } else { Err(AllocationError::NoDevices) }
}

impl<'r> Search<'r> {
    fn spend(&self, steps: u64) -> Result<(), AllocationError> {
        let left = self.steps_left.get().checked_sub(steps);
        self.steps_left.set(left.unwrap_or(0));
        left.map(drop).ok_or(AllocationError::SearchTooLong)
    }

    /// Satisfies the request at `position`, and all later ones.
    fn satisfy_from(&mut self, position: usize) -> Result<bool, AllocationError> {
        let Some(request) = self.requests.get(position) else { return Ok(true) };
        let of_claim = self.picks.iter().filter(|pick| pick.request.is_of(request.claim)).count();
        let count_max = (DEVICES_PER_CLAIM_MAX - of_claim).min(DEVICES_PER_POD_MAX - self.picks.len());

        for (choice, alternative) in request.alternatives.iter().enumerate() {
            if !self.candidates.contains_key(&(position, choice)) {
                self.candidates.insert((position, choice), self.select(request, choice)?.into());
            }
            let candidates = Rc::clone(&self.candidates[&(position, choice)]);

            let count = alternative.count.unwrap_or(candidates.len());
            if (1..=count_max).contains(&count) && self.pick(position, &candidates, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` more of the candidates, in their order: another order would be the same solution.
    fn pick(&mut self, position: usize, candidates: &[Candidate<'r>], count: usize) -> Result<bool, AllocationError> {
        if count == 0 {
            return self.satisfy_from(position + 1);
        }

        for (index, candidate) in candidates.iter().enumerate() {
            // A candidate is compared with every earlier pick.
            self.spend(1 + self.picks.len() as u64)?;
            let pick = candidate.clone()?;
            if candidates.len() - index < count || self.is_picked(pick) || !self.meets_constraints(pick)? {
                continue;
            }

            self.picks.push(pick);
            if self.pick(position, &candidates[index + 1..], count - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    fn select(&self, request: &'r Request<'r>, choice: usize) -> Result<Vec<Candidate<'r>>, AllocationError> {
        let alternative = &request.alternatives[choice];
        let wants_all = alternative.count.is_none();
        if wants_all && let Some(pool) = &self.reachable.unusable_pool {
            return Err(
                request.invalid(&format!("asks for all devices, but resource pool {pool} is incomplete or invalid"))
            );
        }

        let mut candidates = Vec::new();
        for &device in &self.reachable.devices {
            self.spend(1)?;
            let is_taken = !alternative.admin_access && self.inventory.taken.contains_key(&device.id());
            if is_taken && !wants_all {
                continue;
            }

            let pick = Pick { request, choice, device };
            match self.is_selected(pick) {
                Ok(false) => {}
                Ok(true) if is_taken => return Ok(Vec::new()),
                Ok(true) => candidates.push(Ok(pick)),
                Err(error) if wants_all => return Err(error),
                Err(error) => candidates.push(Err(error)),
            }
        }
        Ok(candidates)
    }

    fn is_selected(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let json = OnceCell::<Value>::new();
        for selector in &pick.alternative().selectors {
            let (matches, cost) =
                pick.request.evaluate(selector, pick.device, json.get_or_init(|| json!(pick.device.device)));
            self.spend(cost)?;
            if !matches? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// With admin access, a device may be one that another claim has.
    fn is_picked(&self, pick: Pick<'r>) -> bool {
        let mut same_device = self.picks.iter().filter(|other| std::ptr::eq(other.device.device, pick.device.device));
        same_device.any(|other| !pick.alternative().admin_access || other.request.is_of(pick.request.claim))
    }

    fn meets_constraints(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let claim = pick.request.claim;
        for constraint in claim.spec.devices.iter().flat_map(|devices| devices.constraints.iter().flatten()) {
            self.spend(1)?;
            let name =
                constraint.match_attribute.as_ref().ok_or_else(|| pick.request.invalid("unsupported constraint"))?;
            let applies = |pick: &Pick<'r>| pick.request.is_listed(pick.alternative(), constraint.requests.as_ref());
            if !applies(&pick) {
                continue;
            }

            // The earlier picks agree with each other, so one of them stands for all.
            let value = pick.device.attribute(name);
            let earlier =
                self.picks.iter().rev().take_while(|other| other.request.is_of(claim)).find(|other| applies(other));
            if value.is_some() && earlier.is_none_or(|other| other.device.attribute(name) == value) {
                continue;
            }
            return match pick.alternative().count {
                Some(_) => Ok(false),
                None => Err(pick.request.invalid("asks for all devices, but they do not meet the claim's constraints")),
            };
        }
        Ok(true)
    }
}
