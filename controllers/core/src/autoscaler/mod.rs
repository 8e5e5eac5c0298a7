//! HorizontalPodAutoscalers: replica counts from resource usage (upstream `pkg/controller/podautoscaler`).
//!
//! What pods use comes from the server that is installed for `metrics.k8s.io`, or else from the kubelets. Metrics of other
//! kinds come from an adapter.
//!
//! Usage cannot be watched, so a reconcile runs every `PERIOD`. It reads the target's scale, moves a replica count
//! outside the bounds to the nearest bound, or else takes the highest recommendation of all metrics and limits it by
//! `behavior`. Then it writes the scale, and the status last.
//!
//! - A target with zero replicas is scaled only if this autoscaler took it there, as the condition `ScaledToZero` records
//!   (KEP-2021): scaling to zero by hand is how users pause autoscaling.
//! - An unavailable metric prevents scaling down but not up, since it might have asked for more replicas.
//! - Autoscalers that share pods do not scale by metrics, since they would undo each other's work.
//! - The caller must pass the returned `ScaleHistory` to the next reconcile: the limits of `behavior` depend on it.

mod adapter;
mod behavior;
mod metrics;
mod ratio;
mod usage;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use serde_json::{Value, json};
use xebec_api::{
    selector::LabelSelector,
    typed::enums::{ConditionStatus, HpaConditionType},
};
use xebec_cached_pod::CachedPod;

use crate::{
    Failure,
    action::{Action, Target},
    meta,
};
pub use adapter::Unavailable;
pub use behavior::ScaleHistory;
pub use usage::Usage;

/// Time between two looks (upstream's `--horizontal-pod-autoscaler-sync-period`): what pods use cannot be watched.
const PERIOD: Duration = Duration::from_secs(15);
/// The type of the condition that tells a target which the autoscaler scaled to zero from one that a user did.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// A workload's `scale` subresource.
#[derive(Clone, Debug)]
pub struct Scale {
    /// The workload that `scaleTargetRef` names.
    pub target: Target,
    /// Its `scale` subresource as JSON.
    pub body: Value,
}

/// What is seen of one autoscaler.
#[derive(Debug)]
pub struct Observed {
    /// The autoscaler to reconcile, as cached.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    /// The target's scale, or why it is unavailable.
    pub scale: Result<Scale, String>,
    /// The workload's pods.
    pub pods: Vec<Arc<CachedPod>>,
    /// What their containers use, by the pod's UID and the container's name; of pods that are missing, nothing is known.
    pub usage: BTreeMap<String, BTreeMap<String, Usage>>,
    /// What was recommended and done lately.
    pub past: ScaleHistory,
    /// The adapters' responses, by the position in `spec.metrics`. For a resource metric, one takes the place of `usage`.
    pub metrics: BTreeMap<usize, Result<Value, Unavailable>>,
    /// The names of other autoscalers of the same pods. They would undo each other's work, so none scales.
    pub rivals: Vec<String>,
    /// Why the last reconcile failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Looks, scales if need be, and looks again after a while. The second value is the past as the next look has to see it.
#[must_use]
pub fn reconcile(observed: &Observed) -> (Vec<Action>, ScaleHistory) {
    let autoscaler = &*observed.autoscaler;
    let Some(spec) = &autoscaler.spec else { return (Vec::new(), observed.past.clone()) };
    let status = autoscaler.status.clone().unwrap_or_default();
    let mut plan = Plan { observed, spec, status, past: observed.past.clone(), actions: Vec::new() };

    match &observed.scale {
        Ok(scale) => plan.scale(scale),
        Err(why) => {
            let message = format!("the HPA controller was unable to get the target's current scale: {why}");
            plan.set(HpaConditionType::AbleToScale, false, "FailedGetScale", &message);
            plan.warn("FailedGetScale", why.clone());
        }
    }

    let Plan { status, past, mut actions, .. } = plan;
    if autoscaler.status.as_ref() != Some(&status) {
        actions.push(Action::update_status(&HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() }));
    }
    actions.push(Action::Wake { after: PERIOD });
    (actions, past)
}

fn number(value: &Value, path: &str) -> i32 {
    value.pointer(path).and_then(Value::as_i64).and_then(|number| i32::try_from(number).ok()).unwrap_or(0)
}

/// The inputs of one reconcile, and its outputs so far. Status fields and conditions that it does not reach stay as they are.
struct Plan<'a> {
    observed: &'a Observed,
    spec: &'a HorizontalPodAutoscalerSpec,
    status: HorizontalPodAutoscalerStatus,
    past: ScaleHistory,
    actions: Vec<Action>,
}

impl Plan<'_> {
    fn scale(&mut self, scale: &Scale) {
        self.set(
            HpaConditionType::AbleToScale,
            true,
            "SucceededGetScale",
            "the HPA controller was able to get the target's current scale",
        );
        let current = number(&scale.body, "/spec/replicas");
        self.status.current_replicas = (current != 0).then_some(current);
        self.status.current_metrics = None;
        // Autoscalers have a generation from Kubernetes 1.37.
        self.status.observed_generation = self.observed.autoscaler.metadata.generation.filter(|number| *number > 0);

        // The condition is corrected after a lost status write, and after a user has scaled the target up.
        let reported_zero = self.reported_zero();
        let is_reported = reported_zero == Some(true);
        self.past.is_scaled_to_zero = current == 0 && (is_reported || self.past.is_scaled_to_zero);
        if self.past.is_scaled_to_zero != is_reported {
            self.report_zero();
        }

        let has_failed = self.past.drop_failed_change(current);
        let Some((desired, reason)) = self.decide(scale, current) else { return };
        if desired == current {
            self.status.desired_replicas = current;
            return;
        }

        // A failed write ends its reconcile, so the retry reports it, and the next period tries again.
        let summary = format!("New size: {desired}; reason: {reason}");
        if has_failed && let Some(Failure { message, .. }) = self.observed.failure.clone() {
            self.warn("FailedRescale", format!("{summary}; error: {message}"));
            let message = format!("the HPA controller was unable to update the target scale: {message}");
            self.set(HpaConditionType::AbleToScale, false, "FailedUpdateScale", &message);
            return;
        }

        let mut body = scale.body.clone();
        body["spec"]["replicas"] = json!(desired);
        self.actions.push(Action::Update { target: scale.target.clone(), subresource: Some("scale"), body });
        self.actions.push(Action::normal(&*self.observed.autoscaler, "SuccessfulRescale", summary));
        self.past.note_change(self.observed.now, current, desired);

        let message = format!("the HPA controller was able to update the target scale to {desired}");
        self.set(HpaConditionType::AbleToScale, true, "SucceededRescale", &message);
        self.status.desired_replicas = desired;
        self.status.last_scale_time = Some(meta::wire_time(self.observed.now));

        self.past.is_scaled_to_zero = desired == 0;
        // Upstream sets the condition at each rescale from 1.37, which is also when autoscalers get a generation.
        if self.spec.min_replicas == Some(0) || reported_zero.is_some() || self.status.observed_generation.is_some() {
            self.report_zero();
        }
    }

    /// Whether the condition `ScaledToZero` holds; `None` if the status has none.
    fn reported_zero(&self) -> Option<bool> {
        let found = self.status.conditions.iter().flatten().find(|condition| condition.type_ == SCALED_TO_ZERO);
        found.map(|condition| ConditionStatus::True.is(&condition.status))
    }

    fn report_zero(&mut self) {
        if self.past.is_scaled_to_zero {
            self.set_named(SCALED_TO_ZERO, true, "ScaledToZero", "the HPA controller scaled the workload to zero");
        } else {
            let message = "the HPA controller did not scale the workload to zero";
            self.set_named(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }

    /// The desired replica count and the reason for it; `None` if it cannot be computed.
    fn decide(&mut self, scale: &Scale, current: i32) -> Option<(i32, String)> {
        let least = self.spec.min_replicas.unwrap_or(1);
        if current == 0 && !self.past.is_scaled_to_zero {
            let why = "scaling is disabled since the replica count of the target is zero";
            self.set(HpaConditionType::ScalingActive, false, "ScalingDisabled", why);
            return Some((0, String::new()));
        }
        if current > self.spec.max_replicas {
            return Some((self.spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned()));
        }
        if current < least {
            return Some((least, "Current number of replicas below Spec.MinReplicas".to_owned()));
        }

        let (wanted, metric) = match self.check_selector(scale).and_then(|()| self.propose(current)) {
            Ok(proposal) => proposal,
            Err(Unavailable(why)) => {
                self.warn("FailedComputeMetricsReplicas", why);
                return None;
            }
        };
        let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
        self.set(HpaConditionType::ScalingActive, true, "ValidMetricFound", &message);

        let limited = behavior::limit(self.spec, &mut self.past, current, wanted, self.observed.now);
        for (kind, (holds, reason, message)) in [
            (HpaConditionType::AbleToScale, limited.able_to_scale),
            (HpaConditionType::ScalingLimited, limited.scaling_limited),
        ] {
            self.set(kind, holds, reason, message);
        }
        let reason =
            if wanted > current { format!("{metric} above target") } else { "All metrics below target".to_owned() };
        Some((limited.replicas, reason))
    }

    /// Checks that the target has a valid selector, and that no other autoscaler has any of its pods.
    fn check_selector(&mut self, scale: &Scale) -> Result<(), Unavailable> {
        let text = scale.body["status"]["selector"].as_str().unwrap_or_default();
        if text.is_empty() && self.observed.pods.is_empty() {
            self.set(
                HpaConditionType::ScalingActive,
                false,
                "InvalidSelector",
                "the HPA target's scale is missing a selector",
            );
            self.warn("SelectorRequired", "selector is required".to_owned());
            return Err("selector is required".into());
        }

        let (reason, why) = match LabelSelector::parse(text) {
            Ok(selector) => {
                self.past.selector = Some(selector);
                if self.observed.rivals.is_empty() {
                    return Ok(());
                }
                (
                    "AmbiguousSelector",
                    format!("pods by selector {text} are controlled by multiple HPAs: [{}]", self.sharing()),
                )
            }
            Err(error) => (
                "InvalidSelector",
                format!("couldn't convert selector into a corresponding internal selector object: {error}"),
            ),
        };
        self.set(HpaConditionType::ScalingActive, false, reason, &why);
        self.warn(reason, why.clone());
        Err(why.into())
    }

    /// The keys of this autoscaler and its rivals.
    fn sharing(&self) -> String {
        let autoscaler = &*self.observed.autoscaler;
        let names = self.observed.rivals.iter().map(String::as_str).chain([meta::name(autoscaler)]);
        let mut keys: Vec<String> = names.map(|name| format!("{}/{name}", meta::namespace(autoscaler))).collect();
        keys.sort();
        keys.join(" ")
    }

    /// The highest recommendation and its metric's description. An unavailable metric only prevents scaling down.
    fn propose(&mut self, current: i32) -> Result<(i32, String), Unavailable> {
        let spec = self.spec;
        let all = spec.metrics.as_deref().unwrap_or_default();

        let mut best: Option<(i32, String)> = None;
        let mut failures = Vec::new();
        for (index, metric) in all.iter().enumerate() {
            let status = match metrics::recommend(self.observed, metric, self.observed.metrics.get(&index), current) {
                Ok((replicas, name, status)) => {
                    if best.as_ref().is_none_or(|(most, _)| *most == 0 || replicas > *most) {
                        best = Some((replicas, name));
                    }
                    status
                }
                Err(Unavailable(why)) => {
                    failures.push((metric, why));
                    // Clients match `currentMetrics` with `spec.metrics` by position.
                    MetricStatus::default()
                }
            };
            self.status.current_metrics.get_or_insert_default().push(status);
        }

        let Some((metric, why)) = failures.first() else { return best.ok_or_else(|| "no metrics are given".into()) };
        let (reason, name) = metrics::failure_names(metric);
        self.warn(reason, why.clone());
        if let Some(best) = best
            && best.0 >= current
        {
            return Ok(best);
        }

        self.set(
            HpaConditionType::ScalingActive,
            false,
            reason,
            &format!("the HPA was unable to compute the replica count: {why}"),
        );
        let counts = format!("{} invalid out of {}", failures.len(), all.len());
        Err(format!("invalid metrics ({counts}), first error is: failed to get {name} metric value: {why}").into())
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.actions.push(Action::warning(&*self.observed.autoscaler, reason, message));
    }

    fn set(&mut self, kind: HpaConditionType, holds: bool, reason: &str, message: &str) {
        self.set_named(kind.as_str(), holds, reason, message);
    }

    /// Sets a condition in place. Its time changes only if its value differs from the stored one.
    fn set_named(&mut self, kind: &str, holds: bool, reason: &str, message: &str) {
        let value = ConditionStatus::from(holds).as_str();
        let stored = self.observed.autoscaler.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let since = stored
            .filter(|condition| condition.type_ == kind && condition.status == value)
            .find_map(|condition| condition.last_transition_time.clone());
        let next = HorizontalPodAutoscalerCondition {
            type_: kind.to_owned(),
            status: value.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: since.or_else(|| Some(meta::wire_time(self.observed.now))),
        };

        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) => *condition = next,
            None => conditions.push(next),
        }
    }
}

#[cfg(test)]
mod tests;
