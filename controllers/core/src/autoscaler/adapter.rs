//! Metrics from the adapters that serve `custom.metrics.k8s.io` and `external.metrics.k8s.io`.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{MetricSpec, MetricStatus, MetricTarget};
use serde_json::{Value, json};
use xebec_api::{Quantity, meta, quantity::Format};

use super::{Observed, number, ratio};
use crate::pods;

/// Why a metric recommends nothing, in words for the autoscaler's status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Unavailable(pub(super) String);

impl<T: std::fmt::Display> From<T> for Unavailable {
    fn from(why: T) -> Self {
        Self(why.to_string())
    }
}

/// The replica count that an adapter's `response` recommends, the metric's description, and its status.
pub(super) fn recommend(
    observed: &Observed,
    metric: &MetricSpec,
    response: &Value,
    current: i32,
) -> Result<(i32, String, MetricStatus), Unavailable> {
    let values = values(response)?;
    let total = values.iter().map(|(_, value)| value).sum();

    let (field, identifier, (replicas, value)) = if let Some(source) = &metric.pods {
        let sample = ratio::custom_sample(observed, &BTreeMap::from_iter(values));
        let found = ratio::replicas(&sample, &source.target, current, &ratio::tolerated(&observed.autoscaler))?;
        ("pods", &source.metric, (found.replicas, json!({ "averageValue": found.average })))
    } else if let Some(source) = &metric.object {
        ("object", &source.metric, of_total(observed, &source.target, total, current)?)
    } else {
        let source = metric.external.as_ref().ok_or("the metric has no source")?;
        ("external", &source.metric, of_total(observed, &source.target, total, current)?)
    };

    let described = metric.object.as_ref().map(|source| &source.described_object);
    let status = json!({ "metric": identifier, "current": value, "describedObject": described });
    Ok((
        replicas,
        format!("{field} metric {}", identifier.name),
        serde_json::from_value(json!({ "type": metric.type_, field: status }))?,
    ))
}

/// Each item's object and its value in thousandths.
fn values(response: &Value) -> Result<Vec<(&str, f64)>, Unavailable> {
    let mut values = Vec::new();
    for item in meta::list_at(response, &["items"]) {
        let value = item["value"].as_str().map_or_else(|| item["value"].to_string(), str::to_owned);
        values.push((
            meta::str_at(item, &["describedObject", "name"]),
            ratio::milli(&value).ok_or("a value is not a quantity")?,
        ));
    }
    if values.is_empty() { Err("no metrics returned from the metrics API".into()) } else { Ok(values) }
}

/// The recommendation and the current value of a metric that is one number for the whole workload.
fn of_total(observed: &Observed, target: &MetricTarget, total: f64, current: i32) -> Result<(i32, Value), Unavailable> {
    let printed = |milli: f64| Quantity::from_milli(milli.ceil() as i64, Format::DecimalSi).to_string();
    let tolerated = ratio::tolerated(&observed.autoscaler);
    let replicas = |ratio: f64, needed: f64| if tolerated.contains(&ratio) { current } else { needed.ceil() as i32 };

    if target.type_ != "Value" || target.value.is_none() {
        let average =
            target.average_value.as_ref().and_then(|value| ratio::milli(&value.0)).ok_or("the target has no value")?;
        let running = observed.scale.as_ref().map_or(0, |scale| number(&scale.body, "/status/replicas"));
        let each = total / f64::from(running.max(1));
        return Ok((replicas(each / average, total / average), json!({ "averageValue": printed(each) })));
    }

    if observed.pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".into());
    }
    let ratio =
        total / target.value.as_ref().and_then(|value| ratio::milli(&value.0)).ok_or("the target has no value")?;
    let ready = observed.pods.iter().filter(|pod| pods::phase(pod) == "Running" && pods::is_ready(pod)).count();
    Ok((replicas(ratio, ratio * ready as f64), json!({ "value": printed(total) })))
}
