//! The renewals of an election's lease. They overlap: on an overloaded master each one is slow, and a late response still counts.

use crate::store::StoreError;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Renewals in flight, one for each tick of a lease's life at most.
pub(super) struct Renewals {
    /// When the last one that succeeded was sent, so that the lease never expires in the store earlier than here.
    renewed: Instant,
    in_flight: JoinSet<(Instant, Result<bool, StoreError>)>,
}

impl Renewals {
    pub(super) fn since(granted: Instant) -> Self {
        Self { renewed: granted, in_flight: JoinSet::new() }
    }

    /// Sends a renewal, whose result is whether the lease exists.
    pub(super) fn start(&mut self, renewal: impl Future<Output = Result<bool, StoreError>> + Send + 'static) {
        let sent = Instant::now();
        self.in_flight.spawn(async move { (sent, renewal.await) });
    }

    /// The time since the lease is known to have been renewed; an error if the store has none.
    pub(super) fn age(&mut self) -> Result<Duration, StoreError> {
        while let Some(joined) = self.in_flight.try_join_next() {
            match joined {
                Ok((sent, Ok(true))) => self.renewed = self.renewed.max(sent),
                Ok((_, Ok(false))) => return Err(StoreError::Refused("the lease expired".into())),
                Ok((_, Err(_))) | Err(_) => {}
            }
        }
        Ok(self.renewed.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    const TICK: Duration = Duration::from_millis(400);

    #[tokio::test(start_paused = true)]
    async fn a_late_response_counts_from_when_its_renewal_was_sent() {
        let mut renewals = Renewals::since(Instant::now());
        let mut responses = Vec::new();
        for _ in 0..4 {
            tokio::time::advance(TICK).await;
            let (respond, response) = oneshot::channel();
            renewals.start(async { response.await.unwrap() });
            responses.push(Some(respond));
        }
        let mut age_after = async |number: usize, response| {
            responses[number].take().unwrap().send(response).unwrap();
            tokio::task::yield_now().await;
            renewals.age().ok()
        };
        assert_eq!(age_after(2, Err(StoreError::Unavailable(String::new()))).await, Some(TICK * 4));
        assert_eq!(age_after(1, Ok(true)).await, Some(TICK * 2));
        assert_eq!(age_after(0, Ok(true)).await, Some(TICK * 2));
        assert_eq!(age_after(3, Ok(false)).await, None);
    }
}
