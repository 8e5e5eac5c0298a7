//! HorizontalPodAutoscalers: replica counts from resource usage (upstream `pkg/controller/podautoscaler`).
//!
//! What pods use comes from the kubelets. Metrics of other kinds come from an adapter.

mod adapter;
mod behavior;
mod ratio;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        autoscaling::v2::{
            HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec, MetricSpec,
            MetricStatus,
        },
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};

#[allow(deprecated)]
pub use crate::deprecated::Past;
use crate::{
    action::{Action, Target},
    meta,
};
pub use adapter::Unavailable;
pub use behavior::ScaleHistory;
pub use ratio::Usage;

/// Time between two looks (upstream's `--horizontal-pod-autoscaler-sync-period`): what pods use cannot be watched.
const PERIOD: Duration = Duration::from_secs(15);

/// A workload's `scale` subresource.
#[derive(Clone, Debug)]
pub struct Scale {
    /// The workload.
    pub target: Target,
    /// The Scale.
    pub body: Value,
}

/// What is seen of one autoscaler.
#[derive(Debug)]
pub struct Observed {
    /// The autoscaler.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// The target's scale, or why it is unavailable.
    pub scale: Result<Scale, String>,
    /// The workload's pods.
    pub pods: Vec<Arc<Pod>>,
    /// What their containers use, by the pod's UID and the container's name; of pods that are missing, nothing is known.
    pub usage: BTreeMap<String, BTreeMap<String, Usage>>,
    /// What was recommended and done lately.
    pub past: ScaleHistory,
    /// The time.
    pub now: Timestamp,
}

/// What else is looked up for one autoscaler.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Lookups {
    /// The adapters' responses, by the position in `spec.metrics`.
    pub metrics: BTreeMap<usize, Result<Value, Unavailable>>,
    /// Another autoscaler of the same target. The two would undo each other's work, so neither scales.
    pub rival: Option<String>,
}

/// The replica count that the metrics recommend.
struct Proposal {
    replicas: i32,
    reason: String,
    metrics: Vec<MetricStatus>,
}

/// Looks, scales if need be, and looks again after a while. The second value is the past as the next look has to see it.
#[must_use]
pub fn reconcile(observed: &Observed) -> (Vec<Action>, ScaleHistory) {
    reconcile_with(observed, &Lookups::default())
}

/// [`reconcile`] with custom and external metrics.
#[must_use]
pub fn reconcile_with(observed: &Observed, lookups: &Lookups) -> (Vec<Action>, ScaleHistory) {
    let autoscaler = &*observed.autoscaler;
    let mut past = observed.past.clone();
    let Some(spec) = autoscaler.spec.as_ref().filter(|_| !meta::is_deleting(autoscaler)) else {
        return (Vec::new(), past);
    };
    let mut status = Status { conditions: Vec::new(), observed };
    let mut actions = Vec::new();
    let (mut current, mut desired, mut metrics) = (0, 0, None);
    let mut scaled = false;
    match &observed.scale {
        Err(why) => {
            let why = format!("the HPA controller was unable to get the target's current scale: {why}");
            status.set("AbleToScale", false, "FailedGetScale", &why);
            actions.push(Action::event(autoscaler, true, "FailedGetScale", why));
        }
        Ok(scale) => {
            status.set(
                "AbleToScale",
                true,
                "SucceededGetScale",
                "the HPA controller was able to get the target's current scale",
            );
            current = number(&scale.body, "/spec/replicas");
            let reason;
            (desired, reason, metrics) = decide(observed, lookups, spec, current, &mut status, &mut past, &mut actions);
            if desired != current {
                let mut body = scale.body.clone();
                body["spec"]["replicas"] = json!(desired);
                actions.push(Action::Update { target: scale.target.clone(), subresource: Some("scale"), body });
                let message = format!("New size: {desired}; reason: {reason}");
                actions.push(Action::event(autoscaler, false, "SuccessfulRescale", message));
                let message = format!("the HPA controller was able to update the target scale to {desired}");
                status.set("AbleToScale", true, "SucceededRescale", &message);
                past.note_change(observed.now, desired.saturating_sub(current));
                scaled = true;
            }
        }
    }
    let before = autoscaler.status.clone().unwrap_or_default();
    let mut next = before.clone();
    next.observed_generation = autoscaler.metadata.generation;
    next.current_replicas = Some(current);
    next.desired_replicas = desired;
    next.current_metrics = metrics.or(before.current_metrics);
    next.conditions = Some(status.conditions);
    if scaled {
        next.last_scale_time = Some(meta::wire_time(observed.now));
    }
    if autoscaler.status.as_ref() != Some(&next) {
        let mut copy = autoscaler.clone();
        copy.status = Some(next);
        actions.push(Action::update_status(&copy));
    }
    actions.push(Action::Wake { after: PERIOD });
    (actions, past)
}

fn number(value: &Value, path: &str) -> i32 {
    value.pointer(path).and_then(Value::as_i64).and_then(|number| i32::try_from(number).ok()).unwrap_or(0)
}

type Decided = (i32, String, Option<Vec<MetricStatus>>);

fn decide(
    observed: &Observed,
    lookups: &Lookups,
    spec: &HorizontalPodAutoscalerSpec,
    current: i32,
    status: &mut Status<'_>,
    past: &mut ScaleHistory,
    actions: &mut Vec<Action>,
) -> Decided {
    let least = spec.min_replicas.unwrap_or(1);
    if current == 0 && least != 0 {
        let why = "scaling is disabled since the replica count of the target is zero";
        status.set("ScalingActive", false, "ScalingDisabled", why);
        return (0, String::new(), None);
    }
    if current > spec.max_replicas {
        return (spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned(), None);
    }
    if current < least {
        return (least, "Current number of replicas below Spec.MinReplicas".to_owned(), None);
    }
    match propose(observed, lookups, spec, current) {
        Ok(proposal) => {
            let why = format!("the HPA was able to successfully calculate a replica count from {}", proposal.reason);
            status.set("ScalingActive", true, "ValidMetricFound", &why);
            let reason = if proposal.replicas > current {
                format!("{} above target", proposal.reason)
            } else {
                "All metrics below target".to_owned()
            };
            let limited = behavior::limit(spec, past, current, proposal.replicas, observed.now);
            for (kind, (holds, why, text)) in
                [("AbleToScale", limited.able_to_scale), ("ScalingLimited", limited.scaling_limited)]
            {
                status.set(kind, holds, why, text);
            }
            (limited.replicas, reason, Some(proposal.metrics))
        }
        Err((reason, why)) => {
            status.set(
                "ScalingActive",
                false,
                reason,
                &format!("the HPA was unable to compute the replica count: {why}"),
            );
            actions.push(Action::event(&*observed.autoscaler, true, reason, why));
            (current, String::new(), None)
        }
    }
}

/// The highest recommendation of any metric. An unavailable metric only prevents scaling down.
fn propose(
    observed: &Observed,
    lookups: &Lookups,
    spec: &HorizontalPodAutoscalerSpec,
    current: i32,
) -> Result<Proposal, (&'static str, String)> {
    if let Some(rival) = &lookups.rival {
        return Err(("AmbiguousSelector", format!("its pods are also controlled by the HPA {rival}")));
    }

    let mut best: Option<Proposal> = None;
    let (mut failure, mut metrics) = (None, Vec::new());
    for (index, metric) in spec.metrics.iter().flatten().enumerate() {
        match of_metric(observed, metric, lookups.metrics.get(&index), current) {
            Ok((replicas, name, status)) => {
                metrics.push(status);
                if best.as_ref().is_none_or(|best| replicas > best.replicas) {
                    best = Some(Proposal { replicas, reason: name, metrics: Vec::new() });
                }
            }
            Err(why) => failure = failure.or(Some(why)),
        }
    }
    match (best, failure) {
        (Some(best), None) => Ok(Proposal { metrics, ..best }),
        (Some(best), Some(_)) if best.replicas > current => Ok(Proposal { metrics, ..best }),
        (_, Some(failure)) => Err(failure),
        (None, None) => Err(("InvalidMetricSourceType", "no metrics are given".to_owned())),
    }
}

fn of_metric(
    observed: &Observed,
    metric: &MetricSpec,
    response: Option<&Result<Value, Unavailable>>,
    current: i32,
) -> Result<(i32, String, MetricStatus), (&'static str, String)> {
    let (resource, target, container) = match (&metric.resource, &metric.container_resource) {
        (Some(source), _) => (&source.name, &source.target, None),
        (None, Some(source)) => (&source.name, &source.target, Some(source.container.as_str())),
        (None, None) => {
            let (kind, reason) = match metric.type_.as_str() {
                "Pods" => ("custom", "FailedGetPodsMetric"),
                "Object" => ("custom", "FailedGetObjectMetric"),
                _ => ("external", "FailedGetExternalMetric"),
            };
            let response = response.ok_or_else(|| (reason, format!("no {kind} metrics API is registered")))?;
            let found = response
                .as_ref()
                .map_err(Unavailable::clone)
                .and_then(|list| adapter::recommend(observed, metric, list, current));
            return found.map_err(|Unavailable(why)| (reason, format!("failed to get {kind} metric: {why}")));
        }
    };
    let sample = ratio::sample(observed, resource, container);
    let found = ratio::replicas(&sample, target, current, &ratio::tolerated(&observed.autoscaler))
        .map_err(|why| ("FailedGetResourceMetric", format!("failed to get {resource} usage: {why}")))?;
    let current = json!({ "averageUtilization": found.utilization, "averageValue": found.average });
    let mut status = json!({ "name": resource, "current": current });
    let (field, name) = match container {
        None => ("resource", format!("{resource} resource {}", found.words)),
        Some(container) => {
            status["container"] = json!(container);
            ("containerResource", format!("{resource} container resource{}", found.words))
        }
    };
    let status = serde_json::from_value(json!({ "type": metric.type_, field: status }));
    Ok((found.replicas, name, status.expect("a status of this shape is one")))
}

/// The conditions as they come to be; times change with the values only.
struct Status<'a> {
    conditions: Vec<HorizontalPodAutoscalerCondition>,
    observed: &'a Observed,
}

impl Status<'_> {
    fn set(&mut self, kind: &str, holds: bool, reason: &str, message: &str) {
        let value = if holds { "True" } else { "False" };
        let status = self.observed.autoscaler.status.as_ref();
        let before = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
        let since: Option<Time> = before
            .filter(|condition| condition.type_ == kind && condition.status == value)
            .find_map(|condition| condition.last_transition_time.clone());
        self.conditions.retain(|condition| condition.type_ != kind);
        self.conditions.push(HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: value.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: since.or_else(|| Some(meta::wire_time(self.observed.now))),
        });
    }
}

#[cfg(test)]
mod tests;
