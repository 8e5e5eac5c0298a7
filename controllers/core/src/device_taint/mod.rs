//! Evicts pods whose devices have a `NoExecute` taint (KEP-5055, upstream `pkg/controller/devicetainteviction`).
//!
//! A device has the taints of its entry in its pool's newest ResourceSlices, and those of the DeviceTaintRules that select it.
//! A taint affects the pods on a node for which a claim with that device is reserved. Such a pod is due at the taint's
//! `timeAdded`, or later by the shortest `tolerationSeconds` that the claim's allocation has recorded for it. Until then, removing
//! the taint cancels the eviction. As for a node's taint, the pod gets the condition `DisruptionTarget` and is then deleted,
//! whatever its disruption budget says.
//!
//! A node may publish a slice under any pool's name, so a slice that names a node evicts only that node's pods.

mod rule_status;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::resource::v1::{Device, DeviceRequestAllocationResult, DeviceToleration, ResourceClaim, ResourceSlice},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::json;
use xebec_api::typed::enums::PodConditionType;
use xebec_cached_pod::CachedPod;

pub use rule_status::{RuleObserved, STATUS_PERIOD, Tally, needs_status, report};

use super::{later_kinds::DeviceTaintRule, node::patch_pod_status, pod_conditions::with_disruption};
use crate::{Action, meta, resource_claim::reservations};

const NO_EXECUTE: &str = "NoExecute";
const EVICTION_REASON: &str = "DeletionByDeviceTaintManager";
const EVENT_REASON: &str = "DeviceTaintManagerEviction";

/// What is seen of one pod.
#[derive(Debug)]
pub struct Observed {
    /// The pod, as cached.
    pub pod: Arc<CachedPod>,
    /// The claims that it names.
    pub claims: Vec<Arc<ResourceClaim>>,
    /// All slices of the pools that those have devices of.
    pub slices: Vec<Arc<ResourceSlice>>,
    /// All rules.
    pub rules: Vec<Arc<DeviceTaintRule>>,
}

/// When and why a pod is to be evicted.
#[derive(Debug)]
pub struct Eviction {
    /// The earliest time that one of its taints gives.
    pub due: Timestamp,
    /// The rules among the causes, by name.
    pub rules: BTreeSet<String>,
    /// The slices among the causes, by name.
    pub slices: BTreeSet<String>,
    /// The claims with the tainted devices, by name.
    pub claims: BTreeSet<String>,
}

/// The taint of a slice or a rule, as if its effect were `NoExecute`.
#[derive(Clone, Copy)]
struct Taint<'a> {
    key: &'a str,
    value: &'a str,
    added: Timestamp,
}

impl<'a> Taint<'a> {
    /// Release 0.3 stored taints without a time. They count from their object's creation.
    fn new(key: &'a str, value: Option<&'a str>, added: Option<&Time>, created: Timestamp) -> Self {
        Self { key, value: value.unwrap_or_default(), added: added.map_or(created, |time| time.0) }
    }

    fn of_rule(rule: &'a DeviceTaintRule) -> Self {
        let taint = &rule.spec.taint;
        Self::new(&taint.key, taint.value.as_deref(), taint.time_added.as_ref(), meta::created(rule))
    }

    /// As upstream, a toleration without an effect does not hold off an eviction.
    fn is_tolerated_by(self, toleration: &DeviceToleration) -> bool {
        let key = toleration.key.as_deref().unwrap_or_default();
        let has_value = toleration.operator.as_deref() == Some("Exists")
            || toleration.value.as_deref().unwrap_or_default() == self.value;
        toleration.effect.as_deref() == Some(NO_EXECUTE) && (key.is_empty() || key == self.key) && has_value
    }

    /// When it evicts the users of an allocated device; `None` if they tolerate it for ever.
    fn due(self, device: &DeviceRequestAllocationResult) -> Option<Timestamp> {
        let matching = device.tolerations.iter().flatten().filter(|toleration| self.is_tolerated_by(toleration));
        // `None` is the least, so one toleration without a limit outweighs all others.
        let seconds = matching.map(|toleration| toleration.toleration_seconds).min().unwrap_or(Some(0))?;
        Some(meta::after_seconds(self.added, seconds.max(0))).filter(|due| *due != Timestamp::MAX)
    }
}

/// The devices that are allocated to a claim.
pub fn allocated(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref()).unwrap_or_default()
}

/// Whether a slice has a taint that evicts.
pub fn has_evicting_taint(slice: &ResourceSlice) -> bool {
    let mut taints = slice.spec.devices.iter().flatten().flat_map(|device| device.taints.iter().flatten());
    taints.any(|taint| taint.effect == NO_EXECUTE)
}

/// Whether a rule selects a device of a claim.
pub fn selects_claim(rule: &DeviceTaintRule, claim: &ResourceClaim) -> bool {
    allocated(claim).iter().any(|device| selects(rule, identity(device)))
}

/// Driver, pool and name.
type DeviceId<'a> = [&'a str; 3];

fn identity(device: &DeviceRequestAllocationResult) -> DeviceId<'_> {
    [&device.driver, &device.pool, &device.device].map(String::as_str)
}

/// A rule without a selector selects nothing, and an empty selector everything.
fn selects(rule: &DeviceTaintRule, device: DeviceId<'_>) -> bool {
    let Some(selector) = &rule.spec.device_selector else { return false };
    let wanted = [&selector.driver, &selector.pool, &selector.device];
    wanted.into_iter().zip(device).all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == actual))
}

/// The devices of each pool's newest generation, with their slices.
fn published(slices: &[Arc<ResourceSlice>]) -> Vec<(DeviceId<'_>, &Device, &ResourceSlice)> {
    let mut newest: HashMap<(&str, &str), i64> = HashMap::new();
    for spec in slices.iter().map(|slice| &slice.spec) {
        let generation = newest.entry((spec.driver.as_str(), spec.pool.name.as_str())).or_insert(spec.pool.generation);
        *generation = spec.pool.generation.max(*generation);
    }

    let mut devices = Vec::new();
    for slice in slices {
        let (driver, pool) = (slice.spec.driver.as_str(), slice.spec.pool.name.as_str());
        if newest.get(&(driver, pool)) == Some(&slice.spec.pool.generation) {
            let own = slice.spec.devices.iter().flatten();
            devices.extend(own.map(|device| ([driver, pool, device.name.as_str()], device, &**slice)));
        }
    }
    devices
}

/// Whether a pod holds the devices of a claim that it names, and can still be evicted.
fn holds(pod: &CachedPod, claim: &ResourceClaim) -> bool {
    pod.is_bound()
        && !meta::is_deleting(pod)
        && reservations::reserving_pods(claim).any(|consumer| consumer.uid == meta::uid(pod))
}

/// `None` if no taint evicts the pod.
#[must_use]
pub fn eviction(observed: &Observed) -> Option<Eviction> {
    let node = observed.pod.node_name.as_str();
    let mut of_slices: HashMap<DeviceId<'_>, Vec<(Taint<'_>, &ResourceSlice)>> = HashMap::new();
    for (id, device, slice) in published(&observed.slices) {
        if slice.spec.node_name.as_deref().is_some_and(|own| own != node) {
            continue;
        }
        for taint in device.taints.iter().flatten().filter(|taint| taint.effect == NO_EXECUTE) {
            let taint = Taint::new(&taint.key, taint.value.as_deref(), taint.time_added.as_ref(), meta::created(slice));
            of_slices.entry(id).or_default().push((taint, slice));
        }
    }

    let mut times = Vec::new();
    let mut rules = BTreeSet::new();
    let mut slices = BTreeSet::new();
    let mut claims = BTreeSet::new();
    for claim in observed.claims.iter().filter(|claim| holds(&observed.pod, claim)) {
        let of_earlier_claims = times.len();
        for device in allocated(claim) {
            let id = identity(device);
            for &(taint, slice) in of_slices.get(&id).into_iter().flatten() {
                if let Some(due) = taint.due(device) {
                    times.push(due);
                    slices.insert(meta::name(slice).to_owned());
                }
            }

            for rule in observed.rules.iter().filter(|rule| rule.spec.taint.effect == NO_EXECUTE && selects(rule, id)) {
                if let Some(due) = Taint::of_rule(rule).due(device) {
                    times.push(due);
                    rules.insert(meta::name(&**rule).to_owned());
                }
            }
        }

        if times.len() > of_earlier_claims {
            claims.insert(meta::name(&**claim).to_owned());
        }
    }
    Some(Eviction { due: times.into_iter().min()?, rules, slices, claims })
}

/// Evicts a pod once no time is `left`.
#[must_use]
pub fn evict(pod: &CachedPod, left: Duration, now: Timestamp) -> Vec<Action> {
    if !left.is_zero() {
        return vec![Action::Wake { after: left }];
    }

    let mut actions = Vec::new();
    let target = pod.true_condition(PodConditionType::DisruptionTarget);
    if target.is_none_or(|target| &*target.reason != EVICTION_REASON) {
        let message = "Device Taint manager: deleting due to NoExecute taint";
        let conditions = with_disruption(pod, now, EVICTION_REASON, message);
        actions.push(patch_pod_status(pod, json!({ "conditions": conditions })));
        actions.push(Action::normal(pod, EVENT_REASON, "Marking for deletion".to_owned()));
    }
    actions.push(Action::delete(pod));
    actions
}

/// The Event for a pod that was waiting for its eviction, and may now stay.
#[must_use]
pub fn cancel(pod: &CachedPod) -> Option<Action> {
    (!meta::is_deleting(pod)).then(|| Action::normal(pod, EVENT_REASON, "Cancelling deletion".to_owned()))
}
