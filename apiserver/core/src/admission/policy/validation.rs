//! Rejects a policy or a webhook configuration whose expressions do not compile.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use super::{MatchConditions, Policy};

/// The compile errors in any object of the group `admissionregistration.k8s.io`.
pub(crate) fn expression_errors(object: &Value) -> Vec<Error> {
    let mut errors = Vec::new();
    for (index, webhook) in meta::list_at(object, &["webhooks"]).iter().enumerate() {
        errors.extend(condition_errors(&MatchConditions::compile(webhook), &Path::new("webhooks").index(index)));
    }

    let policy = Policy::compile(object);
    let spec = Path::new("spec");
    let item = |list: &str, index: usize| spec.child(list).index(index);
    errors.extend(condition_errors(&policy.conditions, &spec));

    for (index, variable) in meta::list_at(object, &["spec", "variables"]).iter().enumerate() {
        let source = meta::str_at(variable, &["expression"]).trim();
        if !source.is_empty()
            && let Some(Err(error)) = policy.variables.get(meta::str_at(variable, &["name"]))
        {
            errors.push(Error::invalid(&item("variables", index).child("expression"), source, error.to_string()));
        }
    }

    for (index, validation) in policy.validations.iter().enumerate() {
        let path = item("validations", index);
        let message = validation.message_expression.as_ref();
        errors.extend(validation.expression.error(&path.child("expression")));
        errors.extend(message.and_then(|message| message.error(&path.child("messageExpression"))));
    }

    for (index, (_, value)) in policy.audit_annotations.iter().enumerate() {
        errors.extend(value.error(&item("auditAnnotations", index).child("valueExpression")));
    }
    for (index, mutation) in policy.mutations.iter().enumerate() {
        errors.extend(mutation.expression.error(&item("mutations", index).child(mutation.field()).child("expression")));
    }
    errors
}

fn condition_errors(conditions: &MatchConditions, parent: &Path) -> Vec<Error> {
    let path = |index: usize| parent.child("matchConditions").index(index).child("expression");
    conditions.0.iter().enumerate().filter_map(|(index, condition)| condition.error(&path(index))).collect()
}
