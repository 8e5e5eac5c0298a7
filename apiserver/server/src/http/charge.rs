//! What a response is charged to while it is encoded, after its handler has returned.

use super::throttle::FairThrottle;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

/// An extension of a reply whose body is [paced](super::paced). The router fills it, and the task that encodes the body keeps it.
#[derive(Clone, Default)]
pub struct Charge(Arc<Shared>);

#[derive(Default)]
struct Shared {
    seat: Mutex<Option<Box<dyn Send>>>,
    line: OnceLock<(Arc<FairThrottle>, usize)>,
}

impl Charge {
    /// Keeps the request's seat until the body is encoded.
    pub fn hold_seat(&self, seat: impl Send + 'static) {
        *self.0.seat.lock() = Some(Box::new(seat));
    }

    /// Makes the encoding wait for a CPU in this line.
    pub fn queue_in(&self, throttle: &Arc<FairThrottle>, line: usize) {
        self.0.line.get_or_init(|| (Arc::clone(throttle), line));
    }

    pub(super) fn release_seat(&self) {
        let seat = self.0.seat.lock().take();
        drop(seat);
    }

    /// Runs one step of the encoding, when it is the user's turn.
    pub(super) async fn run<T>(&self, step: impl FnOnce() -> T) -> T {
        match self.0.line.get() {
            Some((throttle, line)) => throttle.run(*line, None, pin!(async { step() })).await,
            None => step(),
        }
    }
}
