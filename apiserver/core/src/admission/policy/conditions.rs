//! The `matchConditions` of a webhook or a policy.

use serde_json::Value;
use xebec_api::meta;

use super::environment::{environment, with_authorizer};
use super::expression::{Evaluated, Expression, Inputs};
use crate::cel::limits::MATCH_CONDITIONS_COST_MAX;
use crate::cel::{AccessDecisions, Budget, Type};

/// Compiled match conditions.
#[derive(Debug)]
pub struct MatchConditions(pub(super) Vec<Expression>);

impl MatchConditions {
    /// Compiles the `matchConditions` of a webhook, or of a policy's `spec`.
    pub fn compile(parent: &Value) -> Self {
        let params = parent.get("paramKind").filter(|kind| kind.is_object()).map(|_| &Type::Dyn);
        let environment = with_authorizer(environment(&Type::Dyn, params));
        let sources = meta::list_at(parent, &["matchConditions"]).iter().map(|one| meta::str_at(one, &["expression"]));
        Self(sources.map(|source| Expression::compile(&environment, source, &[Type::Bool])).collect())
    }

    /// Whether there are none, so that every request matches.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions hold. One that is false decides, whatever errors the others have; otherwise the errors
    /// are returned, and the failure policy decides.
    ///
    /// # Errors
    /// The authorization check that a condition needs.
    pub fn evaluate(&self, inputs: &Inputs<'_>, decisions: &AccessDecisions) -> Evaluated<Result<bool, String>> {
        let resource = inputs.request_resource();
        let budget = Budget::new(MATCH_CONDITIONS_COST_MAX);
        let activation = inputs.activation(&resource, decisions);

        let mut errors = Vec::new();
        for condition in &self.0 {
            match condition.is_true(&activation, &budget)? {
                Ok(true) => {}
                Ok(false) => return Ok(Ok(false)),
                Err(failure) if failure.is_final => return Ok(Err(failure.message)),
                Err(failure) => errors.push(failure.message),
            }
        }

        Ok(match errors.len() {
            0 => Ok(true),
            1 => Err(errors.remove(0)),
            _ => Err(format!("[{}]", errors.join(", "))),
        })
    }
}
