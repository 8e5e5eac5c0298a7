//! Reads an autoscaler's metrics from aggregated APIs: custom and external ones, and usage if a server is installed for that.

use std::{collections::BTreeMap, time::Duration};

use http::Request;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec};
use parking_lot::Mutex;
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
/// Age at which the APIServices of the resource metrics API are read again.
const API_SERVICE_FRESH: Duration = Duration::from_secs(10);
/// The version of that API which every server has, and the later one.
const RESOURCE_API_VERSIONS: [&str; 2] = ["v1beta1", "v1"];

/// Remembers whether a server is installed for `metrics.k8s.io`. The built-in API has no APIService.
#[derive(Default)]
pub(crate) struct ResourceMetricsApi {
    last: Mutex<Option<(Instant, Option<&'static str>)>>,
}

impl ResourceMetricsApi {
    /// The version to read usage from; `None` if the kubelets are to be asked.
    pub(crate) async fn installed_version(&self, client: &kube::Client) -> kube::Result<Option<&'static str>> {
        let last = *self.last.lock();
        if let Some((read_at, version)) = last
            && read_at.elapsed() < API_SERVICE_FRESH
        {
            return Ok(version);
        }

        let version = find_api_service(client).await?;
        *self.last.lock() = Some((Instant::now(), version));
        Ok(version)
    }
}

async fn find_api_service(client: &kube::Client) -> kube::Result<Option<&'static str>> {
    for version in RESOURCE_API_VERSIONS {
        let request = Request::get(format!("/apis/apiregistration.k8s.io/v1/apiservices/{version}.metrics.k8s.io"));
        match client.request_text(request.body(Vec::new()).map_err(kube::Error::HttpError)?).await {
            Err(error) if failure::is_not_found(&error) => {}
            // Upstream's role lacks this permission, and that for the kubelets too. The API is right whichever server has it.
            Err(error) if failure::is_forbidden(&error) => return Ok(Some(version)),
            Err(error) => return Err(error),
            Ok(_) => return Ok(Some(version)),
        }
    }
    Ok(None)
}

/// Whether the metric is the CPU or memory usage of pods.
pub(crate) fn is_usage(metric: &MetricSpec) -> bool {
    metric.resource.is_some() || metric.container_resource.is_some()
}

pub(crate) struct AdapterMetrics<'a> {
    pub(crate) client: &'a kube::Client,
    pub(crate) catalog: &'a DiscoveredResources,
    pub(crate) namespace: &'a str,
    /// The selector of the target's pods.
    pub(crate) pods: &'a str,
    /// See [`ResourceMetricsApi::installed_version`].
    pub(crate) resource_api_version: Option<&'static str>,
}

impl AdapterMetrics<'_> {
    /// The responses by the position in `metrics`.
    pub(crate) async fn read(&self, metrics: &[MetricSpec]) -> BTreeMap<usize, Result<Value, Unavailable>> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let mut responses = BTreeMap::new();
        for (index, metric) in metrics.iter().enumerate() {
            if is_usage(metric) && self.resource_api_version.is_none() {
                continue;
            }

            let response = if responses.len() < METRICS_MAX {
                timeout_at(deadline, self.read_one(metric)).await.unwrap_or_else(|elapsed| Err(elapsed.into()))
            } else {
                Err(format!("the limit is {METRICS_MAX} metrics from adapters").into())
            };
            responses.insert(index, response);
        }
        responses
    }

    async fn read_one(&self, metric: &MetricSpec) -> Result<Value, Unavailable> {
        if is_usage(metric)
            && let Some(version) = self.resource_api_version
        {
            let path = format!("pods?labelSelector={}", escape(self.pods));
            return self.get(&format!("metrics.k8s.io/{version}"), &path).await.map_err(unavailable);
        }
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
