//! From what pods use to how many there should be (upstream `replica_calculator.go`).

use std::{collections::BTreeMap, ops::RangeInclusive};

use jiff::Timestamp;
use k8s_openapi::api::{
    autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscaler, MetricTarget},
    core::v1::{Container, ResourceRequirements},
};
use serde_json::Value;
use xebec_api::{
    Quantity,
    typed::enums::{ConditionStatus, PodConditionType, PodPhase, is_sidecar},
};
use xebec_cached_pod::CachedPod;

use super::{Observed, Unavailable, usage};
use crate::meta;

/// Fraction by which usage may differ from the target without scaling, unless `behavior` sets a `tolerance`.
const TOLERANCE: f64 = 0.1;
/// CPU usage is ignored while a pod starts (`--horizontal-pod-autoscaler-cpu-initialization-period`).
const CPU_SETTLES_SECONDS: i64 = 300;
/// A pod that has been unready since this soon after its start was never ready (`...-initial-readiness-delay`).
const READINESS_DELAY_SECONDS: i64 = 30;

/// Use and requests of one resource, in thousandths.
#[derive(Debug, Default)]
pub(super) struct Sample {
    ready: BTreeMap<String, f64>,
    /// Started lately: they count as using nothing, and only where more pods would be made.
    starting: Vec<String>,
    /// Of whom nothing is known.
    missing: Vec<String>,
    requests: BTreeMap<String, f64>,
    /// The first request that is missing. No utilization can then be computed.
    missing_request: Option<Unavailable>,
}

/// `response` is that of the server which is installed for `metrics.k8s.io`, if there is one.
pub(super) fn sample(
    observed: &Observed,
    response: Option<&Result<Value, Unavailable>>,
    resource: &str,
    container: Option<&str>,
) -> Result<Sample, Unavailable> {
    let readings = usage::readings(observed, response, resource, container)
        .map_err(|Unavailable(why)| format!("unable to get metrics for resource {resource}: {why}"))?;

    let mut sample = Sample::default();
    for pod in counted_pods(observed) {
        let name = meta::name(pod).to_owned();
        match request(pod, resource, container) {
            Ok(request) => {
                sample.requests.insert(name.clone(), request);
            }
            Err(why) => {
                sample.missing_request.get_or_insert(why);
            }
        }

        match readings.get(meta::name(pod)) {
            _ if pod.status.phase == Some(PodPhase::Pending) => sample.starting.push(name),
            None => sample.missing.push(name),
            Some(reading) if is_starting(pod, resource, reading.since, observed.now) => sample.starting.push(name),
            Some(reading) => {
                sample.ready.insert(name, reading.milli);
            }
        }
    }
    Ok(sample)
}

/// The sample of a custom metric, from its values in thousandths by the pods' names.
pub(super) fn custom_sample(observed: &Observed, values: &BTreeMap<&str, f64>) -> Sample {
    let mut sample = Sample::default();
    for pod in counted_pods(observed) {
        let name = meta::name(pod);
        match values.get(name) {
            _ if pod.status.phase == Some(PodPhase::Pending) => sample.starting.push(name.to_owned()),
            Some(value) => drop(sample.ready.insert(name.to_owned(), *value)),
            None => sample.missing.push(name.to_owned()),
        }
    }
    sample
}

fn counted_pods(observed: &Observed) -> impl Iterator<Item = &CachedPod> {
    observed
        .pods
        .iter()
        .map(AsRef::as_ref)
        .filter(|pod| !meta::is_deleting(*pod) && pod.status.phase != Some(PodPhase::Failed))
}

/// Whether the pod's usage may be that of its start.
fn is_starting(pod: &CachedPod, resource: &str, measured_since: Timestamp, now: Timestamp) -> bool {
    if resource != "cpu" {
        return false;
    }
    let (Some(started), Some(ready)) = (pod.status.start_time, pod.condition(PodConditionType::Ready)) else {
        return true;
    };

    let changed = ready.last_transition_time.unwrap_or(Timestamp::UNIX_EPOCH);
    let is_unready = ready.status == Some(ConditionStatus::False);
    if meta::after_seconds(started, CPU_SETTLES_SECONDS) > now {
        is_unready || changed > measured_since
    } else {
        is_unready && meta::after_seconds(started, READINESS_DELAY_SECONDS) > changed
    }
}

/// What the running containers request, in thousandths. Each of them must have a request.
fn request(pod: &CachedPod, resource: &str, container: Option<&str>) -> Result<f64, Unavailable> {
    let of = |resources: &Option<ResourceRequirements>| milli(&resources.as_ref()?.requests.as_ref()?.get(resource)?.0);
    let pod_name = meta::name(pod);
    let required = |Container { name, resources, .. }: &Container| {
        of(resources)
            .ok_or_else(|| Unavailable(format!("missing request for {resource} in container {name} of Pod {pod_name}")))
    };

    let spec = &pod.spec;
    let sidecars = spec.init_containers.iter().flatten().filter(|init| is_sidecar(init));
    let mut running = spec.containers.iter().chain(sidecars);
    match (container, of(&spec.resources)) {
        (Some(name), _) => {
            let found = running.find(|container| container.name == name);
            required(found.ok_or_else(|| format!("container {name} not found in Pod {pod_name}"))?)
        }
        (None, Some(of_pod)) => {
            let overhead = spec.overhead.as_ref().and_then(|overhead| milli(&overhead.get(resource)?.0));
            Ok(of_pod + overhead.unwrap_or(0.0))
        }
        (None, None) => running.map(required).sum(),
    }
}

/// A quantity in thousandths.
pub(super) fn milli(text: &str) -> Option<f64> {
    Some(text.parse::<Quantity>().ok()?.milli_value() as f64)
}

/// One metric's recommendation.
pub(super) struct Found {
    pub(super) replicas: i32,
    pub(super) utilization: Option<i32>,
    pub(super) average_milli: f64,
}

/// The ratios of usage to target at which nothing is scaled.
pub(super) fn tolerated(autoscaler: &HorizontalPodAutoscaler) -> RangeInclusive<f64> {
    let behavior = autoscaler.spec.as_ref().and_then(|spec| spec.behavior.as_ref());
    let tolerance = |rules: Option<&HPAScalingRules>| {
        let given = rules.and_then(|rules| rules.tolerance.as_ref()?.0.parse::<Quantity>().ok());
        given.map_or(TOLERANCE, |tolerance| tolerance.as_f64())
    };
    let down = tolerance(behavior.and_then(|behavior| behavior.scale_down.as_ref()));
    let up = tolerance(behavior.and_then(|behavior| behavior.scale_up.as_ref()));
    1.0 - down..=1.0 + up
}

pub(super) fn replicas(
    sample: &Sample,
    target: &MetricTarget,
    current: i32,
    tolerated: &RangeInclusive<f64>,
) -> Result<Found, Unavailable> {
    if sample.ready.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".into());
    }
    let goal = match (target.average_value.as_ref().and_then(|value| milli(&value.0)), &sample.missing_request) {
        (Some(value), _) => Goal::Value(value),
        (None, Some(why)) => return Err(why.clone()),
        (None, None) => Goal::Utilization(f64::from(target.average_utilization.ok_or("the target has no value")?)),
    };

    let ratio = |used: &BTreeMap<String, f64>| goal.ratio(used, &sample.requests);
    let first = ratio(&sample.ready)?;
    let average = sample.ready.values().sum::<f64>() / sample.ready.len() as f64;
    let found = |replicas: i32| Found {
        replicas,
        utilization: matches!(goal, Goal::Utilization(_)).then(|| (first * goal.amount() + 1e-6) as i32),
        average_milli: average.floor(),
    };

    let is_near = |ratio: f64| tolerated.contains(&ratio);
    let rounded = |ratio: f64, pods: usize| (ratio * pods as f64).ceil() as i32;
    let starts_count = !sample.starting.is_empty() && first > 1.0;
    if first == 1.0 || !starts_count && sample.missing.is_empty() {
        return Ok(found(if is_near(first) { current } else { rounded(first, sample.ready.len()) }));
    }

    // Missing metrics dampen the change, in either direction.
    let mut all = sample.ready.clone();
    for name in &sample.missing {
        let full = match goal {
            Goal::Utilization(percent) => {
                sample.requests.get(name).copied().unwrap_or(0.0) * percent.max(100.0) / 100.0
            }
            Goal::Value(value) => value,
        };
        all.insert(name.clone(), if first > 1.0 { 0.0 } else { full });
    }
    if starts_count {
        all.extend(sample.starting.iter().map(|name| (name.clone(), 0.0)));
    }
    let second = ratio(&all)?;
    let turned = first < 1.0 && second > 1.0 || first > 1.0 && second < 1.0;
    let replicas = rounded(second, all.len());
    let contrary = second < 1.0 && replicas > current || second > 1.0 && replicas < current;
    Ok(found(if is_near(second) || turned || contrary { current } else { replicas }))
}

/// What use is held against.
#[derive(Clone, Copy)]
enum Goal {
    /// Percent of what is requested.
    Utilization(f64),
    /// Thousandths for each pod.
    Value(f64),
}

impl Goal {
    fn amount(self) -> f64 {
        match self {
            Self::Utilization(amount) | Self::Value(amount) => amount,
        }
    }

    /// Usage is rounded down to whole percents or thousandths, as the status shows it.
    fn ratio(self, used: &BTreeMap<String, f64>, requests: &BTreeMap<String, f64>) -> Result<f64, Unavailable> {
        let sum: f64 = used.values().sum();
        let requested: f64 = used.keys().filter_map(|name| requests.get(name)).sum();
        match self {
            Self::Value(value) => Ok((sum / used.len() as f64).floor() / value),
            Self::Utilization(percent) if requested > 0.0 => Ok((sum * 100.0 / requested).floor() / percent),
            Self::Utilization(_) => Err("no metrics returned matched known pods".into()),
        }
    }
}
