//! `--kube-api-qps` and `--kube-api-burst`: a token bucket in front of a client.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// kube-controller-manager's default.
const DEFAULT_BURST: u32 = 30;
/// A lower rate counts as this one, so that the time arithmetic cannot overflow.
const QPS_MIN: f64 = 0.001;

/// Flags that limit a control loop's requests. Watches of its caches and the leader election are not limited.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct RateLimit {
    /// Requests per second that each control loop may send to the API server [default: no limit]
    #[arg(long, value_name = "RATE", allow_negative_numbers = true)]
    kube_api_qps: Option<f64>,
    /// Requests that may be sent at once under --kube-api-qps [default: 30]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    kube_api_burst: Option<u32>,
}

impl RateLimit {
    /// With the values of a configuration file, which take precedence. Zero is unset there.
    #[must_use]
    pub fn overridden(self, qps: Option<f64>, burst: Option<u32>) -> Self {
        Self {
            kube_api_qps: qps.filter(|qps| *qps != 0.0).or(self.kube_api_qps),
            kube_api_burst: burst.filter(|burst| *burst != 0).or(self.kube_api_burst),
        }
    }

    /// `None` without a limit, which a negative rate also means in client-go.
    pub(crate) fn bucket(self) -> Option<Bucket> {
        let qps = self.kube_api_qps.filter(|qps| *qps > 0.0)?;
        let interval = Duration::from_secs_f64(1.0 / qps.max(QPS_MIN));
        let burst = self.kube_api_burst.unwrap_or(DEFAULT_BURST);
        Some(Bucket { interval, capacity: interval * burst, full_at: Mutex::new(Instant::now()) })
    }
}

pub(crate) struct Bucket {
    /// The time in which one token is added.
    interval: Duration,
    /// The time in which an empty bucket fills.
    capacity: Duration,
    full_at: Mutex<Instant>,
}

impl Bucket {
    /// Waits for a token.
    pub(crate) async fn acquire(&self) {
        let wait = self.reserve(Instant::now());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    fn reserve(&self, now: Instant) -> Duration {
        let mut full_at = self.full_at.lock();
        *full_at = now.max(*full_at) + self.interval;
        full_at.saturating_duration_since(now + self.capacity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_and_further_requests_are_spaced() {
        let bucket = RateLimit { kube_api_qps: Some(4.0), kube_api_burst: Some(2) }.bucket().unwrap();
        let start = Instant::now();
        for now in [start, start + Duration::from_secs(60)] {
            assert_eq!([now; 4].map(|now| bucket.reserve(now).as_millis()), [0, 0, 250, 500]);
        }

        assert!(RateLimit { kube_api_qps: Some(-1.0), kube_api_burst: None }.bucket().is_none());
    }
}
