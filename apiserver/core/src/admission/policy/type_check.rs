//! `status.typeChecking` of a ValidatingAdmissionPolicy: its validations checked against the schemas of the kinds that
//! it matches. The result is advice; it does not affect admission.

use serde_json::{Value, json};
use xebec_api::schema::built_in_schema;
use xebec_api::{GroupVersionKind, GroupVersionResource, meta};

use super::Policy;
use super::compile::Validation;
use super::environment::built_in_type;
use super::expression::Expression;
use crate::cel::{CompileError, Type};
use crate::custom::Schema;

/// Kinds that one policy is checked against (upstream's `maxTypesToCheck`).
const KINDS_MAX: usize = 10;
/// Combinations of a group, a version and a resource that are looked up for one policy.
const RESOURCES_MAX: usize = 1000;
/// Warnings for one policy, and the length of each in bytes: the status must stay storable.
const WARNINGS_MAX: usize = 50;
const WARNING_BYTES_MAX: usize = 8 * 1024;

/// A kind, with its schema if it is a custom resource.
#[derive(Clone, Copy, Debug)]
pub struct KindSchema<'a> {
    /// Group, version and kind.
    pub gvk: &'a GroupVersionKind,
    /// The schema of its CRD.
    pub schema: Option<&'a Schema>,
}

impl KindSchema<'_> {
    fn cel_type(self) -> Type {
        match self.schema {
            Some(schema) => schema.cel_type(true),
            None => built_in_schema().kind(self.gvk).map_or(Type::Dyn, built_in_type),
        }
    }
}

/// The resources that a policy's rules name without a wildcard or a subresource.
pub fn type_checked_resources(policy: &Value) -> Vec<GroupVersionResource> {
    fn names<'a>(rule: &'a Value, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        meta::list_at(rule, &[key]).iter().filter_map(Value::as_str).filter(|name| !name.contains(['*', '/']))
    }

    let rules = meta::list_at(policy, &["spec", "matchConstraints", "resourceRules"]).iter();
    let rules = rules.filter(|rule| names(rule, "apiVersions").next().and(names(rule, "resources").next()).is_some());
    let resources = rules.flat_map(|rule| {
        names(rule, "apiGroups").flat_map(move |group| {
            names(rule, "apiVersions").flat_map(move |version| {
                names(rule, "resources").map(move |resource| GroupVersionResource::new(group, version, resource))
            })
        })
    });
    resources.take(RESOURCES_MAX).collect()
}

/// The value of `status.typeChecking`. `kinds` are those of [`type_checked_resources`] that are served; `params` is the
/// policy's `paramKind` if it is served.
pub fn type_checking(policy: &Value, mut kinds: Vec<KindSchema<'_>>, params: Option<KindSchema<'_>>) -> Value {
    kinds.sort_by_key(|kind| (&kind.gvk.group, &kind.gvk.version, &kind.gvk.kind));
    kinds.dedup_by_key(|kind| kind.gvk);

    let params = params.map_or(Type::Dyn, KindSchema::cel_type);
    let compile = |kind: &KindSchema<'_>| (kind.gvk.clone(), Policy::compile_for(policy, &kind.cel_type(), &params));
    let compiled: Vec<_> = kinds.iter().take(KINDS_MAX).map(compile).collect();

    let warning = |index: usize, field: &str, pick: fn(&Validation) -> Option<&Expression>| {
        let issues = compiled.iter().filter_map(|(gvk, policy)| match &pick(&policy.validations[index])?.program {
            Err(CompileError::Invalid(issues)) => Some(format!("{gvk}: {issues}\n")),
            _ => None,
        });
        let text = issues.collect::<Vec<_>>().join("\n");
        let text = &text[..text.floor_char_boundary(WARNING_BYTES_MAX)];
        (!text.is_empty()).then(|| json!({"fieldRef": format!("spec.validations[{index}].{field}"), "warning": text}))
    };

    let warnings = (0..meta::list_at(policy, &["spec", "validations"]).len()).flat_map(|index| {
        let of_expression = warning(index, "expression", |validation| Some(&validation.expression));
        of_expression.into_iter().chain(warning(index, "messageExpression", |one| one.message_expression.as_ref()))
    });
    let warnings: Vec<Value> = warnings.take(WARNINGS_MAX).collect();
    if warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": warnings }) }
}
