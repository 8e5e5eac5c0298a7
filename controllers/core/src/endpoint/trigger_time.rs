//! The time of the change behind a write, from which kube-proxy computes its network programming latency.

use std::{collections::BTreeSet, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{EndpointSubset, Service},
    discovery::v1::Endpoint,
};
use xebec_api::typed::enums::PodConditionType;
use xebec_cached_pod::CachedPod;

use super::repack::with_readiness;
use crate::{action::Action, meta};

pub(super) const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The UIDs of a Service's pods, and whether each is listed as ready.
pub(super) type Listed<'a> = BTreeSet<(&'a str, bool)>;

pub(super) fn in_slices<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Listed<'a> {
    let entry = |endpoint: &'a Endpoint| {
        Some((endpoint.target_ref.as_ref()?.uid.as_deref()?, endpoint.conditions.as_ref()?.serving?))
    };
    endpoints.filter_map(entry).collect()
}

pub(super) fn in_subsets(subsets: Option<&[EndpointSubset]>) -> Listed<'_> {
    let addresses = subsets.into_iter().flatten().flat_map(with_readiness);
    addresses.filter_map(|(address, is_ready)| Some((address.target_ref.as_ref()?.uid.as_deref()?, is_ready))).collect()
}

/// The Service's creation if nothing was written `before`, else the earliest change of readiness that is new in `after`.
/// Other changes, such as a pod's deletion, have no recorded time.
pub(super) fn of(
    service: &Service,
    pods: &[Arc<CachedPod>],
    before: Option<&Listed<'_>>,
    after: &Listed<'_>,
) -> Option<Timestamp> {
    let Some(before) = before else { return service.metadata.creation_timestamp.as_ref().map(|time| time.0) };

    let changed: BTreeSet<&str> = after.difference(before).map(|(uid, _)| *uid).collect();
    pods.iter()
        .filter(|pod| changed.contains(meta::uid(&***pod)))
        .filter_map(|pod| pod.condition(PodConditionType::Ready)?.last_transition_time)
        .min()
}

/// Sets the annotation in every write, or removes it: an earlier write's time would count as this one's latency.
pub(super) fn annotate(mut actions: Vec<Action>, time: Option<Timestamp>) -> Vec<Action> {
    let path = ["metadata", "annotations", ANNOTATION];
    for action in &mut actions {
        let (Action::Create { body, .. } | Action::Update { body, .. }) = action else { continue };
        match time {
            Some(time) => xebec_api::meta::set(body, &path, time.to_string().into()),
            None => drop(xebec_api::meta::remove(body, &path)),
        }
    }
    actions
}
