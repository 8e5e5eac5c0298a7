//! The figures of one cell of the gray failure matrix, and its two verdicts (`docs/testing/gray-failures.md`).
//!
//! A cell is one fault of one host. Its clients send requests on a schedule, whether or not earlier ones were answered, so a
//! share of the requests is a share of the time.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// After this time a client gives a request up.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Stores are compared from this time after the fault's start.
pub const COMPARED_FROM: Duration = Duration::from_secs(20);
/// Clients of the virtual IP must be served again after this time.
pub const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// A request that waits longer is not served as usual.
const NORMAL_WAIT_MAX: Duration = Duration::from_millis(500);
/// Service is back to normal only if it then stays so for this long.
const NORMAL_MIN: Duration = Duration::from_secs(5);

const PERCENT_BELOW_ETCD_MAX: f64 = 5.0;
const MEDIAN_RATIO_MAX: u32 = 2;
/// A median up to this is never clearly worse.
const MEDIAN_NEGLIGIBLE: Duration = Duration::from_millis(50);
const LEADER_CHANGES_MAX: usize = 2;
/// Connections to the former holder break when they are next used, which may be long after the address has moved.
const SERVED_PERCENT_MIN: f64 = 90.0;

#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Since the fault's start.
    pub began: Duration,
    /// `None` if it failed.
    pub waited: Option<Duration>,
}

/// What the client of one address saw.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub address: String,
    /// Of the requests that began after the time to recover. A failed one counts as a wait of [`REQUEST_TIMEOUT`].
    pub succeeded_percent: f64,
    pub median_wait: Duration,
    /// The longest time without a successful response, from the fault's start.
    pub longest_wait: Duration,
    /// When the last request began that failed or was slow; `None` if that was near the cell's end.
    pub normal_after: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// One for each healthy member, or that of the virtual IP.
    pub services: Vec<Service>,
    /// Elections that were won, or moves of the virtual IP.
    pub changes: usize,
}

impl Service {
    /// `None` if no request began at `judged_from` or later.
    pub fn of(address: String, requests: &[Request], judged_from: Duration) -> Option<Self> {
        let end = requests.iter().map(|request| request.began).max()?;
        let judged: Vec<_> = requests.iter().filter(|request| request.began >= judged_from).collect();

        let mut waits: Vec<_> = judged.iter().map(|request| request.waited.unwrap_or(REQUEST_TIMEOUT)).collect();
        waits.sort_unstable();
        let median_wait = *waits.get(waits.len() / 2)?;
        let succeeded = judged.iter().filter(|request| request.waited.is_some()).count();

        let abnormal = requests.iter().filter(|request| request.waited.is_none_or(|waited| waited > NORMAL_WAIT_MAX));
        let last_abnormal = abnormal.map(|request| request.began).max().unwrap_or_default();

        Some(Self {
            address,
            succeeded_percent: 100.0 * succeeded as f64 / judged.len() as f64,
            median_wait,
            longest_wait: longest_gap(requests, end),
            normal_after: (last_abnormal + NORMAL_MIN <= end).then_some(last_abnormal),
        })
    }
}

fn longest_gap(requests: &[Request], end: Duration) -> Duration {
    let mut responses: Vec<_> = requests.iter().filter_map(|request| Some(request.began + request.waited?)).collect();
    responses.extend([Duration::ZERO, end]);
    responses.sort_unstable();
    responses.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

impl Measurement {
    /// Each figure at the address where it is worst. Without any address, nothing was served.
    pub fn worst(&self) -> Service {
        let all = || self.services.iter();
        let normal_after: Option<Vec<_>> = all().map(|service| service.normal_after).collect();
        Service {
            address: String::new(),
            succeeded_percent: all().map(|service| service.succeeded_percent).reduce(f64::min).unwrap_or_default(),
            median_wait: all().map(|service| service.median_wait).max().unwrap_or(REQUEST_TIMEOUT),
            longest_wait: all().map(|service| service.longest_wait).max().unwrap_or(REQUEST_TIMEOUT),
            normal_after: normal_after.and_then(|times| times.into_iter().max()),
        }
    }

    /// The ways in which this store is clearly worse than etcd under the same fault.
    pub fn violations_beside(&self, etcd: &Self) -> Vec<String> {
        let ours = self.worst();
        let theirs = etcd.worst();
        let mut violations = Vec::new();

        if ours.succeeded_percent < theirs.succeeded_percent - PERCENT_BELOW_ETCD_MAX {
            violations.push(format!(
                "{:.0} % of the requests succeed, and {:.0} % on etcd",
                ours.succeeded_percent, theirs.succeeded_percent
            ));
        }
        if ours.median_wait > MEDIAN_NEGLIGIBLE.max(theirs.median_wait * MEDIAN_RATIO_MAX) {
            violations.push(format!("the median is {:.0?}, and {:.0?} on etcd", ours.median_wait, theirs.median_wait));
        }
        if self.changes > LEADER_CHANGES_MAX.max(etcd.changes) {
            violations.push(format!("{} changes of leader, and {} on etcd", self.changes, etcd.changes));
        }
        violations
    }

    /// The ways in which clients of the virtual IP are not served again in time.
    pub fn violations_at_virtual_ip(&self) -> Vec<String> {
        let service = self.worst();
        let mut violations = Vec::new();

        if service.longest_wait > OUTAGE_MAX {
            violations.push(format!("no request succeeds for {:.1?}", service.longest_wait));
        }
        if service.succeeded_percent < SERVED_PERCENT_MIN {
            violations
                .push(format!("after {OUTAGE_MAX:?}, {:.0} % of the requests succeed", service.succeeded_percent));
        }
        violations
    }
}
