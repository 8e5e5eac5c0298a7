//! The mutations of a MutatingAdmissionPolicy (apiserver `pkg/admission/plugin/policy/mutating`).

use serde_json::Value;
use xebec_api::{Status, meta};

use super::expression::{Evaluated, Expression, Inputs, wrong_type};
use super::validating::forbidden;
use super::{Binding, Policy};
use crate::admission::Attributes;
use crate::cel::{AccessDecisions, Budget, Environment, Type};
use crate::patch::apply::{Target, merge_configuration};
use crate::patch::{PatchError, json_patch};

/// One item of `spec.mutations`.
#[derive(Debug)]
pub struct Mutation {
    pub(super) expression: Expression,
    is_json_patch: bool,
}

/// The result of a mutation's expression.
#[derive(Debug)]
pub enum Patch {
    /// A partial object, merged as by server-side apply.
    ApplyConfiguration(Value),
    /// A list of JSON patch operations.
    Json(Vec<Value>),
}

fn field_of(is_json_patch: bool) -> &'static str {
    if is_json_patch { "jsonPatch" } else { "applyConfiguration" }
}

impl Mutation {
    /// Declares `Object{...}`, `Object.spec{...}` and `JSONPatch{...}`.
    pub(super) fn with_constructors(environment: Environment) -> Environment {
        let fields = [("op", Type::String), ("path", Type::String), ("from", Type::String), ("value", Type::Dyn)];
        environment
            .constructor("Object", Type::open_object("Object"))
            .constructor("JSONPatch", Type::object("JSONPatch", fields))
    }

    pub(super) fn compile(environment: &Environment, mutation: &Value) -> Self {
        let is_json_patch = mutation["patchType"] == "JSONPatch";
        let constructible = |name: &str| environment.constructible(name).unwrap_or(Type::Dyn);
        let result = if is_json_patch { Type::list(constructible("JSONPatch")) } else { constructible("Object") };
        let source = meta::str_at(mutation, &[field_of(is_json_patch), "expression"]);
        Self { expression: Expression::compile(environment, source, &[result]), is_json_patch }
    }

    /// The field that holds the expression.
    pub(super) fn field(&self) -> &'static str {
        field_of(self.is_json_patch)
    }
}

impl Policy {
    /// Evaluates one of the policy's mutations. Variables are evaluated again for each, on the object as it then is.
    ///
    /// # Errors
    /// The authorization check that an expression needs.
    pub fn patch(
        &self,
        mutation: &Mutation,
        inputs: &Inputs<'_>,
        decisions: &AccessDecisions,
    ) -> Evaluated<Result<Patch, String>> {
        let resource = inputs.request_resource();
        let budget = Budget::default();
        let activation = inputs.activation(&resource, decisions).with_variables(&self.variables);

        let patch = mutation.expression.evaluate(&activation, &budget, |value| {
            match (value.to_json(&budget)?, mutation.is_json_patch) {
                (Value::Array(operations), true) => Ok(Patch::Json(operations)),
                (configuration @ Value::Object(_), false) => Ok(Patch::ApplyConfiguration(configuration)),
                (_, true) => Err(wrong_type("list(JSONPatch)", &value)),
                (_, false) => Err(wrong_type("Object", &value)),
            }
        })?;
        Ok(patch.map_err(|failure| failure.message))
    }

    /// Applies the failure policy to an error of a mutating policy, or of its binding.
    ///
    /// # Errors
    /// 403 under `failurePolicy: Fail`.
    pub fn mutation_failed(
        &self,
        attributes: &Attributes<'_>,
        binding: Option<&Binding>,
        error: &str,
    ) -> Result<(), Status> {
        let message = match binding {
            _ if self.fails_open => return Ok(()),
            Some(binding) => format!("policy '{}' with binding '{}' denied request: {error}", self.name, binding.name),
            None => format!("policy {:?} denied request: {error}", self.name),
        };
        Err(Status { message: message.clone(), ..forbidden(attributes, message) })
    }
}

impl Patch {
    pub(crate) fn patched(&self, target: Target<'_>, object: &Value) -> Result<Value, String> {
        let operations = match self {
            Self::ApplyConfiguration(configuration) => return merge_configuration(target, object, configuration),
            Self::Json(operations) => operations,
        };

        let apply_first = |count: usize| json_patch(object, &Value::Array(operations[..count].to_vec()));
        apply_first(operations.len()).or_else(|error| {
            if matches!(error, PatchError::DoesNotApply(_)) {
                // The error does not name the operation, so a binary search over prefixes finds it.
                let counts: Vec<usize> = (1..operations.len()).collect();
                let failed = counts.partition_point(|count| apply_first(*count).is_ok());
                if operations[failed]["op"] == "test" {
                    return Ok(object.clone());
                }
            }
            Err(format!("JSON Patch: {error}"))
        })
    }
}
