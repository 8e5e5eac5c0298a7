//! Checks a CRD's rules when it is written: their types against the schema. It also estimates their cost.

use std::cell::OnceCell;

use super::cost::Cardinality;
use super::pruning::META_FIELDS;
use super::schema::{Additional, Schema};
use crate::cel::{CompileError, Environment, Type};

impl Schema {
    /// The type that expressions see (apiserver `pkg/cel/common/schemas.go`). A root or embedded object also has
    /// `apiVersion`, `kind` and `metadata`.
    pub(crate) fn cel_type(&self, is_root: bool) -> Type {
        match (self.type_name.as_str(), &self.additional) {
            _ if self.int_or_string => Type::Dyn,
            ("boolean", _) => Type::Bool,
            ("integer", _) => Type::Int,
            ("number", _) => Type::Double,
            ("string", _) => match self.format() {
                "byte" => Type::Bytes,
                "duration" => Type::DURATION,
                "date" | "date-time" => Type::TIMESTAMP,
                _ => Type::String,
            },
            ("array", _) => Type::list(self.items.as_ref().map_or(Type::Dyn, |items| items.cel_type(false))),
            ("object", Additional::Schema(values)) => Type::map(Type::String, values.cel_type(false)),
            // Undeclared fields cannot be named, even where they are preserved.
            ("object", Additional::None) => {
                let declared = self.properties.iter().map(|(name, property)| (name.as_str(), property.cel_type(false)));
                let implied: &[&str] = if is_root || self.embedded { &META_FIELDS } else { &[] };
                let implied =
                    implied.iter().map(|&name| (name, if name == "metadata" { Type::Dyn } else { Type::String }));
                Type::object("object", declared.chain(implied))
            }
            _ => Type::Dyn,
        }
    }
}

/// Checks the rules of one schema node.
pub(crate) struct RuleChecker<'s> {
    schema: &'s Schema,
    is_root: bool,
    cardinality: Cardinality,
    self_type: OnceCell<Type>,
}

impl<'s> RuleChecker<'s> {
    pub(crate) fn new(schema: &'s Schema, is_root: bool, cardinality: Cardinality) -> Self {
        Self { schema, is_root, cardinality, self_type: OnceCell::new() }
    }

    /// The estimated cost of a `rule`, or else of a `messageExpression`; or what is wrong with it, in upstream's words.
    pub(crate) fn check(&self, expression: &str, is_rule: bool, is_old_optional: bool) -> Result<f64, String> {
        let own = self.self_type.get_or_init(|| self.schema.cel_type(self.is_root));
        let old = if is_old_optional { Type::optional(own.clone()) } else { own.clone() };
        let environment = Environment::default().variable("self", own.clone()).variable("oldSelf", old);

        // Upstream counts a message once.
        let times = if is_rule { self.cardinality.of(self.schema) } else { 1.0 };

        Err(match environment.compile(expression, &[if is_rule { Type::Bool } else { Type::String }]) {
            Ok(program) => return Ok(program.estimate_steps(self.schema) * times),
            Err(CompileError::ResultType { .. }) if is_rule => "cel expression must evaluate to a bool".to_owned(),
            Err(CompileError::ResultType { .. }) => "messageExpression must evaluate to a string".to_owned(),
            Err(error) if is_rule => error.to_string(),
            Err(error) => format!("messageExpression {error}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn problems(rule: &str, schema: &Schema, is_root: bool, cardinality: Cardinality) -> Vec<String> {
        RuleChecker::new(schema, is_root, cardinality).check(rule, true, false).err().into_iter().collect()
    }

    #[test]
    fn fields_that_do_not_exist_are_found() {
        let schema = Schema::parse(&json!({"type": "object", "properties": {
            "a": {"type": "object", "properties": {"b": {"type": "string"}}},
            "list": {"type": "array", "items": {"type": "object", "properties": {"c": {"type": "integer"}}}},
            "map": {"type": "object", "additionalProperties": {"type": "string"}}}}));

        for good in [
            "self.a.b == 'x' && has(self.a.b)",
            "self.metadata.name == 'x'",
            "self.list.all(x, x.c > 0 && self.a.b == 'x')",
            "self.list[0].c == 1",
            "self.map.anything == 'x' && self.map.all(k, k.startsWith('a'))",
            "self.list.sortBy(x, x.c) == self.list && self.map.all(k, v, k != v)",
            "oldSelf.a.b == self.a.b",
            "type(self.a.b) == string && math.greatest(1, 2) == 2",
        ] {
            assert_eq!(problems(good, &schema, true, Cardinality::ONE), Vec::<String>::new(), "{good}");
        }

        for (bad, what) in [
            ("self.z == 1", "undefined field 'z'"),
            ("self.a.z == 1", "undefined field 'z'"),
            ("self.list.all(x, x.z > 0)", "undefined field 'z'"),
            ("self.list[0].z == 1", "undefined field 'z'"),
            ("self.a = 1", "Syntax error"),
            ("slef.a.b == 'x'", "undeclared reference to 'slef'"),
            ("self.a.b.shout()", "undeclared reference to 'shout'"),
            ("self.a.b > 1", "found no matching overload for '_>_' applied to '(string, int)'"),
            ("self.a.b", "cel expression must evaluate to a bool"),
        ] {
            let problems = problems(bad, &schema, true, Cardinality::ONE);
            assert!(problems.first().is_some_and(|problem| problem.contains(what)), "{bad}: {problems:?}");
        }
    }

    fn cost(rule: &str, schema: &serde_json::Value, cardinality: Cardinality) -> f64 {
        RuleChecker::new(&Schema::parse(schema), false, cardinality).check(rule, true, false).unwrap()
    }

    #[test]
    fn a_cost_follows_the_bounds_of_strings_and_lists() {
        let rule = "self.all(x, x.matches('^[a-z]+$'))";
        let bounded = json!({"type": "array", "maxItems": 32, "items": {"type": "string", "maxLength": 63}});
        assert_eq!(cost(rule, &bounded, Cardinality::ONE) as u64, 2 + 32 * (3 + 1 + 26 * 2));

        let unbounded = json!({"type": "array", "maxItems": 32, "items": {"type": "string"}});
        assert!(cost(rule, &unbounded, Cardinality::ONE) > 2e7);
    }

    #[test]
    fn rules_in_lists_count_for_every_item() {
        let number = json!({"type": "integer"});
        assert_eq!(cost("self > 1", &number, Cardinality::ONE.each(Some(10))) as u64, 20);
        assert_eq!(cost("self > 1", &number, Cardinality::ONE.each(None).each(Some(10))) as u64, 3 * 1024 * 1024);
    }
}
