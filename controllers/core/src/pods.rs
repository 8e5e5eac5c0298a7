//! Pod predicates and accessors that controllers share.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodCondition, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use xebec_api::typed::enums::{PodConditionType, PodPhase, is_sidecar};

use crate::meta::{self, Object};

/// Age before which a pod that has ended is not replaced by its StatefulSet or DaemonSet.
const AGE_SECONDS_MIN: i64 = 10;

/// Longest name of a pod or a ReplicaSet (a DNS subdomain).
pub(crate) const NAME_BYTES_MAX: usize = 253;

/// `status.phase`, empty before the API server has set it.
#[must_use]
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether all containers have ended for good.
#[must_use]
pub fn is_terminated(pod: &Pod) -> bool {
    PodPhase::of(pod).is_some_and(PodPhase::is_terminal)
}

/// Whether the pod counts towards a workload's replicas: neither ended nor being deleted.
#[must_use]
pub fn is_active(pod: &Pod) -> bool {
    !is_terminated(pod) && !meta::is_deleting(pod)
}

/// The condition of that type.
#[must_use]
pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// Whether condition `Ready` holds.
#[must_use]
pub fn is_ready(pod: &Pod) -> bool {
    PodConditionType::Ready.find_true(pod).is_some()
}

/// The node the pod is bound to, empty when it is not.
#[must_use]
pub fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// How long to wait before a terminated pod is replaced; `None` if it can be now. Only a pod that its kubelet rejected
/// waits, to prevent a hot loop: it has failed with a reason, and never started a container.
#[must_use]
pub fn stays_for(pod: &Pod, now: Timestamp) -> Option<Duration> {
    let status = pod.status.as_ref()?;
    let mut containers = status.container_statuses.iter().flatten();
    let has_run = containers.any(|container| container.container_id.as_ref().is_some_and(|id| !id.is_empty()));
    if has_run || PodPhase::of(pod) != Some(PodPhase::Failed) || status.reason.is_none() {
        return None;
    }
    meta::until(now, meta::after_seconds(meta::created(pod), AGE_SECONDS_MIN))
}

/// Since when the pod is ready.
fn ready_since(pod: &Pod) -> Option<Timestamp> {
    PodConditionType::Ready.find_true(pod).and_then(|ready| ready.last_transition_time.as_ref()).map(|time| time.0)
}

/// Whether a pod has been ready for its `minReadySeconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Ready for long enough.
    Available,
    /// Ready, and available at this time if it stays so.
    At(Timestamp),
    /// Not ready.
    NotReady,
}

/// Availability of a pod at `now`.
#[must_use]
pub fn availability(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Availability {
    if !is_ready(pod) {
        return Availability::NotReady;
    }
    if min_ready_seconds <= 0 {
        return Availability::Available;
    }

    match ready_since(pod) {
        None => Availability::NotReady,
        Some(since) => {
            let at = meta::after_seconds(since, i64::from(min_ready_seconds));
            if at <= now { Availability::Available } else { Availability::At(at) }
        }
    }
}

/// Restarts of the pod's most restarted container, and of its most restarted sidecar.
fn restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else { return (0, 0) };
    let regular = status.container_statuses.iter().flatten().map(|container| container.restart_count).max();

    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars: BTreeSet<&str> = init.filter(|init| is_sidecar(init)).map(|init| init.name.as_str()).collect();
    let statuses = status.init_container_statuses.iter().flatten();
    let sidecar = statuses.filter(|init| sidecars.contains(init.name.as_str())).map(|init| init.restart_count).max();
    (regular.unwrap_or(0), sidecar.unwrap_or(0))
}

/// Logarithmic age classes, so that equally old pods spread over nodes instead of by the second
/// (KEP-2185, `LogarithmicScaleDown`). Upstream's classes are powers of two of nanoseconds.
fn age_class(now: Timestamp, since: Timestamp) -> u32 {
    now.duration_since(since).as_nanos().checked_ilog2().unwrap_or(0)
}

/// Sorts the pods to delete first to the front, in upstream's order
/// (`pkg/controller/controller_utils.go`, `ActivePodsWithRanks`). `neighbours` is how many pods of the same owner share
/// the pod's node.
pub fn rank_for_deletion<P: AsRef<Pod>>(pods: &mut [P], now: Timestamp, neighbours: impl Fn(&Pod) -> usize) {
    // Within an age class, restarts count only between pods that became ready in the same second. Otherwise the UID decides.
    let mut lowest_uids: BTreeMap<Option<Timestamp>, String> = BTreeMap::new();
    pods.sort_by(|a, b| meta::uid(a.as_ref()).cmp(meta::uid(b.as_ref())));
    for pod in pods.iter().map(AsRef::as_ref) {
        lowest_uids.entry(ready_since(pod)).or_insert_with(|| meta::uid(pod).to_owned());
    }

    pods.sort_by_cached_key(|pod| {
        let pod = pod.as_ref();
        let phase = match PodPhase::of(pod) {
            Some(PodPhase::Pending) => 0,
            Some(PodPhase::Unknown) => 1,
            _ => 2,
        };
        let cost: i64 = meta::annotation(pod, "controller.kubernetes.io/pod-deletion-cost")
            .and_then(|cost| cost.parse().ok())
            .unwrap_or(0);
        let ready_age = ready_since(pod).map(|since| age_class(now, since));

        (
            !node_name(pod).is_empty(),
            phase,
            is_ready(pod),
            cost,
            Reverse(neighbours(pod)),
            ready_age.unwrap_or(0),
            lowest_uids.get(&ready_since(pod)),
            Reverse(restarts(pod)),
            age_class(now, meta::created(pod)),
        )
    });
}

/// A pod of `template` controlled by `owner`, to be named by the API server.
pub fn from_template<O: Object>(template: &PodTemplateSpec, owner: &O) -> Pod {
    let given = template.metadata.as_ref();
    let dash = if meta::name(owner).len() < NAME_BYTES_MAX { "-" } else { "" };
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}{dash}", meta::name(owner))),
            namespace: owner.metadata().namespace.clone(),
            labels: given.and_then(|meta| meta.labels.clone()),
            annotations: given.and_then(|meta| meta.annotations.clone()),
            finalizers: given.and_then(|meta| meta.finalizers.clone()),
            owner_references: Some(vec![meta::controller_reference(owner)]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}
