//! The `matchConditions` of a webhook.

use crate::handlers::ResourceRequest;
use serde_json::Value;
use xebec_api::meta;
use xebec_apiserver_core::admission::{Attributes, Target};

/// The conditions of one webhook.
pub struct MatchConditions(Vec<Value>);

impl MatchConditions {
    /// Reads a webhook's conditions.
    pub fn compile(webhook: &Value) -> Self {
        Self(meta::list_at(webhook, &["matchConditions"]).to_vec())
    }

    /// Whether all hold for the request, whose object and old object are in the version of `seen_as`.
    ///
    /// # Errors
    /// A condition failed to evaluate and none is false; the webhook's failure policy then decides.
    pub async fn hold(
        &self,
        _request: &ResourceRequest,
        _attributes: &Attributes<'_>,
        _seen_as: &Target,
        (_object, _old): (&Value, &Value),
    ) -> Result<bool, String> {
        if self.0.is_empty() { Ok(true) } else { Err("matchConditions cannot be evaluated".into()) }
    }
}
