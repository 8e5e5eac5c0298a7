//! Conversion of custom resources by their CRD's webhook.
//!
//! The store and the watch cache hold each object in the version it was written in. Readers convert on the way out, writers on
//! the way in; an object that is in the desired version already costs no call.

use crate::cache::{ConversionSender, Entry};
use crate::egress::{ClientConfigError, Egress, FailedCalls, Failures, WebhookClient};
use crate::objects::WebhookConverter;
use crate::registry::ServedResource;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::{Arc, Weak};
use std::time::Duration;
use xebec_api::{GroupVersionKind, Status, meta};
use xebec_apiserver_core::custom::{ConversionReview, ConversionWebhook};

/// Time for one call, as upstream's.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of objects at which a ConversionReview is full; a larger list takes several, one after the other.
const REVIEW_BYTES_MAX: usize = 1024 * 1024;

/// Calls conversion webhooks.
pub struct Converter {
    egress: Egress,
    /// One for each webhook that is still configured.
    callers: Mutex<Vec<(Weak<ConversionWebhook>, Arc<Caller>)>>,
}

struct Caller {
    client: Result<WebhookClient, ClientConfigError>,
    failed_calls: FailedCalls,
}

impl WebhookConverter for Converter {
    fn object<'a>(
        &'a self,
        webhook: &'a Arc<ConversionWebhook>,
        object: Value,
        desired: &'a GroupVersionKind,
    ) -> BoxFuture<'a, Result<Value, Status>> {
        Box::pin(self.convert_object(webhook, object, desired))
    }

    fn entries<'a>(
        self: Arc<Self>,
        served: &'a Arc<ServedResource>,
        entries: &'a mut [Arc<Entry>],
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(self.convert_entries(served, entries))
    }
}

impl Converter {
    /// A converter that connects through `egress`.
    pub fn new(egress: Egress) -> Self {
        Self { egress, callers: Mutex::default() }
    }

    /// The calls to this webhook, if they keep failing.
    pub fn failures(&self, webhook: &Arc<ConversionWebhook>, now: jiff::Timestamp) -> Option<Failures> {
        let callers = self.callers.lock();
        callers.iter().find(|(known, _)| known.as_ptr() == Arc::as_ptr(webhook))?.1.failed_calls.lasting(now)
    }

    fn caller(&self, webhook: &Arc<ConversionWebhook>) -> Arc<Caller> {
        let mut callers = self.callers.lock();
        callers.retain(|(known, _)| known.strong_count() > 0);
        if let Some((_, caller)) = callers.iter().find(|(known, _)| known.as_ptr() == Arc::as_ptr(webhook)) {
            return Arc::clone(caller);
        }

        let client = WebhookClient::from_client_config(&self.egress, webhook.client_config());
        let caller = Arc::new(Caller { client, failed_calls: FailedCalls::default() });
        callers.push((Arc::downgrade(webhook), Arc::clone(&caller)));
        caller
    }

    async fn convert_object(
        &self,
        webhook: &Arc<ConversionWebhook>,
        object: Value,
        desired: &GroupVersionKind,
    ) -> Result<Value, Status> {
        if meta::api_version(&object) == desired.api_version() {
            return Ok(object);
        }

        let converted = self.review(webhook, vec![object], desired).await?;
        Ok(converted.into_iter().next().expect("a response has as many objects as the request"))
    }

    async fn convert_entries(
        self: Arc<Self>,
        served: &Arc<ServedResource>,
        entries: &mut [Arc<Entry>],
    ) -> Result<(), Status> {
        let desired = served.descriptor.gvk.api_version();
        let mut waiting = Vec::new();
        let mut claimed = Vec::new();
        for entry in
            entries.iter_mut().filter(|entry| entry.api_version.as_deref().is_some_and(|stored| stored != desired))
        {
            let (pending, sender) = entry.conversions.claim(served.number());
            if let Some(sender) = sender {
                claimed.push((Arc::clone(entry), sender));
            }
            waiting.push((entry, pending));
        }

        if !claimed.is_empty() {
            // A task of its own: other readers must not depend on this one's client staying, or reading.
            tokio::spawn(self.complete(Arc::clone(served), claimed));
        }

        for (entry, pending) in waiting {
            *entry = pending.await.map_err(|_| Status::internal_error("the conversion was aborted"))??;
        }
        Ok(())
    }

    async fn complete(self: Arc<Self>, served: Arc<ServedResource>, claimed: Vec<(Arc<Entry>, ConversionSender)>) {
        let Some(webhook) = served.conversion_webhook() else { return };
        let mut claimed = claimed.into_iter();
        while claimed.len() > 0 {
            let mut objects = Vec::new();
            let mut senders = Vec::new();
            let mut bytes = 0;
            while bytes < REVIEW_BYTES_MAX
                && let Some((entry, sender)) = claimed.next()
            {
                let mut object = entry.value();
                object["apiVersion"] = entry.api_version.as_deref().into();
                object["kind"] = served.descriptor.gvk.kind.as_str().into();
                webhook.default_stored(&mut object);
                bytes += entry.json().len();
                objects.push(object);
                senders.push((entry.revision, sender));
            }

            // A send fails only if no reader is left.
            match self.review(webhook, objects, &served.descriptor.gvk).await {
                Ok(converted) => {
                    for (object, (revision, sender)) in converted.into_iter().zip(senders) {
                        drop(sender.send(Ok(Arc::new(served.entry(object, revision)))));
                    }
                }
                Err(status) => {
                    let all = senders.into_iter().map(|(_, sender)| sender).chain(claimed.map(|(_, sender)| sender));
                    for sender in all {
                        drop(sender.send(Err(status.clone())));
                    }
                    return;
                }
            }
        }
    }

    async fn review(
        &self,
        webhook: &Arc<ConversionWebhook>,
        objects: Vec<Value>,
        desired: &GroupVersionKind,
    ) -> Result<Vec<Value>, Status> {
        let review = ConversionReview { webhook, uid: uuid::Uuid::new_v4().to_string(), objects, desired };
        let caller = self.caller(webhook);
        let converted = async {
            let request = review.request_body().map_err(|error| error.to_string())?;
            let client = caller.client.as_ref().map_err(|error| review.failed(&error.to_string()))?;
            let response = client.post(&request, TIMEOUT).await;
            let response = response.map_err(|error| review.failed(&error.to_string()))?;
            review.read_response(response).map_err(|error| error.to_string())
        };

        let converted = converted.await;
        caller.failed_calls.record(converted.as_ref().err(), jiff::Timestamp::now());
        converted.map_err(|message| {
            tracing::warn!(
                group = desired.group,
                kind = desired.kind,
                error = message,
                "failed to convert custom resources"
            );
            Status::failure(500, "", message)
        })
    }
}
