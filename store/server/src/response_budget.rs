//! A bound on the bytes of responses that are being read, encoded or sent, over all requests together, so that many large
//! LISTs cannot exhaust memory (the trouble of etcd-io/etcd issue 12342).
//!
//! Nobody waits for more while holding some: a read that outgrows its reservation and finds the budget empty gives up what
//! it has, waits for a larger reservation, and reads again. So there is no deadlock, and no retry without progress.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, timeout_at},
};
use tonic::{Response, Status};

/// Bytes of responses in flight, unless told otherwise.
pub const RESPONSE_BYTES_IN_FLIGHT_DEFAULT: usize = 512 << 20;
/// How long a request waits for its share before it is refused.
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

/// A share of the budget, given back when it is dropped.
pub(crate) struct Reservation {
    budget: ResponseBudget,
    permit: OwnedSemaphorePermit,
}

/// What a response's shares of the budget travel in, among its extensions: from whoever makes its messages to whoever sends their bytes.
#[derive(Clone, Default)]
pub(crate) struct Shares {
    /// That of the message which was made last.
    latest: Arc<Mutex<Option<Arc<Share>>>>,
    /// Has a receiver for each share that is not given back yet.
    held: watch::Sender<()>,
}

struct Share {
    _reservation: Reservation,
    _held: watch::Receiver<()>,
}

impl Shares {
    /// This is the share of the message that is sent next.
    pub fn hold(&self, reservation: Reservation) {
        *self.latest.lock() = Some(Arc::new(Share { _reservation: reservation, _held: self.held.subscribe() }));
    }

    /// Bytes of the latest message, [`covered`] by its share.
    pub fn cover(&self, bytes: Bytes) -> Bytes {
        covered(bytes, self.latest.lock().clone())
    }

    /// A share for `bytes` of a stream's next message. Where there is none at once, the client has to read the messages before, however long
    /// it takes: only who holds nothing may wait for the budget.
    pub async fn reserve_next(&self, budget: &ResponseBudget, bytes: usize) -> Result<Reservation, Status> {
        *self.latest.lock() = None;
        if let Some(reservation) = budget.try_reserve(bytes) {
            return Ok(reservation);
        }
        self.held.closed().await;
        budget.reserve(bytes, ResponseBudget::deadline()).await
    }
}

/// A response that holds its share of the budget until it is sent.
pub(crate) fn holding<T>(share: Option<Reservation>, message: T) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(share) = share {
        response.extensions_mut().get_or_insert_default::<Shares>().hold(share);
    }
    response
}

/// The same bytes, which hold `share` for as long as any part of them is in memory.
///
/// That a response's body has ended does not mean that it was sent: HTTP/2 takes a piece of any size at once, and keeps it until the
/// client has read it (hyper `proto/h2/mod.rs`, `PipeToSendStream`).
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
    /// A budget of so many bytes.
    pub fn new(bytes: usize) -> Self {
        let total_units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        Self { units: Arc::new(Semaphore::new(total_units as usize)), total_units }
    }

    /// Bytes of the largest response there is room for.
    pub fn bytes_max(&self) -> usize {
        self.total_units as usize * UNIT_BYTES / ENCODING_COPIES
    }

    /// By when a request that comes now must have its share.
    pub fn deadline() -> Instant {
        Instant::now() + RESERVATION_WAIT_MAX
    }

    /// Waits for a share for `bytes` of response.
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

    /// A share for `bytes` of response, if there is one at once.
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
    /// Makes the share large enough for `bytes`, if that is possible without waiting.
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

    /// Gives back what `bytes` of response do not need.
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
    async fn a_stream_waits_for_its_own_client_however_long_that_takes() {
        const MESSAGE_BYTES: usize = 4 * UNIT_BYTES;
        let (budget, shares) = (ResponseBudget::new(2 * ENCODING_COPIES * MESSAGE_BYTES), Shares::default());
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
    async fn who_finds_the_budget_empty_waits_and_is_then_refused() {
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
    async fn a_share_grows_without_waiting_and_shrinks() {
        let budget = ResponseBudget::new(4 * MIB);
        let mut share = budget.reserve(1024, ResponseBudget::deadline()).await.unwrap();
        assert!(share.try_cover(MIB));
        assert_eq!(budget.reserved_bytes(), 2 * MIB);
        assert!(!share.try_cover(3 * MIB));
        share.shrink_to(10);
        assert_eq!(budget.reserved_bytes(), UNIT_BYTES);
    }
}
