//! Metrics from the adapters that serve `custom.metrics.k8s.io` and `external.metrics.k8s.io`.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, MetricStatus, MetricTarget};
use serde_json::{Value, json};
use xebec_api::{Quantity, meta, quantity::Format, typed::enums::PodPhase};

use super::{Observed, number, ratio};
use crate::pods;

const NO_RESULT: &str = "the custom metrics API server returned 0 results when we asked for exactly one";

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
    response: &Result<Value, Unavailable>,
    current: i32,
) -> Result<(i32, String, MetricStatus), Unavailable> {
    let api = if metric.external.is_some() { "external" } else { "custom" };
    let values = match response.as_ref().map_err(Unavailable::clone).and_then(values) {
        Ok(values) if !values.is_empty() => Ok(values),
        Ok(_) if metric.object.is_none() => Err(format!("no metrics returned from {api} metrics API")),
        Ok(_) => Err(format!("unable to fetch metrics from {api} metrics API: {NO_RESULT}")),
        Err(Unavailable(why)) => Err(format!("unable to fetch metrics from {api} metrics API: {why}")),
    };
    let values = values.map_err(|why| failure(observed, metric, &why))?;
    let total = values.iter().map(|(_, value)| value).sum();

    let (field, identifier, (replicas, value)) = if let Some(source) = &metric.pods {
        let sample = ratio::custom_sample(observed, &BTreeMap::from_iter(values));
        let found = ratio::replicas(&sample, &source.target, current, &ratio::tolerated(&observed.autoscaler))?;
        ("pods", &source.metric, (found.replicas, json!({ "averageValue": printed(found.average_milli) })))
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
        description(metric, identifier),
        serde_json::from_value(json!({ "type": metric.type_, field: status }))?,
    ))
}

/// Names the metric that could not be read.
fn failure(observed: &Observed, metric: &MetricSpec, why: &str) -> String {
    let namespace = crate::meta::namespace(&*observed.autoscaler);
    if let Some(source) = &metric.external {
        format!(
            "unable to get external metric {namespace}/{}/{}: {why}",
            source.metric.name,
            selector_text(&source.metric)
        )
    } else if let Some(source) = &metric.object {
        let object = &source.described_object;
        format!("unable to get metric {} on {} {namespace}/{}: {why}", source.metric.name, object.kind, object.name)
    } else {
        format!("unable to get metric {}: {why}", metric.pods.as_ref().map_or("", |source| &source.metric.name))
    }
}

fn printed(milli: f64) -> String {
    Quantity::from_milli(milli.ceil() as i64, Format::DecimalSi).to_string()
}

/// A metric's name in conditions and Events. Upstream calls an object's average "external".
fn description(metric: &MetricSpec, identifier: &MetricIdentifier) -> String {
    let name = &identifier.name;
    if metric.pods.is_some() {
        return format!("pods metric {name}");
    }
    if let Some(source) = &metric.object
        && source.target.type_ == "Value"
    {
        return format!("{} metric {name}", source.described_object.kind);
    }
    format!("external metric {name}({})", selector_text(identifier))
}

/// A metric's selector as Go prints it.
fn selector_text(identifier: &MetricIdentifier) -> String {
    let Some(selector) = &identifier.selector else { return "nil".to_owned() };

    let labels = selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},"));
    let expressions = selector.match_expressions.iter().flatten().map(|one| {
        let values = one.values.as_deref().unwrap_or_default().join(" ");
        format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", one.key, one.operator)
    });
    let labels = format!("MatchLabels:map[string]string{{{}}}", String::from_iter(labels));
    let expressions = format!("MatchExpressions:[]LabelSelectorRequirement{{{}}}", String::from_iter(expressions));
    format!("&LabelSelector{{{labels},{expressions},}}")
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
    Ok(values)
}

/// The recommendation and the current value of a metric that is one number for the whole workload.
fn of_total(observed: &Observed, target: &MetricTarget, total: f64, current: i32) -> Result<(i32, Value), Unavailable> {
    let tolerated = ratio::tolerated(&observed.autoscaler);
    let replicas = |ratio: f64, needed: f64| if tolerated.contains(&ratio) { current } else { needed.ceil() as i32 };

    if target.type_ != "Value" || target.value.is_none() {
        let average =
            target.average_value.as_ref().and_then(|value| ratio::milli(&value.0)).ok_or("the target has no value")?;
        let running = observed.scale.as_ref().map_or(0, |scale| number(&scale.body, "/status/replicas"));
        let each = total / f64::from(running.max(1));
        // Without pods, the ratio is within no tolerance.
        let ratio = total / (average * f64::from(running));
        return Ok((replicas(ratio, total / average), json!({ "averageValue": printed(each) })));
    }

    if current != 0 && observed.pods.is_empty() {
        return Err(
            "unable to calculate ready pods: no pods returned by selector while calculating replica count".into()
        );
    }
    let ratio =
        total / target.value.as_ref().and_then(|value| ratio::milli(&value.0)).ok_or("the target has no value")?;
    // From zero there are no pods to multiply by, and no tolerance applies.
    if current == 0 {
        return Ok((ratio.ceil() as i32, json!({ "value": printed(total) })));
    }

    let ready =
        observed.pods.iter().filter(|pod| pod.status.phase == Some(PodPhase::Running) && pods::is_ready(pod)).count();
    Ok((replicas(ratio, ratio * ready as f64), json!({ "value": printed(total) })))
}
