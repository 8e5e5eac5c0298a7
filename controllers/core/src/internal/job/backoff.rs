//! The delay before a failed pod is replaced.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use xebec_api::typed::enums::{ConditionStatus, PodConditionType, PodPhase};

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
            if PodPhase::of(pod) == Some(PodPhase::Succeeded) {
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
pub(super) fn ended_at(pod: &Pod) -> Timestamp {
    let unready = || {
        let ready = PodConditionType::Ready.find(pod).filter(|ready| ConditionStatus::False.is(&ready.status))?;
        Some(ready.last_transition_time.as_ref()?.0)
    };
    let deleted = || {
        let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        pod.metadata.deletion_timestamp.as_ref()?.0.checked_sub(jiff::SignedDuration::from_secs(grace)).ok()
    };
    last_exit(pod).or_else(unready).or_else(deleted).unwrap_or_else(|| meta::created(pod))
}

fn last_exit(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let exit =
        |container: &ContainerStatus| Some(container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?.0);
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    containers.map(exit).collect::<Option<Vec<_>>>()?.into_iter().max()
}
