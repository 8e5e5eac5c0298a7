//! Evaluates a ValidatingAdmissionPolicy, and turns the results of all policies into warnings, audit annotations and
//! a denial (apiserver `pkg/admission/plugin/policy/validating`).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use xebec_api::Status;
use xebec_api::status::Cause;

use super::compile::Validation;
use super::expression::{Evaluated, Failure, Inputs, wrong_type};
use super::{Binding, Policy};
use crate::admission::Attributes;
use crate::cel::limits::MESSAGE_BYTES_MAX;
use crate::cel::{self, AccessDecisions, Activation, Budget};

/// Length of one value of an audit annotation, in bytes; the rest is cut off.
const AUDIT_VALUE_BYTES_MAX: usize = 10 * 1024;
/// Failures that the audit annotation of one request lists, and values that one of a policy's annotations lists.
const AUDITED_MAX: usize = 50;
const FAILURES_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";

/// What one policy found with one param.
#[derive(Debug, Default)]
pub struct Validated {
    violations: Vec<Violation>,
    annotations: Vec<(String, String)>,
    /// The error of an audit annotation. It denies the request whatever the binding's actions are.
    annotation_error: Option<String>,
}

/// A validation that is false, or that failed under `failurePolicy: Fail`.
#[derive(Debug)]
struct Violation {
    index: usize,
    message: String,
    reason: String,
}

impl Policy {
    /// Evaluates the match conditions, validations and audit annotations.
    ///
    /// # Errors
    /// The authorization check that an expression needs.
    pub fn validate(&self, inputs: &Inputs<'_>, decisions: &AccessDecisions) -> Evaluated<Validated> {
        let error = |index, message| (!self.fails_open).then(|| Violation { index, message, reason: String::new() });
        let only_error =
            |message| Ok(Validated { violations: Vec::from_iter(error(0, message)), ..Validated::default() });

        match self.conditions.evaluate(inputs, decisions)? {
            Ok(true) => {}
            Ok(false) => return Ok(Validated::default()),
            Err(message) => return only_error(message),
        }

        let resource = inputs.request_resource();
        let budget = Budget::default();
        let activation = inputs.activation(&resource, decisions).with_variables(&self.variables);
        let mut validated = Validated::default();
        for (index, validation) in self.validations.iter().enumerate() {
            match validation.expression.is_true(&activation, &budget)? {
                Ok(true) => {}
                Ok(false) => {
                    let message = validation.failure_message(&activation, &budget)?;
                    validated.violations.push(Violation { index, message, reason: validation.reason.clone() });
                }
                Err(Failure { message, is_final: true }) => return only_error(message),
                Err(Failure { message, .. }) => validated.violations.extend(error(index, message)),
            }
        }

        // Audit annotations have a cost budget of their own.
        let budget = Budget::default();
        for (key, expression) in &self.audit_annotations {
            match expression.evaluate(&activation, &budget, audit_value)? {
                Ok(value) if value.is_empty() => {}
                Ok(value) => validated.annotations.push((key.clone(), value)),
                Err(_) if self.fails_open => {}
                Err(failure) => validated.annotation_error = validated.annotation_error.or(Some(failure.message)),
            }
        }
        Ok(validated)
    }
}

/// The value of an audit annotation; empty if there is to be none.
fn audit_value(value: cel::Value<'_>) -> Result<String, cel::Error> {
    match value.as_str().map(str::trim) {
        Some(text) => Ok(text[..text.floor_char_boundary(AUDIT_VALUE_BYTES_MAX)].to_owned()),
        None if matches!(value, cel::Value::Null) => Ok(String::new()),
        None => Err(wrong_type("string or null", &value)),
    }
}

impl Validation {
    /// The result of `messageExpression` if it is one short line, else `message`, else the expression.
    fn failure_message<'a>(&'a self, activation: &Activation<'a>, budget: &Budget) -> Evaluated<String> {
        let read = |value: cel::Value<'_>| {
            let is_usable = |text: &&str| (1..=MESSAGE_BYTES_MAX).contains(&text.len()) && !text.contains('\n');
            Ok(value.as_str().map(str::trim).filter(is_usable).map(str::to_owned))
        };
        let computed = self.message_expression.as_ref().map(|source| source.evaluate(activation, budget, read));
        Ok(match computed.transpose()? {
            Some(Ok(Some(message))) => message,
            _ if self.message.is_empty() => format!("failed expression: {}", self.expression.source),
            _ => self.message.clone(),
        })
    }
}

/// The results of all validating policies on one request.
#[derive(Debug, Default)]
pub struct Report {
    /// The message and reason of the first denial.
    denial: Option<(String, String)>,
    audited: Vec<Value>,
    /// The distinct values that bindings and params give each audit annotation.
    annotations: BTreeMap<String, BTreeSet<String>>,
}

impl Report {
    fn deny(&mut self, policy: &Policy, binding: Option<&Binding>, message: &str, reason: &str) {
        self.denial.get_or_insert_with(|| {
            let binding = binding.map_or_else(String::new, |binding| format!(" with binding '{}'", binding.name));
            let message = format!("ValidatingAdmissionPolicy '{}'{binding} denied request: {message}", policy.name);
            (message, reason.to_owned())
        });
    }

    /// Takes the error of a policy, or of its binding, that cannot be evaluated. The failure policy decides.
    pub fn add_error(&mut self, policy: &Policy, binding: Option<&Binding>, error: &str) {
        if !policy.fails_open {
            self.deny(policy, binding, error, "");
        }
    }

    /// Applies a binding's `validationActions` to the result of its policy.
    pub fn add(&mut self, attributes: &Attributes<'_>, policy: &Policy, binding: &Binding, validated: Validated) {
        let has = |action: &str| binding.actions.iter().any(|stated| stated == action);
        for Violation { index, message, reason } in &validated.violations {
            if has("Deny") {
                self.deny(policy, Some(binding), message, reason);
            }
            if has("Warn") {
                let source = format!("ValidatingAdmissionPolicy '{}' with binding '{}'", policy.name, binding.name);
                attributes.recorder.warn(format!("Validation failed for {source}: {message}"));
            }
            if has("Audit") && self.audited.len() < AUDITED_MAX {
                self.audited.push(json!({"message": message, "policy": policy.name, "binding": binding.name,
                    "expressionIndex": index, "validationActions": binding.actions}));
            }
        }

        for (key, value) in validated.annotations {
            let values = self.annotations.entry(format!("{}/{key}", policy.name)).or_default();
            if values.len() < AUDITED_MAX {
                values.insert(value);
            }
        }

        if let Some(error) = &validated.annotation_error {
            self.deny(policy, Some(binding), error, "");
        }
    }

    /// Records the audit annotations.
    ///
    /// # Errors
    /// The first denial: 422, unless its validation states another reason.
    pub fn finish(self, attributes: &Attributes<'_>) -> Result<(), Status> {
        if !self.audited.is_empty() {
            attributes.recorder.annotate(FAILURES_ANNOTATION, Value::Array(self.audited).to_string());
        }
        for (key, values) in self.annotations {
            attributes.recorder.annotate(key, Vec::from_iter(values).join(", "));
        }

        let Some((message, reason)) = self.denial else { return Ok(()) };
        let (code, reason) = match reason.as_str() {
            "Unauthorized" => (401, "Unauthorized"),
            "Forbidden" => (403, "Forbidden"),
            "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
            _ => (422, "Invalid"),
        };
        Err(Status { code, reason, ..forbidden(attributes, message) })
    }
}

/// 403 with `message` as its cause, which is where kubectl reads it from an `Invalid` Status.
pub(super) fn forbidden(attributes: &Attributes<'_>, message: String) -> Status {
    let mut status = attributes.request.forbidden(&message);
    let cause = Cause { reason: String::new(), message, field: String::new() };
    status.details.get_or_insert_default().causes.push(cause);
    status
}
