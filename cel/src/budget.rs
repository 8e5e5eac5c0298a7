//! Run-time cost accounting. All work and all allocation is charged before it is done, so an evaluation ends by itself
//! within its limit in both time and memory.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use super::limits::{EXPRESSION_COST_MAX, OBJECT_COST_MAX};
use super::{Error, Pattern};

/// Ticks in one unit of cost. A tick is one byte read or allocated, for which upstream charges a tenth of a unit.
pub(super) const UNIT: usize = 10;
/// Ticks for a step that is free upstream, such as a literal or `&&`. A loop over free steps would have no bound.
pub(super) const MINOR_STEP: usize = 3;
/// Ticks for compiling a regular expression, on top of its size.
const PATTERN_COMPILE_TICKS: usize = 200 * UNIT;

/// The cost that the expressions on one object or request may still incur.
#[derive(Debug)]
pub struct Budget {
    ticks: Cell<u64>,
    /// What is left for the expression that is being evaluated.
    expression_ticks: Cell<u64>,
    /// The regular expressions whose compilation has been charged.
    patterns: RefCell<HashMap<String, Result<Arc<Pattern>, String>>>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(OBJECT_COST_MAX)
    }
}

impl Budget {
    /// A budget of `cost` units.
    pub fn new(cost: u64) -> Self {
        Self {
            ticks: Cell::new(cost.saturating_mul(UNIT as u64)),
            expression_ticks: Cell::new(u64::MAX),
            patterns: RefCell::default(),
        }
    }

    /// The units that have not been charged.
    pub(super) fn left(&self) -> u64 {
        self.ticks.get() / UNIT as u64
    }

    /// Runs one expression under the limit for a single expression.
    pub(super) fn limited<T>(&self, evaluate: impl FnOnce() -> T) -> T {
        let outer = self.expression_ticks.replace(EXPRESSION_COST_MAX * UNIT as u64);
        let result = evaluate();
        self.expression_ticks.set(outer);
        result
    }

    /// Charges work in ticks: tenths of a unit, or bytes read or allocated.
    pub fn charge(&self, ticks: usize) -> Result<(), Error> {
        let Some(left) = self.expression_ticks.get().checked_sub(ticks as u64) else {
            return Err(Error::CostLimit);
        };
        self.expression_ticks.set(left);
        self.charge_shared(ticks)
    }

    fn charge_shared(&self, ticks: usize) -> Result<(), Error> {
        let left = self.ticks.get().checked_sub(ticks as u64);
        self.ticks.set(left.unwrap_or(0));
        left.map(drop).ok_or(Error::BudgetExhausted)
    }

    /// Compiles a regular expression. Each distinct one is charged once, and only to the shared budget, so that the
    /// cost does not depend on what the process has cached.
    pub fn pattern(&self, text: &str) -> Result<Arc<Pattern>, Error> {
        self.charge(text.len() / 4)?;
        let known = self.patterns.borrow().get(text).cloned();
        let compiled = match known {
            Some(known) => known,
            None => {
                self.charge_shared(PATTERN_COMPILE_TICKS + text.len() * UNIT)?;
                let compiled = Pattern::cached_within(text, usize::try_from(self.ticks.get()).unwrap_or(usize::MAX));
                self.charge_shared(compiled.as_ref().map_or_else(|error| error.work, |pattern| pattern.work()))?;
                let compiled = compiled.map_err(|error| error.message);
                self.patterns.borrow_mut().insert(text.to_owned(), compiled.clone());
                compiled
            }
        };
        compiled.map_err(Error::Evaluation)
    }
}
