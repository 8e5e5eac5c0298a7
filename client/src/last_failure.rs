//! Why a loop that retries for ever is not getting its work done, for whoever reports on it.

use std::sync::Arc;

use parking_lot::Mutex;

/// The error of a loop's latest attempt, until one succeeds. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LastFailure(Arc<Mutex<Option<String>>>);

impl LastFailure {
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    pub fn record<T, E: ToString>(&self, outcome: &Result<T, E>) {
        *self.0.lock() = outcome.as_ref().err().map(E::to_string);
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}
