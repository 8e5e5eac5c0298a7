//! Reads an autoscaler's custom and external metrics from their aggregated APIs.

use std::{collections::BTreeMap, time::Duration};

use http::Request;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use xebec_api::selector::LabelSelector;
use xebec_api::url::escape;
use xebec_client::failure;
use xebec_controllers_core::autoscaler::Unavailable;

use crate::discovery::DiscoveredResources;

/// Time for all metrics of one autoscaler.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Metrics of one autoscaler that are read. Each is a request.
const METRICS_MAX: usize = 100;

pub(crate) struct AdapterMetrics<'a> {
    pub(crate) client: &'a kube::Client,
    pub(crate) catalog: &'a DiscoveredResources,
    pub(crate) namespace: &'a str,
    /// The selector of the target's pods.
    pub(crate) pods: &'a str,
}

impl AdapterMetrics<'_> {
    /// The responses by the position in `metrics`.
    pub(crate) async fn read(&self, metrics: &[MetricSpec]) -> BTreeMap<usize, Result<Value, Unavailable>> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let mut responses = BTreeMap::new();
        for (index, metric) in metrics.iter().enumerate() {
            if metric.resource.is_some() || metric.container_resource.is_some() {
                continue;
            }

            let response = if responses.len() < METRICS_MAX {
                timeout_at(deadline, self.read_one(metric)).await.unwrap_or_else(|elapsed| Err(elapsed.into()))
            } else {
                Err(format!("the limit is {METRICS_MAX} custom and external metrics").into())
            };
            responses.insert(index, response);
        }
        responses
    }

    async fn read_one(&self, metric: &MetricSpec) -> Result<Value, Unavailable> {
        if let Some(source) = &metric.external {
            let path = metric_path(&source.metric, "labelSelector")?;
            return self.get("external.metrics.k8s.io/v1beta1", &path).await.map_err(unavailable);
        }

        let path = self.custom_path(metric)?;
        match self.get("custom.metrics.k8s.io/v1beta2", &path).await {
            Err(error) if failure::is_not_found(&error) => {
                self.get("custom.metrics.k8s.io/v1beta1", &path).await.map_err(unavailable)
            }
            response => response.map_err(unavailable),
        }
    }

    fn custom_path(&self, metric: &MetricSpec) -> Result<String, Unavailable> {
        if let Some(source) = &metric.pods {
            return Ok(format!(
                "pods/*/{}&labelSelector={}",
                metric_path(&source.metric, "metricLabelSelector")?,
                escape(self.pods)
            ));
        }

        let source = metric.object.as_ref().ok_or("the metric has no source")?;
        let object = &source.described_object;
        let path = metric_path(&source.metric, "metricLabelSelector")?;
        let resource = self.catalog.find(object.api_version.as_deref().unwrap_or_default(), &object.kind);
        let resource = resource.ok_or_else(|| format!("no matches for kind {:?}", object.kind))?.to_string();
        // Whichever namespace it names, an autoscaler reads only its own.
        Ok(if resource == "namespaces" {
            format!("metrics/{path}")
        } else {
            format!("{resource}/{}/{path}", escape(&object.name))
        })
    }

    async fn get(&self, api: &str, path: &str) -> Result<Value, kube::Error> {
        let request = Request::get(format!("/apis/{api}/namespaces/{}/{path}", self.namespace));
        self.client.request(request.body(Vec::new()).map_err(kube::Error::HttpError)?).await
    }
}

fn unavailable(error: kube::Error) -> Unavailable {
    xebec_client::error_text::server_message(&error).into()
}

/// The metric's name, and its selector as the query's `parameter`.
fn metric_path(metric: &MetricIdentifier, parameter: &str) -> Result<String, Unavailable> {
    let selector = LabelSelector::from_object(&json!(metric.selector.clone().unwrap_or_default()))?;
    Ok(format!("{}?{parameter}={}", escape(&metric.name), escape(&selector.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metrics_name_and_selector_are_escaped() {
        for (metric, path) in [
            (json!({"name": "a?b c"}), "a%3Fb%20c?s="),
            (json!({"name": "m", "selector": {"matchLabels": {"a/b": "c"}}}), "m?s=a%2Fb%3Dc"),
        ] {
            assert_eq!(metric_path(&serde_json::from_value(metric).unwrap(), "s").unwrap(), path);
        }
    }
}
