//! A depth-first search for devices on one node. It finds upstream's solution: the first in the order of requests,
//! alternatives and devices. Selectors are evaluated as it advances, so the first free device of a large pool costs little.

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeMap,
};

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

/// Comparisons of request names that cost one step.
const NAMES_PER_STEP: usize = 8;
/// Steps between two looks at the attempt's deadline.
const STEPS_PER_CLOCK_READ: u64 = 4_096;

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

/// The candidates of one alternative that have been found so far.
#[derive(Default)]
struct Selection<'r> {
    candidates: Vec<Candidate<'r>>,
    /// The reachable devices that have been looked at.
    scanned: usize,
}

struct Search<'r> {
    inventory: &'r DeviceInventory,
    requests: &'r [Request<'r>],
    reachable: Reachable<'r>,
    /// By the positions of a request and its alternative.
    selections: BTreeMap<(usize, usize), Selection<'r>>,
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

    if inventory.is_past_deadline() {
        return Err(AllocationError::SearchTooLong);
    }

    let granted = steps_left.get().min(STEPS_PER_NODE_MAX);
    let mut search = Search {
        inventory,
        requests,
        reachable: inventory.slices.reachable_from(node),
        selections: BTreeMap::new(),
        picks: Vec::new(),
        steps_left: Cell::new(granted),
    };
    let is_found = search.satisfy_from(0);
    steps_left.set(steps_left.get() - granted + search.steps_left.get());

    if is_found? { Ok(search.picks) } else { Err(AllocationError::NoDevices) }
}

impl<'r> Search<'r> {
    fn spend(&self, steps: u64) -> Result<(), AllocationError> {
        let before = self.steps_left.get();
        let is_late = |left: &u64| {
            left / STEPS_PER_CLOCK_READ != before / STEPS_PER_CLOCK_READ && self.inventory.is_past_deadline()
        };

        let left = before.checked_sub(steps).filter(|left| !is_late(left));
        self.steps_left.set(left.unwrap_or(0));
        left.map(drop).ok_or(AllocationError::SearchTooLong)
    }

    /// Satisfies the request at `position`, and all later ones.
    fn satisfy_from(&mut self, position: usize) -> Result<bool, AllocationError> {
        let Some(request) = self.requests.get(position) else { return Ok(true) };
        let of_claim = self.picks.iter().filter(|pick| pick.request.is_of(request.claim)).count();
        let count_max = (DEVICES_PER_CLAIM_MAX - of_claim).min(DEVICES_PER_POD_MAX - self.picks.len());

        for (choice, alternative) in request.alternatives.iter().enumerate() {
            let count = match alternative.count {
                Some(count) => count,
                None => self.select_all(position, choice)?,
            };
            if (1..=count_max).contains(&count) && self.pick((position, choice), 0, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` more of an alternative's candidates, from `first` on and in their order: another order would be the same
    /// solution.
    fn pick(&mut self, alternative: (usize, usize), first: usize, count: usize) -> Result<bool, AllocationError> {
        if count == 0 {
            return self.satisfy_from(alternative.0 + 1);
        }

        let mut index = first;
        while let Some(candidate) = self.candidate(alternative, index)? {
            index += 1;
            // A candidate is compared with every earlier pick.
            self.spend(1 + self.picks.len() as u64)?;
            let pick = candidate?;

            let are_enough_left = self.candidate(alternative, index + count - 2)?.is_some();
            if !are_enough_left || self.is_picked(pick) || !self.meets_constraints(pick)? {
                continue;
            }

            self.picks.push(pick);
            if self.pick(alternative, index, count - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// An alternative's candidate at `index`; `None` if it has fewer.
    fn candidate(
        &mut self,
        alternative: (usize, usize),
        index: usize,
    ) -> Result<Option<Candidate<'r>>, AllocationError> {
        let (position, choice) = alternative;
        let request = &self.requests[position];

        loop {
            let selection = self.selections.entry(alternative).or_default();
            if let Some(candidate) = selection.candidates.get(index) {
                return Ok(Some(candidate.clone()));
            }
            let Some(&device) = self.reachable.devices.get(selection.scanned) else { return Ok(None) };
            selection.scanned += 1;

            self.spend(1)?;
            let pick = Pick { request, choice, device };
            if self.is_taken(pick) {
                continue;
            }

            let candidate = self.is_selected(pick).map(|is_selected| is_selected.then_some(pick)).transpose();
            self.selections.entry(alternative).or_default().candidates.extend(candidate);
        }
    }

    /// Selects the candidates of an alternative that wants all matching devices, and counts them. It has none if one is taken.
    fn select_all(&mut self, position: usize, choice: usize) -> Result<usize, AllocationError> {
        if let Some(selection) = self.selections.get(&(position, choice)) {
            return Ok(selection.candidates.len());
        }

        let request = &self.requests[position];
        if let Some(pool) = &self.reachable.unusable_pool {
            return Err(
                request.invalid(&format!("asks for all devices, but resource pool {pool} is incomplete or invalid"))
            );
        }

        let mut candidates = Vec::new();
        for &device in &self.reachable.devices {
            self.spend(1)?;
            let pick = Pick { request, choice, device };
            if !self.is_selected(pick)? {
                continue;
            }
            if self.is_taken(pick) {
                candidates.clear();
                break;
            }
            candidates.push(Ok(pick));
        }

        let count = candidates.len();
        self.selections.insert((position, choice), Selection { candidates, scanned: self.reachable.devices.len() });
        Ok(count)
    }

    fn is_taken(&self, pick: Pick<'r>) -> bool {
        !pick.alternative().admin_access && self.inventory.taken.contains_key(&pick.device.id())
    }

    fn is_selected(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let json = OnceCell::new();
        for selector in &pick.alternative().selectors {
            let (matches, cost) = pick.request.evaluate(selector, pick.device, &json);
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
            // Its list of requests is searched for this pick, and at worst for each earlier one.
            let listed = constraint.requests.as_ref().map_or(0, Vec::len);
            self.spend(1 + (listed * (1 + self.picks.len()) / NAMES_PER_STEP) as u64)?;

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
