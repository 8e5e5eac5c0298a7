//! The `matchConditions` of a webhook.

use super::authorizer::with_authorizer;
use crate::authz::Authorizer;
use crate::request::ResourceRequest;
use serde_json::Value;
use xebec_apiserver_core::admission::policy::{self, Inputs};
use xebec_apiserver_core::admission::{Attributes, Target};
use xebec_apiserver_core::cel::AccessDecisions;

/// The conditions of one webhook.
pub struct MatchConditions(policy::MatchConditions);

impl MatchConditions {
    /// Compiles a webhook's conditions.
    pub fn compile(webhook: &Value) -> Self {
        Self(policy::MatchConditions::compile(webhook))
    }

    /// Whether all hold for the request, whose object and old object are in the version of `seen_as`.
    ///
    /// # Errors
    /// A condition failed to evaluate and none is false; the webhook's failure policy then decides.
    pub async fn hold(
        &self,
        authorizer: &Authorizer,
        request: &ResourceRequest,
        attributes: &Attributes<'_>,
        seen_as: &Target,
        (object, old_object): (&Value, &Value),
    ) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }

        let admission_request = attributes.to_value(seen_as);
        let inputs =
            Inputs { object, old_object, request: &admission_request, namespace: &Value::Null, params: &Value::Null };
        with_authorizer(authorizer, request, &mut AccessDecisions::new(), |decisions| {
            self.0.evaluate(&inputs, decisions)
        })
        .await
    }
}
