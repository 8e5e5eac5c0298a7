//! The deadline of a whole request: `--request-timeout`, or the client's shorter `?timeout=`.

use crate::http::{Exchange, Reply};
use std::time::Duration;
use xebec_api::{Status, time};

/// Ends `handling` with 504 at the request's deadline. Webhook calls and store requests in flight end with it.
pub async fn enforce(
    exchange: &Exchange,
    request_timeout: Duration,
    handling: impl Future<Output = Result<Reply, Status>>,
) -> Result<Reply, Status> {
    if exchange.is_long_running() {
        return handling.await;
    }

    let timeout = timeout(exchange.query.get("timeout"), request_timeout)?;
    let timed_out = |_| Err(Status::timeout("request did not complete within the allotted timeout", 0));
    tokio::time::timeout(timeout, handling).await.unwrap_or_else(timed_out)
}

/// The client's `?timeout=` if it is positive, capped at `max`.
fn timeout(requested: Option<&str>, max: Duration) -> Result<Duration, Status> {
    let Some(requested) = requested.filter(|requested| !requested.is_empty()) else { return Ok(max) };
    let nanos = time::parse_duration(requested)
        .map_err(|error| Status::bad_request(format!("invalid timeout specified in the request URL - {error}")))?;

    match u64::try_from(nanos) {
        Ok(0) | Err(_) => Ok(max),
        Ok(nanos) => Ok(Duration::from_nanos(nanos).min(max)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_can_shorten_the_timeout_but_not_extend_it() {
        let seconds =
            |asked| timeout(asked, Duration::from_secs(60)).map(|timeout| timeout.as_secs()).map_err(|s| s.code);
        assert_eq!(
            [None, Some("0s"), Some("5s"), Some("2h"), Some("x")].map(seconds),
            [Ok(60), Ok(60), Ok(5), Ok(60), Err(400)]
        );
    }
}
