//! Reading request bodies, within limits on their size, their rate and the memory that all of them take.

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use xebec_api::Status;
use xebec_apiserver_core::limits::BODY_BYTES_MAX;

/// Time a client may take for a body, beyond what [`BODY_BYTES_PER_SECOND_MIN`] allows for the bytes that have arrived.
const BODY_GRACE: Duration = Duration::from_secs(10);
/// Slowest rate of a body. A slower one would hold its seat for the whole request timeout.
const BODY_BYTES_PER_SECOND_MIN: u64 = 32 * 1024;
/// Bytes of a rejected body that are still read, so that a client which writes before it reads sees the response and
/// not a broken connection.
const DRAINED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Memory for the bodies in flight and their decoded forms, in bytes.
const BUDGET_BYTES: usize = 512 * 1024 * 1024;
/// What one user may take of it. A request that needs more is charged this much, and so runs alone.
const USER_BUDGET_BYTES: usize = BUDGET_BYTES / 2;
/// A request up to this size is not charged: seats bound their number, and heartbeats must never be rejected.
const UNCHARGED_BYTES_MAX: usize = 512 * 1024;

/// The body of a request.
pub enum InboundBody {
    Streamed(Incoming),
    /// Of a write in a [bulk request](crate::bulk).
    Buffered(Full<Bytes>),
}

impl Body for InboundBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Streamed(body) => Pin::new(body).poll_frame(context),
            Self::Buffered(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Streamed(body) => body.is_end_stream(),
            Self::Buffered(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Streamed(body) => body.size_hint(),
            Self::Buffered(body) => body.size_hint(),
        }
    }
}

/// The memory that large requests take, by user.
#[derive(Clone, Default)]
pub struct BodyBudget(Arc<Mutex<HashMap<String, usize>>>);

/// One request's part of the budget, until it is dropped.
pub struct Reservation {
    budget: BodyBudget,
    user: String,
    bytes: usize,
}

impl BodyBudget {
    /// An empty reservation of a user.
    pub fn reserve(&self, user: &str) -> Reservation {
        Reservation { budget: self.clone(), user: user.to_owned(), bytes: 0 }
    }
}

impl Reservation {
    /// Grows to `bytes`.
    ///
    /// # Errors
    /// 429 if the budget, or the user's part of it, is used up.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), Status> {
        let more = bytes.min(USER_BUDGET_BYTES).saturating_sub(self.bytes);
        if bytes <= UNCHARGED_BYTES_MAX || more == 0 {
            return Ok(());
        }

        let mut users = self.budget.0.lock();
        let own = users.get(&self.user).copied().unwrap_or(0) + more;
        if own > USER_BUDGET_BYTES || users.values().sum::<usize>() + more > BUDGET_BYTES {
            return Err(Status::too_many_requests("the memory limit for large requests in flight is reached", 1));
        }

        users.insert(self.user.clone(), own);
        self.bytes += more;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let mut users = self.budget.0.lock();
            match users.get_mut(&self.user) {
                Some(own) if *own > self.bytes => *own -= self.bytes,
                _ => drop(users.remove(&self.user)),
            }
        }
    }
}

/// Reads a whole body, and charges it to `reservation`.
///
/// # Errors
/// 413 if it is too large, 408 if it is too slow, 429 if there is no memory for it, 400 if it breaks off.
pub async fn read_body(mut body: InboundBody, reservation: &mut Reservation) -> Result<Bytes, Status> {
    let started = Instant::now();
    let mut seen = 0;
    // After a rejection the rest is still read, and discarded.
    let mut collected = Ok(BytesMut::new());

    while seen <= DRAINED_BYTES_MAX {
        let deadline = started + BODY_GRACE + Duration::from_secs(seen as u64 / BODY_BYTES_PER_SECOND_MIN);
        let Ok(frame) = timeout_at(deadline, body.frame()).await else {
            let why =
                format!("the request body is slower than the limit of {BODY_BYTES_PER_SECOND_MIN} bytes a second");
            return collected.and(Err(Status::failure(408, "Timeout", why)));
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| Status::bad_request(format!("the request body cannot be read: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };

        seen += data.len();
        collected = collected.and_then(|mut bytes| {
            if seen > BODY_BYTES_MAX {
                return Err(Status::request_entity_too_large(&format!("limit is {BODY_BYTES_MAX}")));
            }
            reservation.grow_to(seen)?;
            bytes.extend_from_slice(&data);
            Ok(bytes)
        });
    }
    collected.map(BytesMut::freeze)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_cannot_take_the_whole_budget_and_small_requests_need_none() {
        let budget = BodyBudget::default();
        let grown = |user: &str, bytes: usize| {
            let mut reservation = budget.reserve(user);
            reservation.grow_to(bytes).map(|()| reservation).map_err(|status| status.code)
        };
        let first = grown("alice", usize::MAX).expect("alone");
        assert_eq!(grown("alice", UNCHARGED_BYTES_MAX + 1).err(), Some(429));
        let second = grown("bob", USER_BUDGET_BYTES).expect("another user");
        assert_eq!(grown("carol", UNCHARGED_BYTES_MAX + 1).err(), Some(429));
        assert!(grown("carol", UNCHARGED_BYTES_MAX).is_ok());
        drop((first, second));
        assert!(budget.0.lock().is_empty());
    }
}
