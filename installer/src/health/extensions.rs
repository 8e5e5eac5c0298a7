//! The webhooks and aggregated APIs, and what stands behind their Services.

use std::collections::BTreeSet;

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use xebec_api::url::Url;
use xebec_installer_core::{
    extensions::{self, Backend, Backends, ServiceName, Webhook},
    health::{Finding, servers::Servers},
};

use super::api_server::ApiServer;

const WEBHOOK_KINDS: [&str; 2] = ["mutatingwebhookconfiguration", "validatingwebhookconfiguration"];
/// Services that are read at once.
const READS_MAX: usize = 8;

pub(super) struct Extensions {
    webhooks: Vec<Webhook>,
    api_services: Value,
    backends: Backends,
}

pub(super) async fn webhooks(server: &ApiServer) -> Result<Vec<Webhook>> {
    let mut webhooks = Vec::new();
    for kind in WEBHOOK_KINDS {
        let configurations =
            server.get(&Url::collection("admissionregistration.k8s.io/v1", "", &format!("{kind}s"))).await?;
        webhooks.extend(extensions::webhooks(kind, &configurations));
    }
    Ok(webhooks)
}

impl Extensions {
    pub async fn read(server: &ApiServer) -> Result<Self> {
        let (webhooks, api_services) =
            tokio::try_join!(webhooks(server), server.get("/apis/apiregistration.k8s.io/v1/apiservices"))?;

        let of_webhooks = webhooks.iter().filter_map(|webhook| webhook.service.clone());
        let services: BTreeSet<_> = of_webhooks.chain(extensions::services_of_failed_apis(&api_services)).collect();
        let reads = stream::iter(services).map(async |service| {
            let backend = backend(server, &service).await?;
            anyhow::Ok((service, backend))
        });
        let backends = reads.buffer_unordered(READS_MAX).try_collect().await?;
        Ok(Self { webhooks, api_services, backends })
    }

    pub fn findings(&self, servers: &Servers) -> Vec<Finding> {
        let Self { webhooks, api_services, backends } = self;
        [extensions::of_webhooks(webhooks, backends, servers), extensions::of_api_services(api_services, backends)]
            .concat()
    }
}

/// A webhook's configuration may name anything, and what is no valid name has no Service.
async fn backend(server: &ApiServer, ServiceName { namespace, name }: &ServiceName) -> Result<Backend> {
    let is_label = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_label(namespace) || !is_label(name) {
        return Ok(Backend::default());
    }

    let services = Url::collection("v1", namespace, "services").query("fieldSelector", format!("metadata.name={name}"));
    let slices = Url::collection("discovery.k8s.io/v1", namespace, "endpointslices")
        .query("labelSelector", format!("kubernetes.io/service-name={name}"));
    let (services, slices) = tokio::try_join!(server.get(&services), server.get(&slices))?;
    Ok(extensions::backend(&services, &slices))
}
