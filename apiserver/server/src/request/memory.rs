//! One request's part of the memory for large requests. It grows while the request's decoders allocate.

use crate::http::Reservation;
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::Arc;
use xebec_api::Status;
use xebec_api::codec::{Budget, Census};
use xebec_apiserver_core::limits::Extent;

/// A reservation that a request shares with its body.
#[derive(Clone)]
pub struct RequestMemory(Arc<Mutex<Reservation>>);

impl RequestMemory {
    pub fn new(reservation: Reservation) -> Self {
        Self(Arc::new(Mutex::new(reservation)))
    }

    /// Takes over the reservation with which the body was read.
    pub fn replace(&self, reservation: Reservation) {
        *self.0.lock() = reservation;
    }

    /// Reserves what the write of such an object takes, or fails with 429.
    pub fn reserve_for(&self, extent: Extent) -> Result<(), Status> {
        self.0.lock().grow_to(extent.write_memory_bytes())
    }

    /// Reserves the bytes of objects that only this request holds, or fails with 429.
    pub fn reserve_copies(&self, bytes: usize) -> Result<(), Status> {
        self.0.lock().grow_to(bytes)
    }

    /// Runs a decoder on a document of `bytes`. The outer error is 413 beyond `limit`, or 429 if there is no memory.
    pub fn decode<T>(&self, bytes: usize, limit: Census, decoder: impl FnOnce(&Budget<'_>) -> T) -> Result<T, Status> {
        let reserve = |census| self.reserve_for(Extent { depth: 0, bytes, census });
        let rejection = Cell::new(None);
        let is_granted = |census| reserve(census).map_err(|status| rejection.set(Some(status))).is_ok();
        let budget = Budget::new(limit).reserving(&is_granted);

        let decoded = decoder(&budget);

        if let Some(excess) = budget.excess() {
            return Err(Status::request_entity_too_large(&excess.to_string()));
        }
        if let Some(status) = rejection.take() {
            return Err(status);
        }
        reserve(budget.spent())?;
        Ok(decoded)
    }
}
