//! The provider for AWS: EC2 instances, VPC routes and network load balancers (ADR 0051).

mod instances;
mod load_balancers;
#[cfg(all(test, feature = "moto"))]
mod moto_tests;
mod query;
mod routes;
mod subnets;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use object_store::aws::{AmazonS3Builder, AwsCredentialProvider};
use xebec_client::Cache;
use xebec_client::aws_http::AwsHttp;
use xebec_controllers_core::cloud_manager::node::Instance;

use super::{
    Flags,
    error::Result,
    provider::{Provider, Routes},
};
use query::Api;

pub(super) struct Aws {
    ec2: Api,
    elb: Api,
    /// The key of the tag on what belongs to the cluster.
    cluster_tag: String,
}

fn http() -> anyhow::Result<AwsHttp> {
    Ok(AwsHttp::new(|name| std::env::var(name).ok())?)
}

impl Aws {
    pub(super) fn from_flags(flags: &Flags) -> anyhow::Result<Self> {
        let region = flags.aws_region.as_deref().context("the provider aws requires --aws-region")?;
        // The library offers its chain of credential sources only through a bucket, which is never contacted.
        let credentials = || {
            let builder = AmazonS3Builder::from_env().with_http_connector(http()?).with_region(region);
            anyhow::Ok(builder.with_bucket_name("unused").build()?.credentials().clone())
        };
        Self::new(region, flags.aws_endpoint.as_deref(), &flags.cluster_name, credentials)
    }

    fn new(
        region: &str,
        endpoint: Option<&str>,
        cluster: &str,
        credentials: impl FnOnce() -> anyhow::Result<AwsCredentialProvider>,
    ) -> anyhow::Result<Self> {
        let is_name = !region.is_empty() && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        ensure!(is_name, "--aws-region: {region:?} is not the name of a region");

        let endpoint = endpoint
            .map(|url| reqwest::Url::parse(url).ok().filter(|url| url.has_host() && url.scheme().starts_with("http")));
        let endpoint = endpoint.map(|url| url.context("--aws-endpoint is not an HTTP or HTTPS URL")).transpose()?;

        let http = http()?.builder().redirect(reqwest::redirect::Policy::none()).build()?;
        let credentials = credentials()?;

        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let api = |service, version, paging| Api {
            http: http.clone(),
            credentials: Arc::clone(&credentials),
            region: region.to_owned(),
            url: endpoint.as_ref().map_or_else(|| format!("https://{service}.{region}.{domain}/"), ToString::to_string),
            service,
            version,
            paging,
        };

        Ok(Self {
            ec2: api("ec2", "2016-11-15", ["NextToken", "nextToken"]),
            elb: api("elasticloadbalancing", "2015-12-01", ["Marker", "NextMarker"]),
            cluster_tag: format!("kubernetes.io/cluster/{cluster}"),
        })
    }
}

#[async_trait::async_trait]
impl Provider for Aws {
    fn name(&self) -> &'static str {
        "aws"
    }

    fn is_remote(&self) -> bool {
        true
    }

    async fn instance(&self, node: &Node) -> Result<Option<Instance>> {
        Ok(self.find_instance(node).await?.map(|found| found.describe(&self.ec2.region)))
    }

    fn has_load_balancer_resources(&self) -> bool {
        true
    }

    async fn ensure_load_balancer(
        &self,
        service: &Service,
        nodes: &[Arc<Node>],
        _: &Cache<Service>,
    ) -> Result<Vec<LoadBalancerIngress>> {
        Ok(vec![LoadBalancerIngress {
            hostname: Some(self.ensure_balancer(service, nodes).await?),
            ..Default::default()
        }])
    }

    async fn delete_load_balancer(&self, service: &Service) -> Result<()> {
        self.delete_balancer(service).await
    }

    fn routes(&self) -> Option<&dyn Routes> {
        Some(self)
    }
}
