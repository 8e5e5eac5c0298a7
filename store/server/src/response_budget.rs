//! The response budget: a limit on the bytes of all responses being read, encoded or sent, so that many large lists
//! cannot exhaust memory (compare etcd-io/etcd issue 12342).
//!
//! No request waits for budget while holding some. A read that outgrows its reservation when the budget is empty
//! releases it, waits for a larger one and starts over. So there is no deadlock, and every retry makes progress.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, timeout_at},
};
use tonic::{Response, Status};

/// Default of `--max-response-bytes-in-flight`.
pub const RESPONSE_BYTES_IN_FLIGHT_DEFAULT: usize = 512 << 20;
/// Maximum wait for a reservation before the request is rejected.
const RESERVATION_WAIT_MAX: Duration = Duration::from_secs(5);
/// The budget is kept in units of this many bytes.
const UNIT_BYTES: usize = 1024;
/// A response is held twice while it is being encoded.
const ENCODING_COPIES: usize = 2;

/// The budget of a server. Clones share it.
#[derive(Clone)]
pub(crate) struct ResponseBudget {
    units: Arc<Semaphore>,
    total_units: u32,
}

/// A part of the budget, released on drop.
pub(crate) struct Reservation {
    budget: ResponseBudget,
    permit: OwnedSemaphorePermit,
}

/// Response extension that carries reservations from the code that creates messages to the code that sends them.
#[derive(Clone, Default)]
pub(crate) struct Shares {
    /// The reservation of the latest message.
    latest: Arc<Mutex<Option<Arc<Share>>>>,
    /// Has one receiver per unreleased reservation.
    held: watch::Sender<()>,
}

struct Share {
    _reservation: Reservation,
    _held: watch::Receiver<()>,
}

impl Shares {
    /// Sets the reservation of the next message.
    pub fn hold(&self, reservation: Reservation) {
        *self.latest.lock() = Some(Arc::new(Share { _reservation: reservation, _held: self.held.subscribe() }));
    }

    /// Ties bytes of the latest message to its reservation: see [`covered`].
    pub fn cover(&self, bytes: Bytes) -> Bytes {
        covered(bytes, self.latest.lock().clone())
    }

    /// Reserves `bytes` for a stream's next message. If the budget is empty, first waits without a timeout for the
    /// client to read the earlier messages, because only a request that holds nothing may wait for budget.
    pub async fn reserve_next(&self, budget: &ResponseBudget, bytes: usize) -> Result<Reservation, Status> {
        *self.latest.lock() = None;
        if let Some(reservation) = budget.try_reserve(bytes) {
            return Ok(reservation);
        }
        self.held.closed().await;
        budget.reserve(bytes, ResponseBudget::deadline()).await
    }
}

/// A response that holds its reservation until it is sent.
pub(crate) fn holding<T>(share: Option<Reservation>, message: T) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(share) = share {
        response.extensions_mut().get_or_insert_default::<Shares>().hold(share);
    }
    response
}

/// Wraps bytes so that `share` is held while any part of them is in memory.
///
/// The end of a response body does not mean that it was sent: HTTP/2 accepts a piece of any size and buffers it until
/// the client reads it (hyper `proto/h2/mod.rs`, `PipeToSendStream`).
pub(crate) fn covered(bytes: Bytes, share: Option<impl Send + 'static>) -> Bytes {
    struct Covered<S> {
        bytes: Bytes,
        _share: S,
    }

    impl<S> AsRef<[u8]> for Covered<S> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    match share {
        Some(share) => Bytes::from_owner(Covered { bytes, _share: share }),
        None => bytes,
    }
}

fn units(bytes: usize) -> u32 {
    let units = bytes.saturating_mul(ENCODING_COPIES).div_ceil(UNIT_BYTES);
    u32::try_from(units).unwrap_or(u32::MAX)
}

impl ResponseBudget {
    /// A budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        let total_units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        Self { units: Arc::new(Semaphore::new(total_units as usize)), total_units }
    }

    /// Size of the largest response that fits.
    pub fn bytes_max(&self) -> usize {
        self.total_units as usize * UNIT_BYTES / ENCODING_COPIES
    }

    /// The reservation deadline of a request that arrives now.
    pub fn deadline() -> Instant {
        Instant::now() + RESERVATION_WAIT_MAX
    }

    /// Waits for a reservation for a response of `bytes`.
    pub async fn reserve(&self, bytes: usize, deadline: Instant) -> Result<Reservation, Status> {
        if units(bytes) > self.total_units {
            return Err(Status::resource_exhausted(format!(
                "xebec: the response is larger than --max-response-bytes-in-flight ({} bytes); paginate with \
                 limit, or use RangeStream",
                self.bytes_max()
            )));
        }
        match timeout_at(deadline, self.units.clone().acquire_many_owned(units(bytes))).await {
            Ok(Ok(permit)) => Ok(Reservation { budget: self.clone(), permit }),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(_) => Err(Status::resource_exhausted(format!(
                "xebec: too many bytes of responses in flight (--max-response-bytes-in-flight is {})",
                self.total_units as usize * UNIT_BYTES
            ))),
        }
    }

    /// Reserves for a response of `bytes` without waiting.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let permit = self.units.clone().try_acquire_many_owned(units(bytes)).ok()?;
        Some(Reservation { budget: self.clone(), permit })
    }

    /// Bytes that are reserved now.
    pub fn reserved_bytes(&self) -> usize {
        (self.total_units as usize).saturating_sub(self.units.available_permits()) * UNIT_BYTES
    }
}

impl Reservation {
    /// Grows the reservation to cover `bytes`, if that is possible without waiting.
    pub fn try_cover(&mut self, bytes: usize) -> bool {
        let missing = (units(bytes) as usize).saturating_sub(self.permit.num_permits());
        if missing == 0 {
            return true;
        }
        let Ok(missing) = u32::try_from(missing) else {
            return false;
        };
        match self.budget.units.clone().try_acquire_many_owned(missing) {
            Ok(more) => {
                self.permit.merge(more);
                true
            }
            Err(_) => false,
        }
    }

    /// Shrinks the reservation to a response of `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.permit.num_permits().saturating_sub(units(bytes) as usize);
        drop(self.permit.split(surplus));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_its_own_client_without_a_timeout() {
        const MESSAGE_BYTES: usize = 4 * UNIT_BYTES;
        let budget = ResponseBudget::new(2 * ENCODING_COPIES * MESSAGE_BYTES);
        let shares = Shares::default();
        let mut unread = Vec::new();
        for _ in 0..2 {
            shares.hold(shares.reserve_next(&budget, MESSAGE_BYTES).now_or_never().unwrap().unwrap());
            unread.push(shares.cover(Bytes::from_static(b"message")));
        }
        let mut next = Box::pin(shares.reserve_next(&budget, MESSAGE_BYTES));
        assert!(timeout_at(Instant::now() + 10 * RESERVATION_WAIT_MAX, &mut next).await.is_err(), "it is not refused");
        drop(unread);
        drop(next.await.unwrap());
        assert_eq!(budget.reserved_bytes(), 0);
    }

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn a_request_waits_for_an_empty_budget_and_is_then_rejected() {
        let budget = ResponseBudget::new(4 * MIB);
        let held = budget.reserve(2 * MIB, ResponseBudget::deadline()).await.unwrap();
        assert_eq!(budget.reserved_bytes(), 4 * MIB);

        let deadline = Instant::now() + Duration::from_millis(20);
        let refused = budget.reserve(1, deadline).await.err().unwrap();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(Instant::now() >= deadline);
        assert!(refused.message().contains("too many bytes of responses in flight"), "{refused}");

        let waiting = tokio::spawn({
            let budget = budget.clone();
            async move { budget.reserve(MIB, ResponseBudget::deadline()).await.is_ok() }
        });
        tokio::task::yield_now().await;
        drop(held);
        assert!(waiting.await.unwrap());
        assert_eq!(budget.reserved_bytes(), 0);

        let hopeless = budget.reserve(3 * MIB, ResponseBudget::deadline()).await.err().unwrap();
        assert!(hopeless.message().contains("larger than --max-response-bytes-in-flight"), "{hopeless}");
    }

    #[tokio::test]
    async fn a_reservation_grows_without_waiting_and_shrinks() {
        let budget = ResponseBudget::new(4 * MIB);
        let mut share = budget.reserve(1024, ResponseBudget::deadline()).await.unwrap();
        assert!(share.try_cover(MIB));
        assert_eq!(budget.reserved_bytes(), 2 * MIB);
        assert!(!share.try_cover(3 * MIB));
        share.shrink_to(10);
        assert_eq!(budget.reserved_bytes(), UNIT_BYTES);
    }
}
