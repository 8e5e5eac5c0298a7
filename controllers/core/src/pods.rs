//! Pod predicates and accessors that controllers share.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Pod, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use xebec_api::typed::enums::{PodConditionType, PodPhase, is_sidecar};
use xebec_cached_pod::CachedPod;

use crate::meta::{self, Object};

/// Age before which a pod that has ended is not replaced by its StatefulSet or DaemonSet.
const AGE_SECONDS_MIN: i64 = 10;

/// Longest name of a pod or a ReplicaSet (a DNS subdomain).
pub(crate) const NAME_BYTES_MAX: usize = 253;

/// Whether the pod counts towards a workload's replicas: neither ended nor being deleted.
#[must_use]
pub fn is_active(pod: &CachedPod) -> bool {
    !pod.is_terminated() && !meta::is_deleting(pod)
}

/// Whether condition `Ready` holds.
#[must_use]
pub fn is_ready(pod: &CachedPod) -> bool {
    pod.true_condition(PodConditionType::Ready).is_some()
}

/// How long to wait before a terminated pod is replaced; `None` if it can be now. Only a pod that its kubelet rejected
/// waits, to prevent a hot loop: it has failed with a reason, and never started a container.
#[must_use]
pub fn stays_for(pod: &CachedPod, now: Timestamp) -> Option<Duration> {
    let has_run = pod.status.containers.iter().any(|container| container.has_container_id);
    if has_run || pod.status.phase != Some(PodPhase::Failed) || pod.status.reason.is_none() {
        return None;
    }
    meta::until(now, meta::after_seconds(meta::created(pod), AGE_SECONDS_MIN))
}

/// Since when the pod is ready.
fn ready_since(pod: &CachedPod) -> Option<Timestamp> {
    pod.true_condition(PodConditionType::Ready)?.last_transition_time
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
pub fn availability(pod: &CachedPod, min_ready_seconds: i32, now: Timestamp) -> Availability {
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
fn restarts(pod: &CachedPod) -> (i32, i32) {
    let regular = pod.status.containers.iter().map(|container| container.restart_count).max();

    let init = pod.spec.init_containers.iter().flatten();
    let sidecars: BTreeSet<&str> = init.filter(|init| is_sidecar(init)).map(|init| init.name.as_str()).collect();
    let statuses = pod.status.init_containers.iter();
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
pub fn rank_for_deletion<P: AsRef<CachedPod>>(pods: &mut [P], now: Timestamp, neighbours: impl Fn(&P) -> usize) {
    // Within an age class, restarts count only between pods that became ready in the same second. Otherwise the UID decides.
    let mut lowest_uids: BTreeMap<Option<Timestamp>, String> = BTreeMap::new();
    pods.sort_by(|a, b| meta::uid(a.as_ref()).cmp(meta::uid(b.as_ref())));
    for pod in pods.iter().map(AsRef::as_ref) {
        lowest_uids.entry(ready_since(pod)).or_insert_with(|| meta::uid(pod).to_owned());
    }

    pods.sort_by_cached_key(|item| {
        let pod = item.as_ref();
        let phase = match pod.status.phase {
            Some(PodPhase::Pending) => 0,
            Some(PodPhase::Unknown) => 1,
            _ => 2,
        };
        let cost: i64 = meta::annotation(pod, "controller.kubernetes.io/pod-deletion-cost")
            .and_then(|cost| cost.parse().ok())
            .unwrap_or(0);
        let ready_age = ready_since(pod).map(|since| age_class(now, since));

        (
            pod.is_bound(),
            phase,
            is_ready(pod),
            cost,
            Reverse(neighbours(item)),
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
