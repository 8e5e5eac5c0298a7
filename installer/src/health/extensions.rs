//! What `xebec status` learns of webhooks and aggregated APIs from an API server.

use std::{collections::BTreeMap, net::IpAddr};

use anyhow::Result;
use kube::Client;
use serde_json::Value;
use xebec_installer_core::extensions::{self, Webhook};

use crate::machine::Machine;

const WEBHOOK_KINDS: [&str; 2] = ["mutatingwebhookconfiguration", "validatingwebhookconfiguration"];

pub(super) async fn warnings(machine: &Machine, server: IpAddr) -> Result<Vec<String>> {
    let client = machine.connection_to(server).await?.client()?;

    let mut webhooks = Vec::new();
    for kind in WEBHOOK_KINDS {
        let configurations = get(&client, format!("/apis/admissionregistration.k8s.io/v1/{kind}s")).await?;
        webhooks.extend(extensions::webhooks(kind, &configurations));
    }
    let mut by_service = BTreeMap::<_, Vec<&Webhook>>::new();
    for webhook in &webhooks {
        by_service.entry((&webhook.namespace, &webhook.service)).or_default().push(webhook);
    }

    let mut warnings = Vec::new();
    for ((namespace, name), users) in by_service {
        if !has_backend(&client, namespace, name).await? {
            warnings.push(extensions::of_webhooks_without_backend(&users));
        }
    }

    let api_services = get(&client, "/apis/apiregistration.k8s.io/v1/apiservices".to_owned()).await?;
    warnings.extend(extensions::of_api_services(&api_services));
    Ok(warnings)
}

/// A webhook's configuration may name anything, and what is no valid name has no Service.
async fn has_backend(client: &Client, namespace: &str, name: &str) -> Result<bool> {
    let is_label = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_label(namespace) || !is_label(name) {
        return Ok(false);
    }

    let services = format!("/api/v1/namespaces/{namespace}/services?fieldSelector=metadata.name%3D{name}");
    let slices = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io/service-name%3D{name}"
    );
    let (services, slices) = tokio::try_join!(get(client, services), get(client, slices))?;
    Ok(extensions::has_backend(&services, &slices))
}

async fn get(client: &Client, path: String) -> Result<Value> {
    Ok(client.request(http::Request::get(path).body(Vec::new())?).await?)
}
