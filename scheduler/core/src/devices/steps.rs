//! The bounds of a search for devices. A step is one device tried, one amount counted, or one unit of CEL cost.

use std::cell::Cell;

use super::{DeviceInventory, requests::AllocationError};

/// Steps of the search on one node.
const STEPS_PER_NODE_MAX: u64 = 2_000_000;
/// Steps on all nodes in one scheduling attempt, during which other pods wait.
const STEPS_PER_ATTEMPT_MAX: u64 = 20_000_000;
/// Steps to repeat the search on the chosen node. It evaluates again the selectors whose results it had from other nodes, so it may
/// cost the whole attempt, and on each node the evaluation that exceeded the bound.
const STEPS_PER_REPETITION_MAX: u64 = 2 * STEPS_PER_ATTEMPT_MAX;
/// Steps between two looks at the attempt's deadline.
const STEPS_PER_CLOCK_READ: u64 = 4_096;

/// The steps of one pod's searches.
pub(super) struct Budget {
    pub(super) left: Cell<u64>,
    pub(super) per_node: u64,
}

impl Budget {
    pub(super) fn of_attempt() -> Self {
        Self { left: Cell::new(STEPS_PER_ATTEMPT_MAX), per_node: STEPS_PER_NODE_MAX }
    }

    pub(super) fn of_repetition() -> Self {
        Self { left: Cell::new(STEPS_PER_REPETITION_MAX), per_node: STEPS_PER_REPETITION_MAX }
    }
}

/// The steps that one search may still take.
pub(super) struct Steps<'a> {
    inventory: &'a DeviceInventory,
    left: Cell<u64>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(inventory: &'a DeviceInventory, granted: u64) -> Self {
        Self { inventory, left: Cell::new(granted) }
    }

    pub(super) fn left(&self) -> u64 {
        self.left.get()
    }

    pub(super) fn spend(&self, steps: u64) -> Result<(), AllocationError> {
        let before = self.left.get();
        let is_late = |left: &u64| {
            left / STEPS_PER_CLOCK_READ != before / STEPS_PER_CLOCK_READ && self.inventory.is_past_deadline()
        };

        let left = before.checked_sub(steps).filter(|left| !is_late(left));
        self.left.set(left.unwrap_or(0));
        left.map(drop).ok_or(AllocationError::SearchTooLong)
    }
}
