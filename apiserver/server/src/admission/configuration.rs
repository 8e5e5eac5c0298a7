//! The webhook configurations in effect, prepared once for each revision.

use super::conditions::MatchConditions;
use crate::egress::FailedCalls;
use crate::egress::{ClientConfigError, Egress, WebhookClient};
use crate::request::ResourceRequest;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::matching::Selectors;
use xebec_apiserver_core::admission::webhook::Webhook;

/// One webhook, ready to be matched and called.
pub struct PreparedWebhook {
    /// Name of its configuration.
    pub configuration: Arc<str>,
    /// Name, failure policy, timeout and review versions.
    pub webhook: Webhook,
    /// The operations and resources that it intercepts.
    pub rules: Vec<Value>,
    /// `Exact` or `Equivalent`.
    pub match_policy: String,
    /// Its selectors, or what is wrong with them.
    pub selectors: Result<Selectors, String>,
    /// The compiled `matchConditions`.
    pub conditions: MatchConditions,
    /// Its connection pool, or what is wrong with its `clientConfig`.
    pub client: Result<WebhookClient, ClientConfigError>,
    /// Forgotten when its configuration changes, which may be the repair.
    pub failed_calls: FailedCalls,
    revision: i64,
}

/// Webhooks in the order in which they are called: by configuration name, then as listed.
pub type Webhooks = Arc<[Arc<PreparedWebhook>]>;

#[derive(Default)]
struct Prepared {
    /// The state of the cache that they were prepared from.
    number: Option<u64>,
    webhooks: Webhooks,
}

/// The mutating and the validating webhooks.
pub struct WebhookConfigurations {
    egress: Egress,
    mutating: Mutex<Prepared>,
    validating: Mutex<Prepared>,
}

impl WebhookConfigurations {
    pub fn new(egress: Egress) -> Self {
        Self { egress, mutating: Mutex::default(), validating: Mutex::default() }
    }

    /// The webhooks of one phase that were configured before the request began.
    pub async fn current(&self, request: &ResourceRequest, is_mutating: bool) -> Result<Webhooks, Status> {
        let (resource, prepared) = if is_mutating {
            ("mutatingwebhookconfigurations", &self.mutating)
        } else {
            ("validatingwebhookconfigurations", &self.validating)
        };
        let objects = &request.objects;
        let served = objects.registry.preferred("admissionregistration.k8s.io", resource);
        let cache = request.freshness.cache(objects, served.expect("webhook configurations are built in")).await?;

        let mut prepared = prepared.lock();
        if let Some((snapshot, number)) = cache.changed_since(prepared.number) {
            let mut webhooks = Vec::new();
            for (name, entry) in &snapshot {
                // An unchanged configuration keeps its connections.
                let before = webhooks.len();
                let is_same =
                    |one: &&Arc<PreparedWebhook>| one.configuration == *name && one.revision == entry.revision;
                webhooks.extend(prepared.webhooks.iter().filter(is_same).cloned());
                if webhooks.len() == before {
                    let each = |one| Arc::new(prepare(&self.egress, name, entry.revision, one, is_mutating));
                    webhooks.extend(meta::list_at(&entry.value(), &["webhooks"]).iter().map(each));
                }
            }
            *prepared = Prepared { number: Some(number), webhooks: webhooks.into() };
        }
        Ok(Arc::clone(&prepared.webhooks))
    }

    /// Of the configurations that the last write saw. Each has its resourceVersion, by which a reader tells whether it is current.
    pub fn failing(&self, now: jiff::Timestamp) -> Vec<Value> {
        let all = [&self.mutating, &self.validating].map(|prepared| Arc::clone(&prepared.lock().webhooks));
        let failing = |one: &Arc<PreparedWebhook>| {
            let failures = one.failed_calls.lasting(now)?;
            Some(json!({"name": one.webhook.name, "resourceVersion": one.revision.to_string(), "failures": failures}))
        };
        all.iter().flat_map(|webhooks| webhooks.iter()).filter_map(failing).collect()
    }
}

fn prepare(egress: &Egress, name: &Arc<str>, revision: i64, webhook: &Value, is_mutating: bool) -> PreparedWebhook {
    PreparedWebhook {
        configuration: Arc::clone(name),
        webhook: Webhook::parse(webhook, is_mutating),
        rules: meta::list_at(webhook, &["rules"]).to_vec(),
        match_policy: meta::str_at(webhook, &["matchPolicy"]).to_owned(),
        selectors: Selectors::parse(webhook),
        conditions: MatchConditions::compile(webhook),
        client: WebhookClient::from_client_config(egress, &webhook["clientConfig"]),
        failed_calls: FailedCalls::default(),
        revision,
    }
}
