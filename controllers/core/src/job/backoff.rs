//! The delay before a failed pod is replaced.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use xebec_api::typed::enums::{ConditionStatus, PodConditionType, PodPhase};
use xebec_cached_pod::{CachedPod, ContainerState, ContainerStatus};

use super::{counts::PodCounts, is_tracked};
use crate::meta;

/// The delay after the first failure; it doubles with each further one.
const DELAY_SECONDS_MIN: i64 = 10;
const DELAY_SECONDS_MAX: i64 = 600;
/// Failures in a row at which the delay is the longest.
const FAILURES_MAX: usize = 7;

/// A Job's failures since its last success. It is kept in memory, because a deleted pod is gone once it is counted.
#[derive(Debug, Default)]
pub struct Backoff {
    job_uid: String,
    last_success: Option<Timestamp>,
    /// Pod UIDs and times, oldest first.
    failures: Vec<(String, Timestamp)>,
}

impl Backoff {
    pub(super) fn observe(&mut self, counts: &PodCounts<'_>) {
        if self.job_uid != meta::uid(counts.job) {
            *self = Self { job_uid: meta::uid(counts.job).to_owned(), ..Self::default() };
        }

        let mut failures: BTreeMap<String, Timestamp> = self.failures.drain(..).collect();
        // An excess pod loses its finalizer before it is deleted, and is no failure.
        for pod in counts.owned.iter().filter(|pod| is_tracked(pod) || !meta::is_deleting(&***pod)) {
            if pod.status.phase == Some(PodPhase::Succeeded) {
                self.last_success = self.last_success.max(Some(ended_at(pod)));
            } else if counts.has_failed(pod) {
                failures.entry(meta::uid(&**pod).to_owned()).or_insert_with(|| ended_at(pod));
            }
        }

        let mut failures: Vec<_> = failures.into_iter().filter(|(_, at)| Some(*at) > self.last_success).collect();
        failures.sort_by_key(|(_, at)| *at);
        self.failures = failures.split_off(failures.len().saturating_sub(FAILURES_MAX));
    }

    pub(super) fn remaining(&self, now: Timestamp) -> Option<Duration> {
        let (_, last) = self.failures.last()?;
        delay(now, *last, self.failures.len() - 1)
    }
}

/// What is left of the delay after a failure that followed `earlier` ones.
pub(super) fn delay(now: Timestamp, failed_at: Timestamp, earlier: usize) -> Option<Duration> {
    let seconds = (DELAY_SECONDS_MIN << earlier.min(FAILURES_MAX)).min(DELAY_SECONDS_MAX);
    meta::until(now, meta::after_seconds(failed_at, seconds))
}

/// When the pod's last container exited. Failing that: when it became unready, was deleted, or was created.
pub(super) fn ended_at(pod: &CachedPod) -> Timestamp {
    let unready = || {
        let ready =
            pod.condition(PodConditionType::Ready).filter(|ready| ready.status == Some(ConditionStatus::False))?;
        ready.last_transition_time
    };
    let deleted = || {
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        pod.metadata.deletion_timestamp.as_ref()?.0.checked_sub(jiff::SignedDuration::from_secs(grace)).ok()
    };
    last_exit(pod).or_else(unready).or_else(deleted).unwrap_or_else(|| meta::created(pod))
}

fn last_exit(pod: &CachedPod) -> Option<Timestamp> {
    let exit = |container: &ContainerStatus| match container.state {
        ContainerState::Terminated { finished_at, .. } => finished_at,
        _ => None,
    };
    let containers = pod.status.containers.iter().chain(&pod.status.init_containers);
    containers.map(exit).collect::<Option<Vec<_>>>()?.into_iter().max()
}
