//! The provider for machines of one's own: load balancers are addresses of a pool, which the nodes announce (ADR 0054).

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, NodeAddress, Service};
use parking_lot::Mutex;
use xebec_client::{Cache, ObjectKey};
use xebec_controllers_core::{
    cloud_manager::{
        node::{self, Instance},
        pool::{self, Range},
        service::wants_load_balancer,
    },
    meta,
};

use super::{
    error::{ProviderError, Result},
    provider::Provider,
};

pub(super) struct Metal {
    pool: Vec<Range>,
    /// What this term has given out, which the cache may not show yet.
    given: Mutex<HashMap<ObjectKey, Vec<IpAddr>>>,
}

impl Metal {
    pub(super) fn new(pool: Vec<Range>) -> Self {
        Self { pool, given: Mutex::default() }
    }
}

#[async_trait::async_trait]
impl Provider for Metal {
    fn name(&self) -> &'static str {
        "metal"
    }

    fn is_remote(&self) -> bool {
        false
    }

    async fn instance(&self, node: &Node) -> Result<Option<Instance>> {
        let address = |ip: IpAddr| NodeAddress { type_: "InternalIP".into(), address: ip.to_string() };
        let addresses = node::provided_ips(node).into_iter().map(address).collect();
        Ok(Some(Instance { provider_id: format!("metal://{}", meta::name(node)), addresses, ..Instance::default() }))
    }

    fn has_load_balancer_resources(&self) -> bool {
        false
    }

    async fn ensure_load_balancer(
        &self,
        service: &Service,
        _: &[Arc<Node>],
        services: &Cache<Service>,
    ) -> Result<Vec<LoadBalancerIngress>> {
        let key = ObjectKey::of(service);
        let mut given = self.given.lock();
        given.retain(|key, _| services.get(key).is_some_and(|service| wants_load_balancer(&service)));
        let has = given.remove(&key).unwrap_or_else(|| pool::assigned(service));

        // An address is taken if another Service's status shows it, or is about to.
        let all = services.list();
        let others = all.iter().filter(|other| ObjectKey::of(&***other) != key).flat_map(|other| pool::assigned(other));
        let taken = others.chain(given.values().flatten().copied()).collect();
        let addresses = pool::allocate(&self.pool, service, &has, &taken).map_err(ProviderError::Configuration)?;

        let ingress = |ip: &IpAddr| LoadBalancerIngress {
            ip: Some(ip.to_string()),
            ip_mode: Some("VIP".into()),
            ..Default::default()
        };
        let ingress = addresses.iter().map(ingress).collect();
        given.insert(key, addresses);
        Ok(ingress)
    }

    async fn delete_load_balancer(&self, service: &Service) -> Result<()> {
        self.given.lock().remove(&ObjectKey::of(service));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_is_not_given_twice_while_the_cache_lags() {
        let service = |name: &str| -> Service {
            serde_json::from_value(serde_json::json!({"metadata": {"name": name}, "spec": {"type": "LoadBalancer"}}))
                .unwrap()
        };
        let metal = Metal::new(vec!["192.0.2.1".parse().unwrap()]);
        let cache = Cache::fixed([service("a"), service("b")]);
        let first = metal.ensure_load_balancer(&service("a"), &[], &cache).await.unwrap();
        assert!(metal.ensure_load_balancer(&service("b"), &[], &cache).await.is_err());
        cache.remove(&ObjectKey::of(&service("a")));
        assert_eq!(metal.ensure_load_balancer(&service("b"), &[], &cache).await.unwrap(), first);
    }
}
