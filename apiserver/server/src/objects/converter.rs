//! How reads and writes of custom resources reach their conversion webhook.

use crate::cache::Entry;
use crate::registry::ServedResource;
use futures::future::BoxFuture;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::{GroupVersionKind, Status};
use xebec_apiserver_core::custom::ConversionWebhook;

/// Calls conversion webhooks. A trait, because reaching a webhook takes reading objects in turn: its Service, endpoints and nodes.
pub trait WebhookConverter: Send + Sync {
    /// Converts one object to `desired`.
    ///
    /// # Errors
    /// 500 with upstream's message if the webhook fails.
    fn object<'a>(
        &'a self,
        webhook: &'a Arc<ConversionWebhook>,
        object: Value,
        desired: &'a GroupVersionKind,
    ) -> BoxFuture<'a, Result<Value, Status>>;

    /// Replaces cached objects by their conversions to the version of `served`.
    ///
    /// # Errors
    /// As [`Self::object`].
    fn entries<'a>(
        self: Arc<Self>,
        served: &'a Arc<ServedResource>,
        entries: &'a mut [Arc<Entry>],
    ) -> BoxFuture<'a, Result<(), Status>>;
}
