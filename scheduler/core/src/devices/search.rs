//! A depth-first search for devices on one node. It finds upstream's solution: the first in the order of requests,
//! alternatives and devices. Selectors are evaluated as it advances, so the first free device of a large pool costs little.

use std::{cell::OnceCell, collections::BTreeMap};

use xebec_api::Quantity;

use super::{
    DeviceInventory, capacity,
    ledger::Ledger,
    pools::{PoolDevice, Reachable},
    requests::{AllocationError, Alternative, DEVICES_PER_CLAIM_MAX, DEVICES_PER_POD_MAX, Request},
    steps::{Budget, Steps},
    taints,
};
use crate::node::NodeInfo;

/// Comparisons of request names that cost one step.
const NAMES_PER_STEP: usize = 8;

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

    /// What it takes of each of the device's capacities. `None` if the device cannot give that.
    pub(super) fn consumption(&self) -> Option<Vec<(&'r str, Quantity)>> {
        capacity::consumption(self.alternative().capacity, self.device.device)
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
    requests: Vec<&'r Request<'r>>,
    reachable: Reachable<'r>,
    /// By the positions of a request and its alternative.
    selections: BTreeMap<(usize, usize), Selection<'r>>,
    picks: Vec<Pick<'r>>,
    ledger: Ledger<'r>,
    steps: Steps<'r>,
}

/// Devices for all `requests`, at the expense of `budget`.
pub(super) fn allocate<'r>(
    inventory: &'r DeviceInventory,
    requests: Vec<&'r Request<'r>>,
    node: &NodeInfo,
    budget: &Budget,
) -> Result<Vec<Pick<'r>>, AllocationError> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }
    Search::run(inventory, requests, node, budget, Search::solve)
}

/// Of the devices that a request selects on a node: how many are allocated, and how many there are.
pub(super) fn count<'r>(
    inventory: &'r DeviceInventory,
    request: &'r Request<'r>,
    node: &NodeInfo,
    budget: &Budget,
) -> Result<(i64, i64), AllocationError> {
    Search::run(inventory, Vec::new(), node, budget, |search| {
        let mut allocated = 0;
        let mut total = 0;
        for &device in &search.reachable.devices {
            search.steps.spend(1)?;
            if search.is_selected(Pick { request, choice: 0, device })? {
                allocated += i64::from(inventory.usage.is_allocated(&device.id()));
                total += 1;
            }
        }
        Ok((allocated, total))
    })
}

impl<'r> Search<'r> {
    fn run<T>(
        inventory: &'r DeviceInventory,
        requests: Vec<&'r Request<'r>>,
        node: &NodeInfo,
        budget: &Budget,
        work: impl FnOnce(&mut Self) -> Result<T, AllocationError>,
    ) -> Result<T, AllocationError> {
        if inventory.is_past_deadline() {
            return Err(AllocationError::SearchTooLong);
        }

        let granted = budget.left.get().min(budget.per_node);
        let mut search = Self {
            inventory,
            requests,
            reachable: inventory.slices.reachable_from(node, inventory.gates),
            selections: BTreeMap::new(),
            picks: Vec::new(),
            ledger: Ledger::new(&inventory.usage),
            steps: Steps::new(inventory, granted),
        };
        let result = work(&mut search);
        budget.left.set(budget.left.get() - granted + search.steps.left());
        result
    }

    fn solve(&mut self) -> Result<Vec<Pick<'r>>, AllocationError> {
        if self.satisfy_from(0)? {
            Ok(std::mem::take(&mut self.picks))
        } else if self.reachable.has_invalid_pool {
            Err(AllocationError::InvalidPools)
        } else {
            Err(AllocationError::NoDevices)
        }
    }

    /// Satisfies the request at `position`, and all later ones.
    fn satisfy_from(&mut self, position: usize) -> Result<bool, AllocationError> {
        let Some(&request) = self.requests.get(position) else { return Ok(true) };
        let of_claim = self.picks.iter().filter(|pick| pick.request.is_of(&request.claim)).count();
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
            self.steps.spend(1 + self.picks.len() as u64)?;
            let pick = candidate?;

            let are_enough_left = self.candidate(alternative, index + count - 2)?.is_some();
            if !are_enough_left || self.is_picked(pick) || !self.meets_constraints(pick)? || !self.push(pick)? {
                continue;
            }

            if self.pick(alternative, index, count - 1)? {
                return Ok(true);
            }
            self.picks.pop();
            self.ledger.refund_last();
        }
        Ok(false)
    }

    /// Adds a pick, if the counters and capacities that it needs are left.
    fn push(&mut self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let is_picked = self.picks.iter().any(|other| std::ptr::eq(other.device.device, pick.device.device));
        let is_covered = self.ledger.charge(pick, &self.reachable.pools[pick.device.pool], is_picked, &self.steps)?;
        if is_covered {
            self.picks.push(pick);
        }
        Ok(is_covered)
    }

    /// An alternative's candidate at `index`; `None` if it has fewer.
    fn candidate(
        &mut self,
        alternative: (usize, usize),
        index: usize,
    ) -> Result<Option<Candidate<'r>>, AllocationError> {
        let (position, choice) = alternative;
        let request = self.requests[position];

        loop {
            let selection = self.selections.entry(alternative).or_default();
            if let Some(candidate) = selection.candidates.get(index) {
                return Ok(Some(candidate.clone()));
            }
            let Some(&device) = self.reachable.devices.get(selection.scanned) else { return Ok(None) };
            selection.scanned += 1;

            self.steps.spend(1)?;
            let pick = Pick { request, choice, device };
            if self.is_taken(pick) {
                continue;
            }

            let candidate = self.is_candidate(pick).map(|is_candidate| is_candidate.then_some(pick)).transpose();
            self.selections.entry(alternative).or_default().candidates.extend(candidate);
        }
    }

    /// Selects the candidates of an alternative that wants all matching devices, and counts them. It has none if one is taken
    /// or tainted.
    fn select_all(&mut self, position: usize, choice: usize) -> Result<usize, AllocationError> {
        if let Some(selection) = self.selections.get(&(position, choice)) {
            return Ok(selection.candidates.len());
        }

        let request = self.requests[position];
        if let Some(pool) = &self.reachable.unusable_pool {
            return Err(
                request.invalid(&format!("asks for all devices, but resource pool {pool} is incomplete or invalid"))
            );
        }

        let mut candidates = Vec::new();
        for &device in &self.reachable.devices {
            self.steps.spend(1)?;
            let pick = Pick { request, choice, device };
            if !self.is_selected(pick)? {
                continue;
            }
            if self.is_taken(pick) || self.is_tainted(pick)? {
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
        if pick.device.is_unsupported(self.inventory.gates) {
            return true;
        }
        if pick.alternative().admin_access {
            return false;
        }

        let usage = &self.inventory.usage;
        let id = pick.device.id();
        if pick.device.is_shared() { usage.is_exclusive(&id) } else { usage.is_allocated(&id) }
    }

    fn is_candidate(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        Ok(self.is_selected(pick)? && !self.is_tainted(pick)?)
    }

    /// Whether the device matches the selectors, and is large enough.
    fn is_selected(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let json = OnceCell::new();
        for selector in &pick.alternative().selectors {
            let (matches, cost) = pick.request.evaluate(selector, pick.device, &json);
            self.steps.spend(cost)?;
            if !matches? {
                return Ok(false);
            }
        }

        if pick.alternative().capacity.is_none() && !pick.device.is_shared() {
            return Ok(true);
        }
        self.steps.spend(pick.device.device.capacity.as_ref().map_or(0, BTreeMap::len) as u64)?;
        Ok(pick.consumption().is_some())
    }

    fn is_tainted(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let tolerations = pick.alternative().tolerations;
        let all = self.inventory.taint_rules.taints_of(pick.device, self.inventory.gates);
        self.steps.spend((all.len() * (1 + tolerations.len())) as u64)?;
        Ok(all.into_iter().any(|taint| taints::repels(taint, tolerations)))
    }

    /// Whether an earlier pick has the device for itself. With admin access, it may be one that another claim has.
    fn is_picked(&self, pick: Pick<'r>) -> bool {
        let mut same_device = self.picks.iter().filter(|other| std::ptr::eq(other.device.device, pick.device.device));
        !pick.device.is_shared()
            && same_device.any(|other| !pick.alternative().admin_access || other.request.is_of(&pick.request.claim))
    }

    fn meets_constraints(&self, pick: Pick<'r>) -> Result<bool, AllocationError> {
        let claim = &pick.request.claim;
        for constraint in claim.spec.devices.iter().flat_map(|devices| devices.constraints.iter().flatten()) {
            // Its list of requests is searched for this pick, and at worst for each earlier one.
            let listed = constraint.requests.as_ref().map_or(0, Vec::len);
            self.steps.spend(1 + (listed * (1 + self.picks.len()) / NAMES_PER_STEP) as u64)?;

            let name = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref());
            let name = name.ok_or_else(|| pick.request.invalid("unsupported constraint"))?;
            let applies = |pick: &Pick<'r>| pick.request.is_listed(pick.alternative(), constraint.requests.as_ref());
            if !applies(&pick) {
                continue;
            }

            let value = pick.device.attribute(name);
            let of_claim = self.picks.iter().rev().take_while(|other| other.request.is_of(claim));
            let mut earlier = of_claim.filter(|other| applies(other)).map(|other| other.device.attribute(name));
            let agrees = if constraint.match_attribute.is_some() {
                // The earlier picks agree with each other, so one of them stands for all.
                earlier.next().is_none_or(|other| other == value)
            } else {
                self.steps.spend(self.picks.len() as u64)?;
                earlier.all(|other| other != value)
            };
            if value.is_some() && agrees {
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
