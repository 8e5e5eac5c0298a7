//! The schema of a defined version (apiextensions-apiserver `pkg/apis/apiextensions/validation/validation.go`, from
//! `validateCustomResourceDefinitionValidation` on).

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use super::structural;
use crate::custom::{self, Cardinality, Costs, RuleChecker, Schema, Unknown};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// What OpenAPI has and CRDs may not use.
const UNSUPPORTED: [&str; 6] = ["$ref", "additionalItems", "definitions", "dependencies", "id", "patternProperties"];
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
/// What the root of a schema may not say beside `status`, which is validated by itself.
const NOT_WITH_STATUS: [&str; 10] = [
    "additionalProperties",
    "allOf",
    "anyOf",
    "default",
    "enum",
    "maxProperties",
    "minProperties",
    "not",
    "oneOf",
    "x-kubernetes-map-type",
];

/// What is wrong with the schema of whole objects.
pub(super) fn root(schema: &Value, has_status: bool, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    if has_status && let Some(key) = NOT_WITH_STATUS.iter().find(|key| schema.get(**key).is_some()) {
        let why = format!("{key} is not allowed at the root of the schema if the status subresource is enabled");
        errors.push(Error::invalid(path, "", why));
    }
    if meta::bool_at(schema, &["nullable"]) {
        errors.push(Error::forbidden(&path.child("nullable"), "nullable cannot be true at the root"));
    }
    let kind = meta::str_at(schema, &["type"]);
    if has_status && !matches!(kind, "" | "object") {
        let why =
            "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        errors.push(Error::invalid(&path.child("type"), kind, why));
    }

    let mut found = Found::default();
    node(schema, Place { is_root: true, in_meta: false }, path, &mut found);
    errors.append(&mut found.errors);

    // A schema with an unsupported keyword has no structure to check.
    if let Some(keyword) = found.unsupported {
        let why = format!("OpenAPIV3Schema '{}' is not supported", keyword.trim_start_matches('$'));
        return if errors.is_empty() { vec![Error::invalid(path, "", why)] } else { errors };
    }

    errors.extend(structural::errors(schema, path));
    // Rules and defaults of a schema that makes no sense would be complained of in ways that do not help.
    if errors.is_empty() {
        let around = Around { is_root: true, times: Cardinality::ONE, uncorrelated: None };
        let mut costs = Costs::default();
        semantics(schema, &around, path, &mut costs, &mut errors);
        errors.extend(costs.into_errors(path));
    }
    errors
}

/// What the nodes of a schema have shown.
#[derive(Default)]
struct Found {
    errors: Vec<Error>,
    unsupported: Option<&'static str>,
}

#[derive(Clone, Copy)]
struct Place {
    is_root: bool,
    /// Within `metadata`, `apiVersion` or `kind`.
    in_meta: bool,
}

fn node(schema: &Value, place: Place, path: &Path, found: &mut Found) {
    let unsupported = UNSUPPORTED.into_iter().chain(["$schema"]).find(|key| !schema[key].is_null());
    found.unsupported = found.unsupported.or(unsupported);

    let errors = &mut found.errors;
    let text = |key: &str| meta::str_at(schema, &[key]);
    let kind = text("type");
    if !kind.is_empty() && !TYPES.contains(&kind) {
        errors.push(Error::not_supported(&path.child("type"), kind, &TYPES));
    }
    for key in UNSUPPORTED.iter().filter(|key| schema.get(**key).is_some_and(|value| !value.is_null())) {
        errors.push(Error::forbidden(&path.child(key), format!("{key} is not supported")));
    }

    if place.in_meta && schema.get("default").is_some() {
        errors.push(Error::forbidden(&path.child("default"), "must not be set in top-level metadata"));
    }
    if meta::bool_at(schema, &["uniqueItems"]) {
        let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.push(Error::forbidden(&path.child("uniqueItems"), why));
    }
    if schema.get("items").is_some_and(Value::is_array) {
        errors.push(Error::forbidden(&path.child("items"), "items must be a schema object and not an array"));
    }

    let has_properties = schema.get("properties").and_then(Value::as_object).is_some_and(|map| !map.is_empty());
    if has_properties && schema.get("additionalProperties").is_some_and(|additional| *additional != Value::Bool(true)) {
        let why = "additionalProperties and properties are mutual exclusive";
        errors.push(Error::forbidden(&path.child("additionalProperties"), why));
    }
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
        let at = path.child("x-kubernetes-preserve-unknown-fields");
        errors.push(Error::invalid(&at, false, "must be true or undefined"));
    }

    list_and_map_types(schema, kind, path, errors);
    below(schema, place, path, found);
}

fn below(schema: &Value, place: Place, path: &Path, found: &mut Found) {
    let inner = Place { is_root: false, ..place };
    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let in_meta = place.in_meta || place.is_root && matches!(name.as_str(), "metadata" | "apiVersion" | "kind");
        node(property, Place { in_meta, ..inner }, &path.child("properties").key(name), found);
    }

    for key in ["items", "additionalProperties"] {
        if let Some(value) = schema.get(key).filter(|value| value.is_object()) {
            node(value, inner, &path.child(key), found);
        }
    }

    for key in ["allOf", "anyOf", "oneOf"] {
        for (index, value) in meta::list_at(schema, &[key]).iter().enumerate() {
            node(value, inner, &path.child(key).index(index), found);
        }
    }
    if let Some(value) = schema.get("not").filter(|value| value.is_object()) {
        node(value, inner, &path.child("not"), found);
    }
}

fn list_and_map_types(schema: &Value, kind: &str, path: &Path, errors: &mut Vec<Error>) {
    for (key, wanted, supported) in [
        ("x-kubernetes-map-type", "object", &["atomic", "granular"][..]),
        ("x-kubernetes-list-type", "array", &["atomic", "set", "map"]),
    ] {
        let Some(given) = schema.get(key).and_then(Value::as_str) else { continue };
        let why = format!("must be {wanted} if {key} is specified");
        match kind {
            "" => errors.push(Error::required(&path.child("type"), why)),
            kind if kind != wanted => errors.push(Error::invalid(&path.child("type"), kind, why)),
            _ => {}
        }
        if !supported.contains(&given) {
            errors.push(Error::not_supported(&path.child(key), given, supported));
        }
    }

    let list_type = meta::str_at(schema, &["x-kubernetes-list-type"]);
    let keys = meta::list_at(schema, &["x-kubernetes-list-map-keys"]);
    let at = path.child("x-kubernetes-list-map-keys");
    if !keys.is_empty() && list_type != "map" {
        let why = "must be map if x-kubernetes-list-map-keys is non-empty";
        let at = path.child("x-kubernetes-list-type");
        let is_absent = schema["x-kubernetes-list-type"].is_null();
        errors.push(if is_absent { Error::required(&at, why) } else { Error::invalid(&at, list_type, why) });
    }

    let items = &schema["items"];
    let is = |key: &str| meta::str_at(items, &[key]);
    for (of, key) in [("object", "x-kubernetes-map-type"), ("array", "x-kubernetes-list-type")] {
        // Lists are atomic unless they say otherwise, maps are not.
        let is_atomic = is(key) == "atomic" || (of == "array" && is(key).is_empty());
        if list_type == "set" && is("type") == of && !is_atomic {
            let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
            errors.push(Error::invalid(&path.child("items").child(key), is(key), why));
        }
    }
    if matches!(list_type, "set" | "map") && meta::bool_at(items, &["nullable"]) {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(Error::forbidden(&path.child("items").child("nullable"), why));
    }

    if list_type != "map" {
        return;
    }
    if keys.is_empty() {
        errors.push(Error::required(&at, "must not be empty if x-kubernetes-list-type is map"));
    }
    if is("type") != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(Error::invalid(&path.child("items").child("type"), is("type"), why));
        return;
    }

    list_map_keys(keys, items, path, errors);
}

/// Errors that quote all `keys` are reported once: one for each key would take quadratic memory.
fn list_map_keys(keys: &[Value], items: &Value, path: &Path, errors: &mut Vec<Error>) {
    let invalid = |why: &str| Error::invalid(&path.child("x-kubernetes-list-map-keys"), keys.to_vec(), why);
    let required: HashSet<&Value> = meta::list_at(items, &["required"]).iter().collect();
    let mut seen = HashSet::new();
    let mut has_unknown = false;

    for key in keys {
        if !seen.insert(key) {
            continue;
        }
        let name = key.as_str().unwrap_or_default();
        let Some(property) = meta::get(items, &["properties", name]) else {
            has_unknown = true;
            continue;
        };

        let place = path.child("items").child("properties").key(name);
        let kind = meta::str_at(property, &["type"]);
        if matches!(kind, "array" | "object") {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errors.push(Error::invalid(&place.child("type"), kind, why));
        }
        if !required.contains(key) && property.get("default").is_none() {
            let why =
                "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(Error::required(&place.child("default"), why));
        }
        if meta::bool_at(property, &["nullable"]) {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(Error::forbidden(&place.child("nullable"), why));
        }
    }

    if has_unknown {
        errors.push(invalid("entries must all be names of item properties"));
    }
    if seen.len() < keys.len() {
        errors.push(invalid("must not contain duplicate entries"));
    }
}

/// Where the values of a schema are.
struct Around {
    is_root: bool,
    /// How many there may be in one object.
    times: Cardinality,
    /// The list whose items have no counterpart in the former object.
    uncorrelated: Option<Path>,
}

/// Defaults are valid themselves, and rules can be read.
fn semantics(schema: &Value, around: &Around, path: &Path, costs: &mut Costs, errors: &mut Vec<Error>) {
    let rules = meta::list_at(schema, &["x-kubernetes-validations"]);
    let default = schema.get("default").filter(|default| !default.is_null());
    if !rules.is_empty() || default.is_some() {
        let parsed = Schema::parse(schema);
        if let Some(default) = default {
            errors.extend(default_errors(default, &parsed, &path.child("default")));
        }
        let checker = RuleChecker::new(&parsed, around.is_root, around.times);
        for (index, rule) in rules.iter().enumerate() {
            let at = path.child("x-kubernetes-validations").index(index);
            errors.extend(rule_errors(rule, &parsed, &checker, around, &at, costs));
        }
    }

    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let around = Around { is_root: false, uncorrelated: around.uncorrelated.clone(), ..*around };
        semantics(property, &around, &path.child("properties").key(name), costs, errors);
    }

    for (key, most) in [("items", "maxItems"), ("additionalProperties", "maxProperties")] {
        if let Some(value) = schema.get(key).filter(|value| value.is_object()) {
            let times = around.times.each(schema.get(most).and_then(Value::as_u64));
            let has_keys = key != "items" || meta::str_at(schema, &["x-kubernetes-list-type"]) == "map";
            let uncorrelated = around.uncorrelated.clone().or_else(|| (!has_keys).then(|| path.clone()));
            semantics(value, &Around { is_root: false, times, uncorrelated }, &path.child(key), costs, errors);
        }
    }
}

fn default_errors(default: &Value, schema: &Schema, path: &Path) -> Vec<Error> {
    let mut pruned = default.clone();
    custom::prune(&mut pruned, Some(schema), schema.embedded, &mut Unknown::default());
    if pruned != *default {
        return vec![Error::invalid(path, default.clone(), "must not have unknown fields")];
    }
    custom::check(schema, default, None, path.as_str())
}

fn rule_errors(
    rule: &Value,
    schema: &Schema,
    checker: &RuleChecker<'_>,
    around: &Around,
    path: &Path,
    costs: &mut Costs,
) -> Vec<Error> {
    let text = |key: &str| meta::str_at(rule, &[key]);
    let expression = text("rule").trim();
    let message = text("message");
    let mut errors = Vec::new();
    let lines = |text: &str| text.contains(['\n', '\r']);

    if expression.is_empty() {
        errors.push(Error::required(&path.child("rule"), "rule is not specified"));
    } else if !message.is_empty() && message.trim().is_empty() {
        errors.push(Error::invalid(&path.child("message"), message, "must be non-empty if specified"));
    } else if lines(message.trim()) {
        errors.push(Error::invalid(&path.child("message"), message, "must not contain line breaks"));
    } else if lines(expression) && message.trim().is_empty() {
        let why = "message must be specified if rule contains line breaks";
        errors.push(Error::required(&path.child("message"), why));
    }

    let message = text("messageExpression");
    if !message.is_empty() && message.trim().is_empty() {
        errors.push(Error::required(
            &path.child("messageExpression"),
            "messageExpression must be non-empty if specified",
        ));
    }

    let reason = text("reason");
    if !reason.is_empty() && !REASONS.contains(&reason) {
        errors.push(Error::not_supported(&path.child("reason"), reason, &REASONS));
    }
    let field = text("fieldPath");
    if !field.is_empty() && !field.contains('[') && custom::resolve(field, schema).is_err() {
        errors.push(Error::invalid(&path.child("fieldPath"), field, "must be a valid path"));
    }
    if !errors.is_empty() {
        return errors;
    }

    for (key, expression) in [("rule", expression), ("messageExpression", message)] {
        if !expression.is_empty() {
            match checker.check(expression, key == "rule", meta::bool_at(rule, &["optionalOldSelf"])) {
                Ok(cost) => costs.record(path, key, cost),
                Err(problem) => errors.push(Error::invalid(&path.child(key), rule.clone(), problem)),
            }
        }
    }

    let optional = rule.get("optionalOldSelf").filter(|optional| !optional.is_null());
    match (custom::is_transition_rule(expression), &around.uncorrelated, optional) {
        (true, Some(list), _) => {
            let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            errors.push(Error::invalid(&path.child("rule"), expression, why));
        }
        (false, _, Some(optional)) => {
            let why = "may not be set if oldSelf is not used in rule";
            errors.push(Error::invalid(&path.child("optionalOldSelf"), optional.clone(), why));
        }
        _ => {}
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(property: Value, expected: &[&str]) {
        let schema = json!({"type": "object", "properties": {"a": property}});
        let errors = root(&schema, false, &Path::new("s"));
        let shown: Vec<String> =
            errors.iter().map(|error| error.field.as_str().trim_start_matches("s.properties[a].").to_owned()).collect();
        assert_eq!(shown, expected, "{schema}: {errors:?}");
    }

    #[test]
    fn schemas_say_only_what_can_be_kept() {
        let item = json!({"type": "object", "required": ["n"], "properties": {"n": {"type": "string"}, "m": {"type": "string"}}});
        let list = |keys: Value| json!({"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys});
        check(list(json!(["n"])), &[]);
        check(list(json!(["m"])), &["items.properties[m].default"]);
        check(list(json!(["x"])), &["x-kubernetes-list-map-keys"]);
        check(list(json!(["x", "y", "x", "y"])), &["x-kubernetes-list-map-keys"; 2]);
        check(json!({"type": "null"}), &["type"]);
        check(json!({"type": "array", "items": {"type": "string"}, "uniqueItems": true}), &["uniqueItems"]);
        check(json!({"type": "string", "x-kubernetes-list-type": "set"}), &["type"]);
        check(
            json!({"type": "array", "items": item, "x-kubernetes-list-type": "set"}),
            &["items.x-kubernetes-map-type"],
        );
        check(
            json!({"type": "object", "properties": {"b": {"type": "string"}}, "additionalProperties": false}),
            &["additionalProperties"],
        );
    }

    #[test]
    fn defaults_are_valid_and_rules_can_be_read() {
        check(json!({"type": "integer", "default": 1}), &[]);
        check(json!({"type": "integer", "default": "x"}), &["default"]);
        check(json!({"type": "object", "default": {"b": 1}}), &["default"]);
        let rule = |rule: &str| json!({"type": "object", "properties": {"b": {"type": "integer"}}, "x-kubernetes-validations": [{"rule": rule}]});
        check(rule("self.b > 0"), &[]);
        check(rule("self.c > 0"), &["x-kubernetes-validations[0].rule"]);
        check(rule("self.b >"), &["x-kubernetes-validations[0].rule"]);
        check(rule(""), &["x-kubernetes-validations[0].rule"]);
        check(rule("self.b > oldSelf.b"), &[]);
        check(
            json!({"type": "array", "maxItems": 9, "items": rule("self.b > oldSelf.b")}),
            &["items.x-kubernetes-validations[0].rule"],
        );
        let mut optional = rule("self.b > 0");
        optional["x-kubernetes-validations"][0]["optionalOldSelf"] = json!(true);
        check(optional, &["x-kubernetes-validations[0].optionalOldSelf"]);
    }

    #[test]
    fn a_status_of_its_own_forbids_junctions_at_the_root() {
        let schema = json!({"type": "object", "properties": {"a": {"type": "string"}}, "oneOf": [{"required": ["a"]}]});
        assert!(root(&schema, false, &Path::new("s")).is_empty());
        assert_eq!(root(&schema, true, &Path::new("s")).len(), 1);
    }
}
