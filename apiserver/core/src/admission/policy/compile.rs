//! A policy with its expressions compiled.

use serde_json::Value;
use xebec_api::{GroupVersion, GroupVersionKind, meta};

use super::binding::MatchResources;
use super::environment::{environment, with_authorizer};
use super::expression::Expression;
use super::{MatchConditions, Mutation};
use crate::cel::{Environment, Type, Variables};

/// A ValidatingAdmissionPolicy or a MutatingAdmissionPolicy.
#[derive(Debug)]
pub struct Policy {
    /// Name shown in denials, and the prefix of audit annotations.
    pub name: String,
    /// `failurePolicy: Ignore`.
    pub fails_open: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub is_reinvocable: bool,
    /// The kind of its params.
    pub param_kind: Option<GroupVersionKind>,
    /// Its match conditions.
    pub conditions: MatchConditions,
    /// The mutations of a MutatingAdmissionPolicy.
    pub mutations: Vec<Mutation>,
    pub(super) variables: Variables,
    pub(super) validations: Vec<Validation>,
    /// Keys and value expressions.
    pub(super) audit_annotations: Vec<(String, Expression)>,
    /// `matchConstraints`.
    pub constraints: MatchResources,
}

#[derive(Debug)]
pub(super) struct Validation {
    pub(super) expression: Expression,
    pub(super) message_expression: Option<Expression>,
    pub(super) message: String,
    pub(super) reason: String,
}

/// The `paramKind` in a policy's `spec`.
pub fn param_kind(spec: &Value) -> Option<GroupVersionKind> {
    let kind = spec.get("paramKind").filter(|kind| kind.is_object())?;
    let GroupVersion { group, version } = meta::api_version(kind).parse().unwrap_or_default();
    Some(GroupVersionKind::new(&group, &version, meta::kind(kind)))
}

impl Policy {
    /// Compiles a defaulted policy.
    pub fn compile(policy: &Value) -> Self {
        Self::compile_for(policy, &Type::Dyn, &Type::Dyn)
    }

    /// Compiles a policy for objects and params of these types.
    pub(super) fn compile_for(policy: &Value, object: &Type, params: &Type) -> Self {
        let spec = &policy["spec"];
        let list = |key: &str| meta::list_at(spec, &[key]).iter();
        let param_kind = param_kind(spec);

        let mut for_messages = environment(object, param_kind.as_ref().map(|_| params));
        let mut environment = with_authorizer(for_messages.clone());
        if list("mutations").len() > 0 {
            environment = Mutation::with_constructors(environment);
        }

        // Each variable is declared after it is compiled, so it can refer only to earlier ones.
        let mut variables = Variables::new();
        for variable in list("variables") {
            let name = meta::str_at(variable, &["name"]);
            let program = environment.compile(meta::str_at(variable, &["expression"]), &[]);
            let declared = program.as_ref().map_or(Type::Dyn, |program| program.result_type().clone());
            environment.declare_policy_variable(name, declared.clone());
            for_messages.declare_policy_variable(name, declared);
            variables.insert(name.to_owned(), program);
        }

        let annotation = |annotation: &Value| {
            let source = meta::str_at(annotation, &["valueExpression"]);
            let key = meta::str_at(annotation, &["key"]).to_owned();
            (key, Expression::compile(&environment, source, &[Type::String, Type::Null]))
        };
        Self {
            name: meta::name(policy).to_owned(),
            fails_open: spec["failurePolicy"] == "Ignore",
            is_reinvocable: spec["reinvocationPolicy"] == "IfNeeded",
            param_kind,
            conditions: MatchConditions::compile(spec),
            mutations: list("mutations").map(|mutation| Mutation::compile(&environment, mutation)).collect(),
            variables,
            validations: list("validations").map(|one| Validation::compile(&environment, &for_messages, one)).collect(),
            audit_annotations: list("auditAnnotations").map(annotation).collect(),
            constraints: MatchResources::parse(&spec["matchConstraints"]),
        }
    }
}

impl Validation {
    fn compile(environment: &Environment, for_messages: &Environment, validation: &Value) -> Self {
        let text = |key: &str| meta::str_at(validation, &[key]);
        let message_expression = Some(text("messageExpression")).filter(|source| !source.is_empty());
        Self {
            expression: Expression::compile(environment, text("expression"), &[Type::Bool]),
            message_expression: message_expression
                .map(|source| Expression::compile(for_messages, source, &[Type::String])),
            message: text("message").trim().to_owned(),
            reason: text("reason").to_owned(),
        }
    }
}
