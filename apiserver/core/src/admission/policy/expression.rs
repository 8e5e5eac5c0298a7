//! One expression of a policy or webhook, and what it is evaluated on.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use crate::cel::{self, AccessCheck, AccessDecisions, Activation, Budget, CompileError, Environment, Program, Type};

/// The result of an evaluation, or the authorization check whose decision it needs first.
pub type Evaluated<T> = Result<T, Box<AccessCheck>>;

/// The values of the variables; `Null` where there is none.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// `object`.
    pub object: &'a Value,
    /// `oldObject`.
    pub old_object: &'a Value,
    /// `request`; see [`Attributes::to_value`](crate::admission::Attributes::to_value).
    pub request: &'a Value,
    /// `namespaceObject`.
    pub namespace: &'a Value,
    /// `params`.
    pub params: &'a Value,
}

impl<'a> Inputs<'a> {
    /// The check behind `authorizer.requestResource`.
    pub(super) fn request_resource(&self) -> AccessCheck {
        let text = |path: &[&str]| meta::str_at(self.request, path).to_owned();
        AccessCheck {
            group: text(&["requestResource", "group"]),
            resource: text(&["requestResource", "resource"]),
            subresource: text(&["requestSubResource"]),
            namespace: text(&["namespace"]),
            name: text(&["name"]),
            ..AccessCheck::default()
        }
    }

    pub(super) fn activation(&self, resource: &'a AccessCheck, decisions: &'a AccessDecisions) -> Activation<'a> {
        Activation::default()
            .with("object", self.object.into())
            .with("oldObject", self.old_object.into())
            .with("request", self.request.into())
            .with("namespaceObject", self.namespace.into())
            .with("params", self.params.into())
            .with("authorizer", cel::Value::authorizer(resource, decisions))
    }
}

/// An expression. One that does not compile, which an earlier version may have stored, fails when it is evaluated.
#[derive(Debug)]
pub(super) struct Expression {
    pub(super) source: String,
    pub(super) program: Result<Program, CompileError>,
}

/// Why an expression has no value.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) message: String,
    /// Whether the budget is used up, so that no further expression can be evaluated.
    pub(super) is_final: bool,
}

impl Expression {
    pub(super) fn compile(environment: &Environment, source: &str, results: &[Type]) -> Self {
        Self { source: source.trim().to_owned(), program: environment.compile(source, results) }
    }

    /// The compile error of the expression, which is the field at `path`. That it is missing is reported with the
    /// other required fields.
    pub(super) fn error(&self, path: &Path) -> Option<Error> {
        if self.source.is_empty() {
            return None;
        }

        let error = self.program.as_ref().err()?;
        Some(Error::invalid(path, self.source.as_str(), error.to_string()))
    }

    /// Evaluates the expression and passes its value to `read`.
    pub(super) fn evaluate<'a, T>(
        &'a self,
        activation: &Activation<'a>,
        budget: &Budget,
        read: impl FnOnce(cel::Value<'a>) -> Result<T, cel::Error>,
    ) -> Evaluated<Result<T, Failure>> {
        let failed = |message: String, is_final: bool| Ok(Err(Failure { message, is_final }));
        match self.program.as_ref().map(|program| program.evaluate(activation, budget).and_then(read)) {
            Ok(Ok(value)) => Ok(Ok(value)),
            Ok(Err(cel::Error::AuthorizationPending(check))) => Err(check),
            Ok(Err(error @ cel::Error::BudgetExhausted)) => failed(error.to_string(), true),
            Ok(Err(error)) => failed(format!("expression '{}' resulted in error: {error}", self.source), false),
            Err(error) => failed(format!("compilation error: {error}"), false),
        }
    }

    pub(super) fn is_true<'a>(
        &'a self,
        activation: &Activation<'a>,
        budget: &Budget,
    ) -> Evaluated<Result<bool, Failure>> {
        self.evaluate(activation, budget, |value| value.as_bool().ok_or_else(|| wrong_type("bool", &value)))
    }
}

/// The error for a `dyn` expression whose value is of a type that its field does not take.
pub(super) fn wrong_type(expected: &str, value: &cel::Value<'_>) -> cel::Error {
    cel::Error::Evaluation(format!("must evaluate to {expected} but got {}", value.type_name()))
}
