//! What is left during one search: of a pool's shared counters (KEP-4815), and of a shared device's capacities (KEP-5075).
//!
//! A device draws on its pool's counters once, however many shares it has. Each share draws on the device's capacities.

use std::collections::BTreeMap;

use k8s_openapi::api::resource::v1::{Device, ResourceSliceSpec};
use xebec_api::Quantity;

use super::{capacity::parse, pools::PoolDevice, requests::AllocationError, search::Pick, steps::Steps, usage::Usage};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Account<'r> {
    Counter { pool: usize, set: &'r str, name: &'r str },
    Capacity { device: *const Device, name: &'r str },
}

type Charges<'r> = Vec<(Account<'r>, Quantity)>;

pub(super) struct Ledger<'r> {
    usage: &'r Usage,
    /// An account is entered when a pick first needs it.
    left: BTreeMap<Account<'r>, Quantity>,
    /// The pools whose counters are entered, and whether their allocated devices stay within them.
    pools: BTreeMap<usize, bool>,
    /// Of each pick, in order.
    charges: Vec<Charges<'r>>,
}

fn counters_of(device: PoolDevice<'_>) -> Charges<'_> {
    let mut charges = Vec::new();
    for consumption in device.device.consumes_counters.iter().flatten() {
        for (name, counter) in &consumption.counters {
            let account = Account::Counter { pool: device.pool, set: &consumption.counter_set, name };
            charges.push((account, parse(&counter.value)));
        }
    }
    charges
}

impl<'r> Ledger<'r> {
    pub(super) fn new(usage: &'r Usage) -> Self {
        Self { usage, left: BTreeMap::new(), pools: BTreeMap::new(), charges: Vec::new() }
    }

    /// Charges a pick if enough is left. `pool` has all slices of its pool, and `is_picked` says that an earlier pick has its
    /// device.
    pub(super) fn charge(
        &mut self,
        pick: Pick<'r>,
        pool: &[&'r ResourceSliceSpec],
        is_picked: bool,
        steps: &Steps<'_>,
    ) -> Result<bool, AllocationError> {
        let device = pick.device;
        let has_drawn = device.is_shared() && (is_picked || self.usage.has_shares(&device.id()));
        let mut charges = if has_drawn { Vec::new() } else { counters_of(device) };
        let is_overdrawn = !charges.is_empty() && !self.enter_counters(device.pool, pool, steps)?;

        if device.is_shared() {
            charges.extend(self.enter_capacities(pick));
        }
        steps.spend(charges.len() as u64)?;
        if is_overdrawn {
            return Ok(false);
        }

        self.subtract(&charges);
        let is_covered = charges.iter().all(|(account, _)| self.left.get(account).is_some_and(|left| left.sign() >= 0));
        self.charges.push(charges);
        if !is_covered {
            self.refund_last();
        }
        Ok(is_covered)
    }

    pub(super) fn refund_last(&mut self) {
        for (account, amount) in self.charges.pop().unwrap_or_default() {
            let left = self.left.entry(account).or_default();
            *left = *left + amount;
        }
    }

    fn subtract(&mut self, charges: &[(Account<'r>, Quantity)]) {
        for &(account, amount) in charges {
            let left = self.left.entry(account).or_default();
            *left = *left - amount;
        }
    }

    /// Enters what other claims have left of a shared device, and returns what the pick takes of it.
    fn enter_capacities(&mut self, pick: Pick<'r>) -> Charges<'r> {
        let id = pick.device.id();
        let device: &'r Device = pick.device.device;
        let account = |name: &'r str| Account::Capacity { device: std::ptr::from_ref(device), name };

        for (name, capacity) in device.capacity.iter().flatten() {
            let consumed = self.usage.consumed(&id, name);
            self.left.entry(account(name.as_str())).or_insert_with(|| parse(&capacity.value) - consumed);
        }

        let amounts = pick.consumption().expect("a device is picked only if its capacities cover the request");
        amounts.into_iter().map(|(name, amount)| (account(name), amount)).collect()
    }

    /// Enters what other claims have left of a pool's counters, also through devices that this node does not reach. Returns
    /// false if they have taken more than there is: as upstream, the pool then gives out no further partition.
    fn enter_counters(
        &mut self,
        pool: usize,
        slices: &[&'r ResourceSliceSpec],
        steps: &Steps<'_>,
    ) -> Result<bool, AllocationError> {
        if let Some(is_covered) = self.pools.get(&pool) {
            return Ok(*is_covered);
        }

        let mut accounts = Vec::new();
        for set in slices.iter().flat_map(|&slice| slice.shared_counters.iter().flatten()) {
            steps.spend(set.counters.len() as u64)?;
            for (name, counter) in &set.counters {
                let account = Account::Counter { pool, set: &set.name, name };
                self.left.insert(account, parse(&counter.value));
                accounts.push(account);
            }
        }

        for device in slices.iter().flat_map(|&slice| PoolDevice::all_of(slice, pool)) {
            let charges = if self.usage.is_allocated(&device.id()) { counters_of(device) } else { Vec::new() };
            steps.spend(1 + charges.len() as u64)?;
            self.subtract(&charges);
        }

        let is_covered = accounts.iter().all(|account| self.left[account].sign() >= 0);
        self.pools.insert(pool, is_covered);
        Ok(is_covered)
    }
}
