//! What pods use of one resource: by the server that is installed for `metrics.k8s.io`, or else by their kubelets.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use xebec_api::{meta as json_meta, time::parse_duration};

use super::{Observed, Unavailable, ratio::milli};
use crate::meta;

const NO_METRICS: &str = "no metrics returned from resource metrics API";
/// The time over which the kubelets' CPU usage is measured: between two reconciles.
const SAMPLE_SECONDS: i64 = super::PERIOD.as_secs() as i64;

/// What a container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Thousandths of a processor; unknown until it was measured twice.
    pub cpu_milli: Option<f64>,
    /// Bytes of memory.
    pub memory_bytes: f64,
}

/// What a pod, or one of its containers, uses of one resource.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) milli: f64,
    /// When the measurement began.
    pub(super) since: Timestamp,
}

/// The readings by the pods' names. `response` is a PodMetricsList, and absent if no server is installed for that API.
pub(super) fn readings<'a>(
    observed: &'a Observed,
    response: Option<&'a Result<Value, Unavailable>>,
    resource: &str,
    container: Option<&str>,
) -> Result<BTreeMap<&'a str, Reading>, Unavailable> {
    let list = match response {
        None => return from_kubelets(observed, resource, container),
        Some(Ok(list)) => list,
        Some(Err(Unavailable(why))) => {
            return Err(format!("unable to fetch metrics from resource metrics API: {why}").into());
        }
    };

    let items = json_meta::list_at(list, &["items"]);
    if items.is_empty() {
        return Err(NO_METRICS.into());
    }

    let mut readings = BTreeMap::new();
    for item in items {
        if let Some(milli) = listed_usage(item, resource, container) {
            let since = window_start(item).unwrap_or_else(|| sample_start(observed));
            readings.insert(json_meta::name(item), Reading { milli, since });
        }
    }
    Ok(readings)
}

/// `None` unless every container that counts has the resource: a part of the sum would scale the workload down.
fn listed_usage(pod_metrics: &Value, resource: &str, container: Option<&str>) -> Option<f64> {
    let of = |one: &Value| milli(one["usage"][resource].as_str()?);
    let containers = json_meta::list_at(pod_metrics, &["containers"]);
    match container {
        Some(name) => of(containers.iter().find(|one| one["name"] == name)?),
        None if containers.is_empty() => None,
        None => containers.iter().map(of).sum(),
    }
}

fn window_start(pod_metrics: &Value) -> Option<Timestamp> {
    let end: Timestamp = pod_metrics["timestamp"].as_str()?.parse().ok()?;
    let nanoseconds = parse_duration(pod_metrics["window"].as_str()?).ok()?;
    end.checked_sub(SignedDuration::from_nanos(nanoseconds)).ok()
}

fn sample_start(observed: &Observed) -> Timestamp {
    meta::after_seconds(observed.now, -SAMPLE_SECONDS)
}

fn from_kubelets<'a>(
    observed: &'a Observed,
    resource: &str,
    container: Option<&str>,
) -> Result<BTreeMap<&'a str, Reading>, Unavailable> {
    if !observed.pods.iter().any(|pod| observed.usage.contains_key(meta::uid(&**pod))) {
        return Err(NO_METRICS.into());
    }

    let since = sample_start(observed);
    let mut readings = BTreeMap::new();
    for pod in &observed.pods {
        if let Some(containers) = observed.usage.get(meta::uid(&**pod))
            && let Some(milli) = reported_usage(containers, resource, container)
        {
            readings.insert(meta::name(&**pod), Reading { milli, since });
        }
    }
    Ok(readings)
}

fn reported_usage(containers: &BTreeMap<String, Usage>, resource: &str, container: Option<&str>) -> Option<f64> {
    let of = |usage: &Usage| match resource {
        "cpu" => usage.cpu_milli.map(f64::ceil),
        "memory" => Some(usage.memory_bytes * 1000.0),
        _ => None,
    };
    match container {
        Some(name) => of(containers.get(name)?),
        None => containers.values().map(of).sum(),
    }
}
