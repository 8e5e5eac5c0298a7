//! The clients of a cell. Each sends requests on a schedule, and does not wait for earlier ones.

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, interval, timeout},
};
use xebec_chaos_core::matrix::{REQUEST_TIMEOUT, Request};

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// Larger than a packet, as most objects are.
pub(crate) const VALUE_BYTES: usize = 4_000;

/// When a cell's fault begins and ends. Clients begin before it, so that all connections are open and in use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) start: std::time::Instant,
    pub(crate) length: Duration,
}

/// Returns the requests that began within the window, once all have ended. `send` gets a request's number, and returns whether
/// it succeeded.
pub(crate) async fn send_on_schedule<Sent>(window: Window, send: impl Fn(u64) -> Sent) -> Vec<Request>
where
    Sent: Future<Output = bool> + Send + 'static,
{
    let start = Instant::from_std(window.start);
    let mut ticks = interval(REQUEST_INTERVAL);
    let mut in_flight = JoinSet::new();

    for number in 0.. {
        if ticks.tick().await >= start + window.length {
            break;
        }

        let sent = send(number);
        in_flight.spawn(async move {
            let began = Instant::now();
            let has_succeeded = timeout(REQUEST_TIMEOUT, sent).await.unwrap_or(false);
            Some(Request {
                began: began.checked_duration_since(start)?,
                waited: has_succeeded.then(|| began.elapsed()),
            })
        });
    }
    in_flight.join_all().await.into_iter().flatten().collect()
}

/// A value that differs from request to request, and does not compress.
pub(crate) fn value() -> String {
    let mut value = String::with_capacity(VALUE_BYTES);
    while value.len() < VALUE_BYTES {
        value += &format!("{:032x}", rand::random::<u128>());
    }
    value
}
