//! Evaluates `x-kubernetes-validations`, the CEL rules of a CRD (KEP-2876, apiextensions-apiserver
//! `pkg/apiserver/schema/cel`).

use std::ops::ControlFlow;
use std::sync::OnceLock;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use super::limits::ERRORS_MAX;
use super::lists::OldItems;
use super::schema::Schema;
use crate::cel::limits::MESSAGE_BYTES_MAX;
use crate::cel::{self, Activation, Budget, CompileError, Program};

/// One rule, compiled when it is first needed.
#[derive(Debug)]
pub(super) struct Rule {
    rule: String,
    message: String,
    message_expression: String,
    reason: String,
    field_path: String,
    optional_old: bool,
    compiled: OnceLock<Result<Compiled, CompileError>>,
}

#[derive(Debug)]
struct Compiled {
    program: Program,
    message: Option<Program>,
    is_transition: bool,
}

impl Rule {
    pub(super) fn parse(rule: &Value) -> Self {
        let text = |key: &str| meta::str_at(rule, &[key]).trim().to_owned();
        Self {
            rule: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: text("reason"),
            field_path: text("fieldPath"),
            optional_old: meta::bool_at(rule, &["optionalOldSelf"]),
            compiled: OnceLock::new(),
        }
    }

    /// Types were checked when the CRD was written. They are not checked again, so that a stored rule keeps working
    /// when the checker becomes stricter.
    fn compiled(&self) -> &Result<Compiled, CompileError> {
        self.compiled.get_or_init(|| {
            let program = Program::parse(&self.rule)?;
            let message = Program::parse(&self.message_expression).ok();
            Ok(Compiled { is_transition: program.references("oldSelf"), program, message })
        })
    }

    /// How errors name the rule.
    fn name(&self) -> &str {
        if self.message.is_empty() { &self.rule } else { &self.message }
    }

    /// Evaluates the rule. If it fails, returns the message to report.
    fn evaluate(
        &self,
        compiled: &Compiled,
        subject: &Subject<'_>,
        budget: &Budget,
    ) -> Result<Option<String>, cel::Error> {
        let typed = |value| cel::Value::typed(value, Some(subject.schema), budget);
        let old = subject.old.map(typed).transpose()?;
        let old = if self.optional_old { Some(cel::Value::optional(old)?) } else { old };
        let mut activation = Activation::default().with("self", typed(subject.value)?);
        if let Some(old) = old {
            activation = activation.with("oldSelf", old);
        }

        match compiled.program.evaluate(&activation, budget)?.as_bool() {
            Some(true) => return Ok(None),
            Some(false) => {}
            None => return Err(cel::Error::Evaluation("must evaluate to a bool".into())),
        }

        let computed = match compiled.message.as_ref().map(|message| message.evaluate(&activation, budget)) {
            Some(Err(error @ (cel::Error::CostLimit | cel::Error::BudgetExhausted))) => return Err(error),
            Some(Ok(message)) => message.as_str().map(|text| text.trim().to_owned()),
            _ => None,
        };
        let usable = |text: &String| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
        Ok(Some(computed.filter(usable).unwrap_or_else(|| {
            if self.message.is_empty() { format!("failed rule: {}", self.rule) } else { self.message.clone() }
        })))
    }

    fn failure(&self, detail: String, &Subject { schema, value, path, .. }: &Subject<'_>) -> Error {
        let place = match self.field_path.trim_start_matches('.') {
            "" => path.clone(),
            below => path.child(below),
        };
        match self.reason.as_str() {
            "FieldValueForbidden" => Error::forbidden(&place, detail),
            "FieldValueRequired" => Error::required(&place, detail),
            "FieldValueDuplicate" => Error::duplicate(&place, value.clone()),
            // An object or a list would drown the message.
            _ if matches!(schema.type_name.as_str(), "object" | "array") => {
                Error { bad_value: None, ..Error::invalid(&place, "", detail) }
            }
            _ => Error::invalid(&place, value.clone(), detail),
        }
    }
}

/// Whether a rule refers to `oldSelf`.
pub(crate) fn is_transition_rule(rule: &str) -> bool {
    Program::parse(rule).is_ok_and(|program| program.references("oldSelf"))
}

/// Checks the rules of a schema against an object. `old` is the stored object on an update.
pub(super) fn check(schema: &Schema, value: &Value, old: Option<&Value>) -> Vec<Error> {
    let mut validator = Validator { budget: Budget::default(), errors: Vec::new() };
    match validator.walk(Subject { schema, value, old, path: &Path::root() }, false) {
        ControlFlow::Continue(()) => validator.errors,
        ControlFlow::Break(last) => validator.errors.into_iter().chain([last]).collect(),
    }
}

/// A value that rules apply to.
#[derive(Clone, Copy)]
struct Subject<'a> {
    schema: &'a Schema,
    value: &'a Value,
    /// `None` if there was no value, or if it cannot be correlated with the new one.
    old: Option<&'a Value>,
    path: &'a Path,
}

/// Validates one object. Its methods break, with the reason, when a limit is reached.
struct Validator {
    budget: Budget,
    errors: Vec<Error>,
}

impl Validator {
    /// `is_parent_unchanged` stands in for values that have no correlated old value.
    fn walk(&mut self, subject: Subject<'_>, is_parent_unchanged: bool) -> ControlFlow<Error> {
        let Subject { schema, value, path, .. } = subject;
        // Only the rules of its parent can reject a null.
        if value.is_null() || !schema.has_rules {
            return ControlFlow::Continue(());
        }

        let is_unchanged = subject.old.map_or(is_parent_unchanged, |old| old == value);
        let old = subject.old.filter(|old| !old.is_null());
        for rule in &schema.rules {
            self.apply(rule, &Subject { old, ..subject }, is_unchanged)?;
        }

        match (value, &schema.items) {
            (Value::Object(map), _) => {
                for (key, value) in map {
                    let Some((schema, path)) = schema.field_at(key, path) else { continue };
                    self.walk(
                        Subject { schema, value, old: old.and_then(|old| old.get(key)), path: &path },
                        is_unchanged,
                    )?;
                }
            }
            (Value::Array(items), Some(below)) => {
                let before = OldItems::new(schema, old);
                for (index, value) in items.iter().enumerate() {
                    let item = Subject { schema: below, value, old: before.correlate(value), path: &path.index(index) };
                    self.walk(item, is_unchanged)?;
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn apply(&mut self, rule: &Rule, subject: &Subject<'_>, is_unchanged: bool) -> ControlFlow<Error> {
        let invalid = |detail: String| Error::invalid(subject.path, subject.schema.type_name.as_str(), detail);
        // A skipped rule is charged too: a list of many items may have many rules.
        if let Err(error) = self.budget.charge(1) {
            return ControlFlow::Break(invalid(error.to_string()));
        }

        let outcome = match rule.compiled() {
            // A transition rule needs an old value; other rules leave unchanged values alone (KEP-4008).
            Ok(compiled) if compiled.is_transition && subject.old.is_none() && !rule.optional_old => Ok(None),
            Ok(compiled) if !compiled.is_transition && is_unchanged => Ok(None),
            Ok(compiled) => rule.evaluate(compiled, subject, &self.budget),
            Err(error) => Err(cel::Error::Evaluation(format!("rule compile error: {error}"))),
        };

        let name = rule.name();
        self.errors.push(match outcome {
            Ok(None) => return ControlFlow::Continue(()),
            Ok(Some(message)) => rule.failure(message, subject),
            Err(error @ cel::Error::BudgetExhausted) => return ControlFlow::Break(invalid(error.to_string())),
            Err(error @ cel::Error::CostLimit) => {
                let why = "no further validation rules will be run due to call cost exceeds limit for rule";
                return ControlFlow::Break(invalid(format!("'{error}': {why}: {name}")));
            }
            Err(error @ cel::Error::NoSuchOverload) => {
                let why = "call arguments did not match a supported operator, function or macro signature for rule";
                invalid(format!("'{error}': {why}: {name}"))
            }
            Err(error) => invalid(format!("{error} evaluating rule: {name}")),
        });

        if self.errors.len() >= ERRORS_MAX {
            return ControlFlow::Break(invalid(format!(
                "no further validation rules will be run after {ERRORS_MAX} errors"
            )));
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors(rule: Value, value: Value, old: Option<Value>) -> Vec<String> {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "x-kubernetes-validations": [rule],
            "properties": {
                "n": {"type": "integer"}, "half": {"type": "number"}, "my_name": {"type": "string"},
                "name-space": {"type": "string"}, "namespace": {"type": "string"},
                "when": {"type": "string", "format": "date-time"},
                "list": {"type": "array", "items": {"type": "integer"}},
                "map": {"type": "object", "additionalProperties": {"type": "string"}}}}}});
        let object = |spec: Value| json!({ "spec": spec });
        check(&Schema::parse(&schema), &object(value), old.map(object).as_ref())
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn rules_see_values_as_their_schema_has_them() {
        let value = json!({"n": 3, "half": 1, "my_name": "a", "name-space": "b", "namespace": "c", "list": [1, 2],
            "when": "2026-01-01T00:00:00Z", "map": {"x-y": "z"}});
        for rule in [
            "self.n == 3 && self.half < 1.5",
            "self.my_name == 'a' && self.name__dash__space == 'b' && self.__namespace__ == 'c'",
            "self.list.all(x, x > 0) && size(self.list) == 2",
            "self.when > timestamp('2025-01-01T00:00:00Z')",
            "self.map['x-y'] == 'z'",
            "!has(self.absent) && has(self.n)",
            "self.my_name.matches('^a$')",
        ] {
            assert_eq!(errors(json!({ "rule": rule }), value.clone(), None), Vec::<String>::new(), "{rule}");
        }
    }

    #[test]
    fn the_rule_sets_message_reason_and_path() {
        for (rule, expected) in [
            (json!({"rule": "self.n > 5"}), "spec: Invalid value: failed rule: self.n > 5"),
            (json!({"rule": "self.n > 5", "message": "too few"}), "spec: Invalid value: too few"),
            (
                json!({"rule": "self.n > 5", "messageExpression": "'have ' + string(self.n)"}),
                "spec: Invalid value: have 3",
            ),
            (
                json!({"rule": "self.n > 5", "message": "no", "fieldPath": ".n", "reason": "FieldValueForbidden"}),
                "spec.n: Forbidden: no",
            ),
        ] {
            assert_eq!(errors(rule.clone(), json!({"n": 3}), None), [expected], "{rule}");
        }
        assert!(errors(json!({"rule": "self.n >"}), json!({"n": 3}), None)[0].contains("rule compile error"));
        assert!(errors(json!({"rule": "self.gone > 1"}), json!({"n": 3}), None)[0].contains("evaluating rule"));
    }

    #[test]
    fn sets_and_map_lists_are_merged_and_compared_without_order() {
        let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
        let fields = json!({"a": {"type": "string"}, "b": {"type": "integer"}, "c-d": {"type": "boolean"}, "v": {"type": "integer"}});
        let map = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a", "b", "c-d"],
            "items": {"type": "object", "properties": fields}});
        let item = |b: i64, v: i64| json!({"a": "x", "b": b, "c-d": true, "v": v});
        let old = json!({"spec": {"set": ["a"], "map": [item(1, 10), item(2, 20)]}});
        let new = json!({"spec": {"set": ["b", "a"], "map": [item(3, 30), item(1, 11)]}});

        for rule in [
            "self.set + oldSelf.set == self.set && oldSelf.set + self.set == self.set",
            "oldSelf.set + self.set != oldSelf.set",
            "['b', 'a', 'c', 'd'] == self.set + ['c', 'a', 'c'] + ['d', 'c']",
            "self.set == ['a', 'b'] && self.set != ['a', 'a'] && ['a', 'b'] != self.set",
            "size(['a'] + self.set) == 3",
            "(oldSelf.map + self.map).map(item, item.v) == [11, 20, 30]",
            "self.map == [self.map[1], self.map[0]] && self.map != [self.map[1], self.map[1]]",
            "self.map != [oldSelf.map[0], self.map[0]]",
        ] {
            let spec = json!({"type": "object", "properties": {"set": set, "map": map}, "x-kubernetes-validations": [{"rule": rule}]});
            let schema = Schema::parse(&json!({"type": "object", "properties": {"spec": spec}}));
            let errors = check(&schema, &new, Some(&old));
            assert!(errors.is_empty(), "{rule}: {errors:?}");
        }
    }

    #[test]
    fn transition_rules_need_an_old_value() {
        let rule = json!({"rule": "self.n >= oldSelf.n", "message": "may only grow"});
        assert!(errors(rule.clone(), json!({"n": 3}), None).is_empty());
        assert!(errors(rule.clone(), json!({"n": 3}), Some(json!({"n": 2}))).is_empty());
        assert_eq!(errors(rule, json!({"n": 3}), Some(json!({"n": 4}))), ["spec: Invalid value: may only grow"]);
        let optional = json!({"rule": "!oldSelf.hasValue() || self.n >= oldSelf.value().n", "optionalOldSelf": true});
        assert!(errors(optional.clone(), json!({"n": 3}), None).is_empty());
        assert_eq!(errors(optional, json!({"n": 3}), Some(json!({"n": 4}))).len(), 1);
    }

    #[test]
    fn evaluation_stops_at_the_cost_limit() {
        let long: Vec<i64> = (0..2000).collect();
        let parts = long.iter().map(i64::to_string).collect::<Vec<_>>().join(",");
        for rule in [
            "self.list.all(x, self.list.exists_one(y, x == y))",
            "self.my_name.split(',').all(x, self.my_name.split(',').exists_one(y, x == y))",
        ] {
            let errors = errors(json!({ "rule": rule }), json!({"list": long, "my_name": parts}), None);
            assert!(errors[0].contains("call cost exceeds limit"), "{errors:?}");
        }
    }

    #[test]
    fn all_rules_of_an_object_share_one_budget() {
        let rules = vec![json!({"rule": "!self.contains('b')"}); 200];
        let schema = Schema::parse(&json!({"type": "string", "x-kubernetes-validations": rules}));
        let errors = check(&schema, &"a".repeat(1_000_000).into(), None);
        assert!(errors.len() == 1 && errors[0].detail.contains("running out of cost budget"), "{errors:?}");
    }

    #[test]
    fn the_order_of_a_set_and_a_null_property_do_not_count() {
        let schema = Schema::parse(&json!({"type": "object", "properties": {
            "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}},
            "n": {"type": "integer", "nullable": true}},
            "x-kubernetes-validations": [{"rule": "self.set == oldSelf.set"}, {"rule": "!has(self.n)"}]}));
        let old = json!({"set": [1, 2]});
        assert_eq!(check(&schema, &json!({"set": [2, 1], "n": null}), Some(&old)), []);
        assert_eq!(check(&schema, &json!({"set": [2, 3], "n": 1}), Some(&old)).len(), 2);
    }
}
