//! One metric's recommendation, in upstream's words.

use k8s_openapi::api::autoscaling::v2::{MetricSpec, MetricStatus};
use serde_json::{Value, json};
use xebec_api::{Quantity, quantity::Format};

use super::{Observed, Unavailable, adapter, ratio};

/// The replica count that a metric recommends, its description, and its status. `response` is its adapter's.
pub(super) fn recommend(
    observed: &Observed,
    metric: &MetricSpec,
    response: Option<&Result<Value, Unavailable>>,
    current: i32,
) -> Result<(i32, String, MetricStatus), Unavailable> {
    let (field, resource, target, container) = match (&metric.resource, &metric.container_resource) {
        (Some(source), _) => ("resource", &source.name, &source.target, None),
        (None, Some(source)) => ("containerResource", &source.name, &source.target, Some(source.container.as_str())),
        (None, None) => {
            let list = response.ok_or("no metrics API is registered")?;
            return adapter::recommend(observed, metric, list, current);
        }
    };

    let (measure, name) = match (&target.average_value, container) {
        (Some(_), _) => ("usage", "resource"),
        (None, None) => ("utilization", "resource utilization (percentage of request)"),
        (None, Some(_)) => ("utilization", "container resource utilization (percentage of request)"),
    };
    let found = ratio::sample(observed, response, resource, container)
        .and_then(|sample| ratio::replicas(&sample, target, current, &ratio::tolerated(&observed.autoscaler)))
        .map_err(|Unavailable(why)| format!("failed to get {resource} {measure}: {why}"))?;

    let format = if resource == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let average = Quantity::from_milli(found.average_milli as i64, format).to_string();
    let value = json!({ "averageUtilization": found.utilization, "averageValue": average });
    let status = json!({ "type": metric.type_, field: { "name": resource, "container": container, "current": value } });
    Ok((found.replicas, format!("{resource} {name}"), serde_json::from_value(status)?))
}

/// The reason that reports a metric's failure, and the metric's name in the message.
pub(super) fn failure_names(metric: &MetricSpec) -> (&'static str, String) {
    if let Some(source) = &metric.resource {
        ("FailedGetResourceMetric", format!("{} resource", source.name))
    } else if let Some(source) = &metric.container_resource {
        ("FailedGetContainerResourceMetric", format!("{} container", source.container))
    } else if let Some(source) = &metric.external {
        ("FailedGetExternalMetric", format!("{} external", source.metric.name))
    } else if metric.pods.is_some() {
        ("FailedGetPodsMetric", "pods".to_owned())
    } else {
        ("FailedGetObjectMetric", "object".to_owned())
    }
}
