//! A closed-loop load: each client sends its next request when it has the last one's response.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use anyhow::Result;
use futures::{TryStreamExt as _, stream::FuturesUnordered};

/// When a load ends.
#[derive(Clone, Copy)]
pub enum Length {
    Requests(usize),
    Time(Duration),
}

/// Runs `request(client, number)` from `clients` clients, and returns the latencies. The first error ends the load.
pub async fn drive(
    clients: usize,
    length: Length,
    request: impl AsyncFn(usize, usize) -> Result<()>,
) -> Result<Vec<Duration>> {
    let next = Cell::new(0);
    let started = Instant::now();

    let client = async |client: usize| {
        let mut latencies = Vec::new();
        loop {
            let number = next.replace(next.get() + 1);
            let sent = Instant::now();
            match length {
                Length::Requests(count) if number >= count => return Ok(latencies),
                Length::Time(time) if sent - started >= time => return Ok(latencies),
                _ => request(client, number).await?,
            }
            latencies.push(sent.elapsed());
        }
    };

    (0..clients).map(client).collect::<FuturesUnordered<_>>().try_concat().await
}

/// The 99th percentile; zero without samples.
pub fn p99(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort();
    latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[tokio::test]
    async fn every_number_is_requested_once_and_an_error_ends_the_load() {
        let seen = RefCell::new(Vec::new());
        let note = async |_, number| {
            tokio::task::yield_now().await;
            seen.borrow_mut().push(number);
            Ok(())
        };

        assert_eq!(drive(3, Length::Requests(10), note).await.unwrap().len(), 10);
        seen.borrow_mut().sort_unstable();
        assert_eq!(seen.take(), (0..10).collect::<Vec<_>>());
        assert!(drive(3, Length::Time(Duration::MAX), async |_, _| anyhow::bail!("500")).await.is_err());
    }
}
