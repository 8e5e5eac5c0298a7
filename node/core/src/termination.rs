//! Pods that the agent itself ends: by eviction, for a critical pod, or because the machine shuts down.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodCondition, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use xebec_api::typed::enums::{ConditionStatus, PodConditionType, QosClass};

use crate::{pod, resources, security::Rejection};

/// The reason of the `DisruptionTarget` condition that the agent writes.
pub const DISRUPTION_REASON: &str = "TerminationByKubelet";
/// The shortest grace period: 0 would skip SIGTERM and `preStop`.
const GRACE_SECONDS_MIN: i64 = 1;

/// An order to end a pod for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Termination {
    /// The pod's `status.reason`.
    pub reason: &'static str,
    /// The pod's `status.message`.
    pub message: String,
    /// The limit of the pod's grace period, in seconds.
    pub grace_seconds_max: i64,
    /// Whether the node is the cause, which a Job's pod failure policy may ignore, and not the pod's own limit.
    pub is_disruption: bool,
}

impl Termination {
    /// An eviction for node pressure.
    pub fn eviction(message: String, grace_seconds_max: i64) -> Self {
        Self { reason: "Evicted", message, grace_seconds_max, is_disruption: true }
    }

    /// The end of a pod whose machine powers off within `left`.
    pub fn shutdown(left: Duration) -> Self {
        Self {
            reason: "Terminated",
            message: "Pod was terminated in response to imminent node shutdown.".into(),
            grace_seconds_max: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            is_disruption: true,
        }
    }

    /// The end of a pod whose resources a critical pod needs.
    pub fn preemption() -> Self {
        let message = "Preempted in order to admit critical pod".into();
        Self { reason: "Preempting", message, grace_seconds_max: i64::MAX, is_disruption: true }
    }

    /// The grace period that the pod gets, in seconds.
    pub fn grace_seconds(&self, pod: &Pod) -> i64 {
        pod::grace_seconds(pod).min(self.grace_seconds_max.max(GRACE_SECONDS_MIN))
    }

    /// Writes the order into a status, where it survives a restart of the agent.
    pub fn record(&self, status: &mut PodStatus, now: Timestamp) {
        status.reason = Some(self.reason.to_owned());
        status.message = Some(self.message.clone());

        if self.is_disruption {
            let conditions = status.conditions.get_or_insert_default();
            conditions.retain(|condition| !PodConditionType::DisruptionTarget.is(&condition.type_));
            conditions.push(PodCondition {
                type_: PodConditionType::DisruptionTarget.to_string(),
                status: ConditionStatus::True.to_string(),
                reason: Some(DISRUPTION_REASON.into()),
                message: Some(self.message.clone()),
                last_transition_time: Timestamp::from_second(now.as_second()).ok().map(Time),
                ..PodCondition::default()
            });
        }
    }
}

/// Whether a [`Termination`] is recorded in the pod's status.
pub fn is_recorded(pod: &Pod) -> bool {
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    matches!(reason, Some("Evicted" | "Terminated" | "Preempting"))
}

/// The rejection of a new pod on a machine that is shutting down.
pub fn shutdown_rejection() -> Rejection {
    Rejection { reason: "NodeShutdown", message: "Pod was rejected as the node is shutting down.".into() }
}

/// The pods to end so that the critical `preemptor` `fits` beside the rest: BestEffort before Burstable before Guaranteed, as few
/// and as small as will do, and critical ones only of a lower priority. `None` if that is not enough.
pub fn preemption_victims<'a>(
    preemptor: &Pod,
    others: &[&'a Pod],
    fits: impl Fn(&[&'a Pod]) -> bool,
) -> Option<Vec<&'a Pod>> {
    let is_lower =
        |other: &Pod| pod::spec(other).priority.zip(pod::spec(preemptor).priority).is_some_and(|(its, own)| its < own);
    let (mut kept, mut candidates): (Vec<&Pod>, Vec<&Pod>) =
        others.iter().partition(|pod| pod::is_critical(pod) && !is_lower(pod));
    let protected = kept.len();
    if !fits(&kept) {
        return None;
    }

    candidates.sort_by_cached_key(|pod| {
        let class = [QosClass::Guaranteed, QosClass::Burstable].iter().position(|class| class.is(pod::qos_class(pod)));
        let requests = resources::pod_requests(pod);
        (class.unwrap_or(2), requests.get("memory").copied(), requests.get("cpu").copied())
    });

    // Each candidate is spared if the preemptor still fits beside it.
    candidates.retain(|candidate| {
        kept.push(candidate);
        let is_victim = !fits(&kept);
        if is_victim {
            kept.pop();
        }
        is_victim
    });

    // The largest pods were chosen, where a smaller one of the same class may do.
    for victim in &mut candidates {
        for index in protected..kept.len() {
            std::mem::swap(victim, &mut kept[index]);
            if pod::qos_class(victim) == pod::qos_class(kept[index]) && fits(&kept) {
                break;
            }
            std::mem::swap(victim, &mut kept[index]);
        }
    }
    Some(candidates)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_critical_pod_takes_no_more_than_it_needs() {
        let pod = |name: &str, priority: i32, kind: &str, cpu: &str| -> Pod {
            let amounts = json!({"cpu": cpu, "memory": "1"});
            let mut resources = json!({"requests": amounts});
            resources[kind] = amounts;
            let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
        };
        let pods = [
            pod("critical", 2_000_000_000, "requests", "1"),
            pod("guaranteed", 0, "limits", "4"),
            pod("large", 0, "requests", "3"),
            pod("small", 0, "requests", "1"),
        ];

        let victims = |cores_left: i64| {
            let used = |pods: &[&Pod]| pods.iter().map(|pod| resources::pod_requests(pod)["cpu"]).sum::<i64>();
            let found = preemption_victims(&Pod::default(), &pods.each_ref(), |kept| used(kept) <= cores_left * 1000)?;
            Some(found.into_iter().map(pod::name).collect::<Vec<_>>().join(" "))
        };

        assert_eq!(victims(9).as_deref(), Some(""));
        assert_eq!(victims(8).as_deref(), Some("small"));
        assert_eq!(victims(6).as_deref(), Some("large"));
        assert_eq!(victims(1).as_deref(), Some("guaranteed small large"));
        assert_eq!(victims(0), None);
    }
}
