//! Charges the memory of ranges, and of transaction and delete responses, to the response budget.
//!
//! A read is charged as it proceeds. A write is evaluated at apply time, identically on every member, and cannot be
//! aborted there. If its response may be large, the size is therefore measured before proposing and reserved until the
//! response is sent. Concurrent writes can still enlarge it: the budget bounds what clients can make a member hold, not
//! every byte.

use std::{ops::ControlFlow, sync::Arc};

use tonic::Status;
use xebec_store_core::{
    Command, KeyValue, RequestError, Txn, TxnResponse, ViewError,
    auth::{Caller, permit_txn},
    evaluate_read_only_txn, measure_answer,
};
use xebec_store_disk::View;

use crate::{
    auth::Credentials,
    context::{Context, blocking},
    response_budget::{Reservation, ResponseBudget},
    status::IntoStatus,
};

/// The initial reservation of a read of unknown size.
pub(crate) const FIRST_RESERVATION_BYTES: usize = 128 << 10;
/// A reservation grows at least by this many bytes.
const RESERVATION_STEP_BYTES: usize = 1 << 20;
/// Responses below this size are not charged: they are too frequent and too short-lived.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 64 << 10;
/// A write transaction that returns at most this many key-values is not measured first. None is larger than a request.
pub(crate) const FEW_KEYS: usize = 16;

/// Reserves budget for a response that is already in memory, unless it is small.
pub(crate) async fn reserve(context: &Context, bytes: usize) -> Result<Option<Reservation>, Status> {
    if bytes <= SMALL_RESPONSE_BYTES {
        return Ok(None);
    }
    context.responses.reserve(bytes, ResponseBudget::deadline()).await.map(Some)
}

/// The result of a read: `None` if the meter aborted it. The outer error is the view's, the inner one the request's.
type Metered<T> = Result<Option<Result<T, RequestError>>, ViewError>;

/// Counts the bytes that a read retains, and reserves budget for them.
pub(crate) struct Meter {
    budget: ResponseBudget,
    share: Option<Reservation>,
    bytes: usize,
    covered_bytes: usize,
}

impl Meter {
    /// Charges a key-value, or aborts the read if the budget cannot cover it without waiting.
    pub fn charge(&mut self, kv: &KeyValue) -> ControlFlow<()> {
        self.bytes += kv.weight_bytes();
        if self.bytes <= self.covered_bytes {
            return ControlFlow::Continue(());
        }
        for bytes in [self.bytes + RESERVATION_STEP_BYTES, self.bytes] {
            if self.cover(bytes) {
                self.covered_bytes = bytes;
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    }

    fn cover(&mut self, bytes: usize) -> bool {
        match &mut self.share {
            Some(share) => share.try_cover(bytes),
            None => {
                self.share = self.budget.try_reserve(bytes);
                self.share.is_some()
            }
        }
    }

    /// Sets the final size of the response.
    pub fn keep(&mut self, bytes: usize) {
        self.bytes = bytes;
    }

    fn into_share(self) -> Option<Reservation> {
        let mut share = self.share;
        if let Some(share) = &mut share {
            share.shrink_to(self.bytes);
        }
        share
    }
}

/// Runs a read on a blocking thread, retrying with a larger reservation whenever the meter aborts it. `first_bytes` are
/// reserved up front; with 0, a small read needs neither a reservation nor a permit.
pub(crate) async fn read<T: Send + 'static>(
    context: &Context,
    first_bytes: usize,
    mut attempt: impl FnMut(&mut Meter) -> Metered<T> + Send + 'static,
) -> Result<(T, Option<Reservation>), Status> {
    let budget = &context.responses;
    let deadline = ResponseBudget::deadline();
    let mut bytes = first_bytes;

    loop {
        let mut share = None;
        let mut turn = None;
        if bytes > 0 {
            share = Some(budget.reserve(bytes, deadline).await?);
            // A permit holder never waits for budget, so permits cannot deadlock.
            turn = context.range_turns.clone().acquire_owned().await.ok();
        }

        let covered_bytes = bytes.max(SMALL_RESPONSE_BYTES);
        let mut meter = Meter { budget: budget.clone(), share, bytes: 0, covered_bytes };
        let reading = blocking(move || {
            let read = attempt(&mut meter).map_err(IntoStatus::into_status)?;
            drop(turn);
            Ok((read, meter, attempt))
        });
        let (read, meter, again) = reading.await?;

        match read {
            Some(read) => return Ok((read.map_err(IntoStatus::into_status)?, meter.into_share())),
            // Double the reservation, up to the whole budget.
            None => bytes = meter.bytes.saturating_mul(2).min(budget.bytes_max()).max(meter.bytes),
        }
        attempt = again;
    }
}

/// Evaluates a read-only transaction.
pub(crate) async fn read_txn(
    context: &Context,
    view: Arc<View>,
    caller: Caller,
    txn: Txn,
) -> Result<(TxnResponse, Option<Reservation>), Status> {
    let first_bytes = if txn.answered_keys() > FEW_KEYS { FIRST_RESERVATION_BYTES } else { 0 };
    let attempt = move |meter: &mut Meter| match permit_txn(&*view, &caller, &txn)? {
        Ok(()) => evaluate_read_only_txn(&*view, &txn, &mut |kv| meter.charge(kv)),
        Err(refusal) => Ok(Some(Err(refusal.into()))),
    };
    read(context, first_bytes, attempt).await
}

/// Reserves budget for a write command's response, unless it is small.
pub(crate) async fn reserve_answer(
    context: &Context,
    credentials: &Credentials,
    command: &Command,
) -> Result<Option<Reservation>, Status> {
    if command.answered_keys() <= FEW_KEYS {
        return Ok(None);
    }
    reserve_answers(context, credentials, vec![command.clone()]).await
}

/// Reserves budget for the responses of write commands, each as it would be now.
pub(crate) async fn reserve_answers(
    context: &Context,
    credentials: &Credentials,
    commands: Vec<Command>,
) -> Result<Option<Reservation>, Status> {
    let (view, caller) = context.view_as(credentials, true).await?;
    let attempt = move |meter: &mut Meter| {
        for command in &commands {
            if measure_answer(&*view, &caller, command, &mut |kv| meter.charge(kv))?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(Ok(())))
    };
    let ((), share) = read(context, FIRST_RESERVATION_BYTES, attempt).await?;
    Ok(share)
}
