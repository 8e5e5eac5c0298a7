//! Reads an autoscaler's metrics from aggregated APIs: custom and external ones, and usage if a server is installed for that.

use std::{collections::BTreeMap, time::Duration};

use http::Request;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use xebec_api::selector::LabelSelector;
use xebec_api::url::Url;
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
        let url = Url::object("apiregistration.k8s.io/v1", "", "apiservices", &format!("{version}.metrics.k8s.io"));
        let request = Request::get(&*url);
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
            let pods = Url::collection(&format!("metrics.k8s.io/{version}"), self.namespace, "pods");
            return self.get(&pods.query("labelSelector", self.pods)).await.map_err(unavailable);
        }
        if let Some(source) = &metric.external {
            let url = Url::collection("external.metrics.k8s.io/v1beta1", self.namespace, &source.metric.name);
            return self.get(&url.query("labelSelector", selector(&source.metric)?)).await.map_err(unavailable);
        }

        match self.get(&self.custom_url("custom.metrics.k8s.io/v1beta2", metric)?).await {
            Err(error) if failure::is_not_found(&error) => {
                self.get(&self.custom_url("custom.metrics.k8s.io/v1beta1", metric)?).await.map_err(unavailable)
            }
            response => response.map_err(unavailable),
        }
    }

    fn custom_url(&self, api_version: &str, metric: &MetricSpec) -> Result<Url, Unavailable> {
        if let Some(source) = &metric.pods {
            let pods = Url::object(api_version, self.namespace, "pods", "*");
            return Ok(with_metric(pods, &source.metric)?.query("labelSelector", self.pods));
        }

        let source = metric.object.as_ref().ok_or("the metric has no source")?;
        let object = &source.described_object;
        let resource = self.catalog.find(object.api_version.as_deref().unwrap_or_default(), &object.kind);
        let resource = resource.ok_or_else(|| format!("no matches for kind {:?}", object.kind))?.to_string();

        // Whichever namespace it names, an autoscaler reads only its own.
        let described = if resource == "namespaces" {
            Url::collection(api_version, self.namespace, "metrics")
        } else {
            Url::object(api_version, self.namespace, &resource, &object.name)
        };
        with_metric(described, &source.metric)
    }

    async fn get(&self, url: &str) -> Result<Value, kube::Error> {
        self.client.request(Request::get(url).body(Vec::new()).map_err(kube::Error::HttpError)?).await
    }
}

fn unavailable(error: kube::Error) -> Unavailable {
    xebec_client::error_text::server_message(&error).into()
}

fn with_metric(described: Url, metric: &MetricIdentifier) -> Result<Url, Unavailable> {
    Ok(described.segment(&metric.name).query("metricLabelSelector", selector(metric)?))
}

fn selector(metric: &MetricIdentifier) -> Result<LabelSelector, Unavailable> {
    Ok(LabelSelector::from_object(&json!(metric.selector.clone().unwrap_or_default()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metrics_name_and_selector_are_escaped() {
        for (metric, path) in [
            (json!({"name": "a?b c"}), "/a%3Fb%20c?metricLabelSelector="),
            (json!({"name": "m", "selector": {"matchLabels": {"a/b": "c"}}}), "/m?metricLabelSelector=a%2Fb%3Dc"),
        ] {
            let url = with_metric(Url::from_escaped(""), &serde_json::from_value(metric).unwrap());
            assert_eq!(&*url.unwrap(), path);
        }
    }
}
