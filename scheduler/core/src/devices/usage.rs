//! What the allocations of all claims hold: whole devices, and shares of devices that allow multiple allocations.

use std::collections::BTreeMap;

use imbl::OrdMap;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceRequestAllocationResult};
use xebec_api::Quantity;

use super::{capacity, pools::DeviceId};
use crate::snapshot::tally;

/// By the name of a capacity.
type Amounts = BTreeMap<String, Quantity>;

#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    /// How many allocations have each device; an assumed one and its watched result count as two.
    exclusive: OrdMap<DeviceId, u32>,
    shared: OrdMap<DeviceId, Shares>,
}

#[derive(Clone, Debug, Default)]
struct Shares {
    /// How many allocations have each share, by its ID and its amounts.
    holders: OrdMap<(String, Amounts), u32>,
    /// The sums of the shares. One that is both assumed and watched counts once.
    consumed: Amounts,
}

pub(super) fn results_of(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation.devices.as_ref().and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}

pub(super) fn device_of(result: &DeviceRequestAllocationResult) -> DeviceId {
    (result.driver.clone(), result.pool.clone(), result.device.clone())
}

impl Usage {
    pub(super) fn count(&mut self, allocation: Option<&AllocationResult>, add: bool) {
        let results = allocation.map(results_of).unwrap_or_default();
        for result in results.iter().filter(|result| result.admin_access != Some(true)) {
            let device = device_of(result);
            let Some(share_id) = &result.share_id else {
                tally(&mut self.exclusive, &device, add);
                continue;
            };

            let amounts = result.consumed_capacity.iter().flatten();
            let amounts = amounts.map(|(name, amount)| (name.clone(), capacity::parse(amount))).collect();
            let mut shares = self.shared.remove(&device).unwrap_or_default();
            shares.count(&(share_id.clone(), amounts), add);
            if !shares.holders.is_empty() {
                self.shared.insert(device, shares);
            }
        }
    }

    pub(super) fn is_exclusive(&self, device: &DeviceId) -> bool {
        self.exclusive.contains_key(device)
    }

    pub(super) fn has_shares(&self, device: &DeviceId) -> bool {
        self.shared.contains_key(device)
    }

    pub(super) fn is_allocated(&self, device: &DeviceId) -> bool {
        self.is_exclusive(device) || self.has_shares(device)
    }

    pub(super) fn consumed(&self, device: &DeviceId, capacity: &str) -> Quantity {
        self.shared.get(device).and_then(|shares| shares.consumed.get(capacity)).copied().unwrap_or_default()
    }
}

impl Shares {
    fn count(&mut self, share: &(String, Amounts), add: bool) {
        let was_held = self.holders.contains_key(share);
        tally(&mut self.holders, share, add);
        if self.holders.contains_key(share) == was_held {
            return;
        }

        for (name, &amount) in &share.1 {
            let sum = self.consumed.entry(name.clone()).or_default();
            *sum = if add { *sum + amount } else { *sum - amount };
        }
    }
}
