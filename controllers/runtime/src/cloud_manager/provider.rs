//! What the cloud controllers ask of a provider.

use std::sync::Arc;

use anyhow::{bail, ensure};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use xebec_client::Cache;
use xebec_controllers_core::cloud_manager::{
    node::Instance,
    route::{Route, Tables},
};

use super::{Flags, aws::Aws, error::Result, metal::Metal};

/// Every method may be cancelled and repeated. A provider lives for one leadership term.
#[async_trait::async_trait]
pub(super) trait Provider: Send + Sync {
    /// The scheme of its provider IDs.
    fn name(&self) -> &'static str;

    /// Whether it calls a cloud's API, where no fence stops a deposed leader.
    fn is_remote(&self) -> bool;

    /// `None` only if the cloud says that there is no such instance.
    async fn instance(&self, node: &Node) -> Result<Option<Instance>>;

    /// Whether a load balancer is more than its Service's status, and so needs updates of its nodes.
    fn has_load_balancer_resources(&self) -> bool;

    /// Creates or updates the load balancer.
    async fn ensure_load_balancer(
        &self,
        service: &Service,
        nodes: &[Arc<Node>],
        services: &Cache<Service>,
    ) -> Result<Vec<LoadBalancerIngress>>;

    async fn delete_load_balancer(&self, service: &Service) -> Result<()>;

    fn routes(&self) -> Option<&dyn Routes> {
        None
    }
}

/// A cloud's route tables.
#[async_trait::async_trait]
pub(super) trait Routes: Send + Sync {
    async fn tables(&self) -> Result<Tables>;
    async fn create(&self, route: &Route) -> Result<()>;
    async fn delete(&self, route: &Route) -> Result<()>;
}

/// The provider that the flags describe. Nothing is sent yet.
pub(super) fn open(flags: &Flags) -> anyhow::Result<Box<dyn Provider>> {
    ensure!(
        !flags.configure_cloud_routes || !flags.cluster_cidr.is_empty(),
        "--configure-cloud-routes requires --cluster-cidr"
    );

    match flags.cloud_provider.as_str() {
        "metal" => {
            ensure!(
                !flags.configure_cloud_routes && flags.aws_endpoint.is_none(),
                "--configure-cloud-routes and --aws-endpoint are for the provider aws"
            );
            Ok(Box::new(Metal::new(flags.load_balancer_addresses.clone())))
        }
        "aws" => {
            ensure!(flags.load_balancer_addresses.is_empty(), "--load-balancer-addresses is for the provider metal");
            Ok(Box::new(Aws::from_flags(flags)?))
        }
        other => bail!("--cloud-provider: unknown provider {other:?}; use metal or aws"),
    }
}
