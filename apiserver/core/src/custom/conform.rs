//! OpenAPI validation of a value, with kube-openapi's messages (`pkg/validation/validate`, `errors`) as
//! apiextensions-apiserver `pkg/apiserver/validation` turns them into field errors.

use std::cell::Cell;

use serde_json::{Number, Value};
use xebec_api::Release;
use xebec_api::field::{Error, Path};
use xebec_cel::formats;

use super::limits::{ERRORS_MAX, cost_exceeded, path_key};
use super::lists::OldItems;
use super::pruning::EXACT_MAX;
use super::schema::{Additional, Schema};
use crate::cel::{self, Budget};
use crate::limits::Extent;

/// Cost of visiting a value, or of looking one property or `enum` value up, in the budget's ticks.
const STEP_TICKS: usize = 5;
/// Cost of each byte of an error. More than that of a byte read, since errors are kept.
const ERROR_BYTE_TICKS: usize = 4;

/// The result of validating one value.
#[derive(Default)]
struct Report {
    errors: Vec<Error>,
    /// Values that passed. If all alternatives of a junction fail, the errors of the closest one are reported.
    passed: usize,
}

impl Report {
    fn absorb(&mut self, other: Self) {
        self.errors.extend(other.errors.into_iter().take(ERRORS_MAX.saturating_sub(self.errors.len())));
        self.passed += other.passed;
    }
}

/// Validates one value. Paths in messages are relative to that value; field paths begin with `prefix`.
struct Checker<'a> {
    release: Release,
    prefix: &'a str,
    budget: &'a Budget,
    /// Set when the budget is used up. Junctions discard errors, so this cannot be one.
    is_exhausted: Cell<bool>,
}

/// Checks a value at `prefix` (`""`: a whole object). Values unchanged from `old` are skipped (ratcheting, KEP-4008).
pub(crate) fn check(schema: &Schema, value: &Value, old: Option<&Value>, prefix: &str) -> Vec<Error> {
    check_in(Release::OLDEST, schema, value, old, prefix)
}

/// As [`check`], by the rules of a release.
pub(super) fn check_in(
    release: Release,
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    prefix: &str,
) -> Vec<Error> {
    check_within(release, schema, value, old, prefix, &Budget::default()).unwrap_or_else(|| {
        let path = if prefix.is_empty() { Path::root() } else { Path::new(prefix) };
        vec![cost_exceeded(&path, "validation against the schema")]
    })
}

/// As [`check_in`]; `None` if the budget does not last.
pub(super) fn check_within(
    release: Release,
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    prefix: &str,
    budget: &Budget,
) -> Option<Vec<Error>> {
    let checker = Checker { release, prefix, budget, is_exhausted: Cell::new(false) };
    let errors = checker.check(schema, value, old, "").errors;
    (!checker.is_exhausted.get()).then_some(errors)
}

/// The ticks for checking a value itself, without its children and its pattern.
fn cost(schema: &Schema, value: &Value) -> usize {
    let choices = schema.limits.values.len();
    let comparisons = if choices == 0 { 0 } else { choices * (STEP_TICKS + Extent::of(value).bytes / 16) };
    let reads = match value {
        Value::String(text) => text.len(),
        Value::Object(map) => (map.len() + schema.properties.len() + schema.limits.required.len()) * STEP_TICKS,
        _ => 0,
    };
    STEP_TICKS + comparisons + reads
}

/// As Go prints a float.
fn shown(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e21 { format!("{number:.0}") } else { number.to_string() }
}

fn child(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Upstream reads what does not fit into 64 signed bits as a float, and takes a float for an integer only where it is exact.
fn is_whole(number: &Number) -> bool {
    number.is_i64() || number.as_f64().is_some_and(|n| n.fract() == 0.0 && n.abs() < EXACT_MAX)
}

/// The JSON type of a value, as OpenAPI names it.
fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if !number.is_i64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Equality that ignores the notation of numbers.
fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a == b || a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

impl Checker<'_> {
    fn place(&self, path: &str) -> Path {
        match (self.prefix, path.trim_start_matches('.')) {
            ("", "") => Path::root(),
            ("", path) => Path::new(path),
            (prefix, "") => Path::new(prefix),
            (prefix, path) => Path::new(format!("{prefix}.{path}")),
        }
    }

    fn invalid(&self, path: &str, value: impl Into<Value>, what: &str) -> Error {
        Error::invalid(&self.place(path), value, format!("{path} in body should {what}"))
    }

    /// An error of `anyOf`, `oneOf`, `allOf` or `not`; upstream gives it no field path.
    fn junction(&self, message: String) -> Error {
        Error::invalid(&self.place(""), "", message)
    }

    fn check(&self, schema: &Schema, value: &Value, old: Option<&Value>, path: &str) -> Report {
        if old == Some(value) {
            return Report { errors: Vec::new(), passed: 1 };
        }
        if !self.afford(path.len() + cost(schema, value)) {
            return Report::default();
        }

        let report = self.check_node(schema, value, old, path);

        let bytes = |error: &Error| {
            let value_bytes = error.bad_value.as_ref().map_or(0, |value| Extent::of(value).bytes);
            error.field.as_str().len() + error.detail.len() + value_bytes
        };
        self.afford(report.errors.iter().map(bytes).sum::<usize>() * ERROR_BYTE_TICKS);
        report
    }

    /// Charges the budget; `false` once it is used up.
    fn afford(&self, ticks: usize) -> bool {
        self.is_exhausted.set(self.is_exhausted.get() || self.budget.charge(ticks).is_err());
        !self.is_exhausted.get()
    }

    fn check_node(&self, schema: &Schema, value: &Value, old: Option<&Value>, path: &str) -> Report {
        let mut report = Report::default();
        report.errors.extend(self.check_type(schema, value, path));
        if value.is_null() {
            report.errors.extend(self.check_values(schema, value, path));
            return report;
        }

        self.check_junctions(schema, value, path, &mut report);
        match value {
            Value::String(text) => report.errors.extend(self.check_string(schema, text, path)),
            Value::Number(number) => self.check_number(schema, number, path, &mut report.errors),
            Value::Array(items) => self.check_list(schema, items, old, path, &mut report),
            _ => {}
        }
        report.errors.extend(self.check_values(schema, value, path));
        if value.is_object() {
            self.check_object(schema, value, old, path, &mut report);
        }

        report.passed += usize::from(report.errors.is_empty());
        report
    }

    fn check_type(&self, schema: &Schema, value: &Value, path: &str) -> Option<Error> {
        let wanted = if schema.int_or_string { "integer,string" } else { schema.type_name.as_str() };
        let is = type_of(value);
        let fits = match value {
            _ if wanted.is_empty() => true,
            Value::Null => schema.nullable,
            Value::Number(number) => wanted == "number" || (wanted.starts_with("integer") && is_whole(number)),
            _ => wanted.split(',').any(|wanted| wanted == is),
        };
        let message = || format!("{path} in body must be of type {wanted}: {is:?}");
        (!fits).then(|| Error::type_invalid(&self.place(path), is, message()))
    }

    fn check_values(&self, schema: &Schema, value: &Value, path: &str) -> Option<Error> {
        let values = &schema.limits.values;
        if values.is_empty() || values.iter().any(|allowed| same(allowed, value)) {
            return None;
        }
        let shown = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let allowed: Vec<String> = values.iter().map(shown).collect();
        let allowed: Vec<&str> = allowed.iter().map(String::as_str).collect();
        Some(Error::not_supported(&self.place(path), value.clone(), &allowed))
    }

    fn check_string(&self, schema: &Schema, text: &str, path: &str) -> Vec<Error> {
        let limits = &schema.limits;
        let length = text.chars().count() as u64;
        let mut errors = Vec::new();

        // Of these three, only the first is reported.
        if let Some(max) = limits.length_max.filter(|max| length > *max || limits.is_length_max_negative) {
            errors.push(Error::too_long(&self.place(path), usize::try_from(max).unwrap_or(usize::MAX)));
        } else if let Some(min) = limits.length_min.filter(|min| length < *min) {
            errors.push(self.invalid(path, text, &format!("be at least {min} chars long")));
        } else if let Some(pattern) = &limits.pattern {
            match self.budget.pattern(pattern).and_then(|compiled| compiled.is_match(text, self.budget)) {
                Ok(true) => {}
                Ok(false) => errors.push(self.invalid(path, text, &format!("match '{pattern}'"))),
                Err(cel::Error::BudgetExhausted) => self.is_exhausted.set(true),
                Err(error) => errors.push(Error::forbidden(&self.place(path), format!("pattern not checked: {error}"))),
            }
        }

        let of_strings = matches!(schema.type_name.as_str(), "" | "string");
        if of_strings && !limits.format.is_empty() && !formats::holds(&limits.format, text) {
            let message = format!("{path} in body must be of type {}: {text:?}", limits.format);
            errors.push(Error::type_invalid(&self.place(path), text, message));
        }
        errors
    }

    fn check_number(&self, schema: &Schema, number: &Number, path: &str, errors: &mut Vec<Error>) {
        let limits = &schema.limits;
        let value = number.as_f64().unwrap_or(f64::NAN);
        // Bounds of an integer are integers, too.
        let bound = |bound: f64| if number.is_f64() { bound } else { bound.trunc() };

        errors.extend(self.check_range(schema, number, path));
        if let Some(factor) =
            limits.multiple_of.map(bound).filter(|factor| *factor > 0.0 && !is_multiple(number, *factor))
        {
            errors.push(self.invalid(path, number.clone(), &format!("be a multiple of {}", shown(factor))));
        }

        if let Some(max) = limits.maximum.map(bound) {
            if limits.exclusive_maximum && value >= max {
                errors.push(self.invalid(path, number.clone(), &format!("be less than {}", shown(max))));
            } else if value > max {
                errors.push(self.invalid(path, number.clone(), &format!("be less than or equal to {}", shown(max))));
            }
        }

        if let Some(min) = limits.minimum.map(bound) {
            if limits.exclusive_minimum && value <= min {
                errors.push(self.invalid(path, number.clone(), &format!("be greater than {}", shown(min))));
            } else if value < min {
                errors.push(self.invalid(path, number.clone(), &format!("be greater than or equal to {}", shown(min))));
            }
        }
    }

    /// Whether a number fits its type and format. Before 1.36 only `int32` has a range.
    fn check_range(&self, schema: &Schema, number: &Number, path: &str) -> Option<Error> {
        let value = number.as_f64().unwrap_or(f64::NAN);
        let is_later = self.release.is_at_least(36);
        let wanted = match (schema.type_name.as_str(), schema.limits.format.as_str()) {
            ("integer", "int32") if !(-2_147_483_648.0..2_147_483_648.0).contains(&value) => {
                "integer with format int32"
            }
            _ if !is_later => return None,
            ("integer", "int32") if !is_whole(number) => "integer with format int32",
            ("integer", "int64") if !is_whole(number) => "integer with format int64",
            ("integer", _) if !is_whole(number) => "integer (default format)",
            ("number", "float") if (value as f32).is_infinite() => "number with format float",
            _ => return None,
        };

        let place = if is_later { format!(" in {path}") } else { String::new() };
        Some(self.junction(format!("Checked value must be of type {wanted}{place}")))
    }

    fn check_list(&self, schema: &Schema, items: &[Value], old: Option<&Value>, path: &str, report: &mut Report) {
        let before = OldItems::new(schema, old);
        if let Some(below) = &schema.items {
            for (index, item) in items.iter().enumerate().take_while(|_| !self.is_exhausted.get()) {
                let was = before.correlate(item);
                report.absorb(self.check(below, item, was, &format!("{path}[{index}]")));
            }
        }

        let limits = &schema.limits;
        let count = items.len();
        if let Some(min) = limits.items_min.filter(|min| (count as u64) < *min) {
            report.errors.push(self.invalid(path, count, &format!("have at least {min} items")));
        }
        if let Some(max) = limits.items_max.filter(|max| count as u64 > *max) {
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            report.errors.push(Error::too_many(&self.place(path), count, max));
        }
    }

    fn check_object(&self, schema: &Schema, value: &Value, old: Option<&Value>, path: &str, report: &mut Report) {
        let Some(map) = value.as_object() else { return };
        let limits = &schema.limits;
        let count = map.len();
        if let Some(min) = limits.properties_min.filter(|min| (count as u64) < *min) {
            report.errors.push(self.invalid(path, count, &format!("have at least {min} properties")));
        }
        if let Some(max) = limits.properties_max.filter(|max| count as u64 > *max) {
            let max = usize::try_from(max).unwrap_or(usize::MAX);
            report.errors.push(Error::too_many(&self.place(path), count, max));
        }

        if let Additional::Schema(below) = &schema.additional {
            for (key, value) in map.iter().filter(|(key, _)| !schema.properties.contains_key(*key)) {
                report.absorb(self.check(below, value, old.and_then(|old| old.get(key)), &child(path, path_key(key))));
            }
        }
        for (name, property) in &schema.properties {
            if let Some(value) = map.get(name) {
                report.absorb(self.check(property, value, old.and_then(|old| old.get(name)), &child(path, name)));
            }
        }

        let missing = limits.required.iter().filter(|name| !map.contains_key(*name)).take(ERRORS_MAX);
        report.errors.extend(missing.map(|name| Error::required(&self.place(&format!("{path}.{name}")), "")));
    }

    /// `anyOf`, `oneOf`, `allOf`, `not`.
    fn check_junctions(&self, schema: &Schema, value: &Value, path: &str, report: &mut Report) {
        let each = |schemas: &[Schema]| -> Vec<Report> {
            schemas.iter().map(|schema| self.check(schema, value, None, path)).collect()
        };
        let nearest = |reports: Vec<Report>| reports.into_iter().reduce(|a, b| if b.passed > a.passed { b } else { a });
        let valid = |reports: &[Report]| reports.iter().filter(|report| report.errors.is_empty()).count();

        if !schema.any_of.is_empty() {
            let reports = each(&schema.any_of);
            if valid(&reports) == 0 {
                let message = format!("{path:?} must validate at least one schema (anyOf)");
                report.errors.push(self.junction(message));
                report.errors.extend(nearest(reports).into_iter().flat_map(|report| report.errors));
            }
        }

        if !schema.one_of.is_empty() {
            let reports = each(&schema.one_of);
            let found = match valid(&reports) {
                1 => None,
                0 => Some("Found none valid".to_owned()),
                count => Some(format!("Found {count} valid alternatives")),
            };
            if let Some(found) = found {
                let message = format!("{path:?} must validate one and only one schema (oneOf). {found}");
                report.errors.push(self.junction(message));
                if valid(&reports) == 0 {
                    report.errors.extend(nearest(reports).into_iter().flat_map(|report| report.errors));
                }
            }
        }

        if !schema.all_of.is_empty() {
            let reports = each(&schema.all_of);
            let count = valid(&reports);
            let all = count == reports.len();
            for one in reports {
                report.absorb(one);
            }
            if !all {
                let none = if count == 0 { ". None validated" } else { "" };
                report.errors.push(self.junction(format!("{path:?} must validate all the schemas (allOf){none}")));
            }
        }

        if schema.not.as_ref().is_some_and(|not| self.check(not, value, None, path).errors.is_empty()) {
            report.errors.push(self.junction(format!("{path:?} must not validate the schema (not)")));
        }
    }
}

/// Integers must divide exactly. Floats may be off by rounding: neither 0.3 nor 0.1 is exact in binary.
fn is_multiple(number: &Number, factor: f64) -> bool {
    let value = number.as_f64().unwrap_or(f64::NAN);
    if value % factor == 0.0 {
        return true;
    }

    let quotient = value / factor;
    number.is_f64() && (quotient - quotient.round()).abs() < 2.0 * f64::EPSILON * quotient.abs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors(schema: Value, value: Value) -> Vec<String> {
        check(&Schema::parse(&json!({"properties": {"a": schema}})), &json!({"a": value}), None, "")
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_float_has_a_range_from_1_36() {
        let schema = Schema::parse(&json!({"properties": {"a": {"type": "number", "format": "float"}}}));
        let details = |release, number: f64| -> Vec<String> {
            let errors = check_in(release, &schema, &json!({"a": number}), None, "");
            errors.into_iter().map(|error| error.detail).collect()
        };

        assert!(details(Release::OLDEST, 1e39).is_empty());
        assert!(details(Release::NEWEST, 1e38).is_empty());
        assert_eq!(details(Release::NEWEST, 1e39), ["Checked value must be of type number with format float in a"]);
    }

    #[test]
    fn errors_have_upstreams_messages() {
        for (schema, value, expected) in [
            (
                json!({"type": "integer"}),
                json!("x"),
                r#"a: Invalid value: "string": a in body must be of type integer: "string""#,
            ),
            (
                json!({"type": "string"}),
                Value::Null,
                r#"a: Invalid value: "null": a in body must be of type string: "null""#,
            ),
            (json!({"enum": ["x", "y"]}), json!("z"), r#"a: Unsupported value: "z": supported values: "x", "y""#),
            (json!({"maxLength": -1}), json!(""), "a: Too long: may not be more than 0 bytes"),
            (
                json!({"type": "integer"}),
                json!(1u64 << 63),
                r#"a: Invalid value: "number": a in body must be of type integer: "number""#,
            ),
            (json!({"maxLength": 2}), json!("abc"), "a: Too long: may not be more than 2 bytes"),
            (
                json!({"minLength": 2}),
                json!("a"),
                r#"a: Invalid value: "a": a in body should be at least 2 chars long"#,
            ),
            (json!({"pattern": "^b$"}), json!("a"), r#"a: Invalid value: "a": a in body should match '^b$'"#),
            (json!({"maximum": 3}), json!(4), "a: Invalid value: 4: a in body should be less than or equal to 3"),
            (
                json!({"minimum": 1.5}),
                json!(1.0),
                "a: Invalid value: 1.0: a in body should be greater than or equal to 1.5",
            ),
            (
                json!({"minimum": 1, "exclusiveMinimum": true}),
                json!(1),
                "a: Invalid value: 1: a in body should be greater than 1",
            ),
            (json!({"multipleOf": 2}), json!(3), "a: Invalid value: 3: a in body should be a multiple of 2"),
            (json!({"maxItems": 1}), json!([1, 2]), "a: Too many: 2: must have at most 1 item"),
            (json!({"minItems": 1}), json!([]), "a: Invalid value: 0: a in body should have at least 1 items"),
            (
                json!({"minProperties": 1}),
                json!({}),
                "a: Invalid value: 0: a in body should have at least 1 properties",
            ),
            (json!({"required": ["b"]}), json!({}), "a.b: Required value"),
            (json!({"format": "ipv4"}), json!("x"), r#"a: Invalid value: "x": a in body must be of type ipv4: "x""#),
            (
                json!({"not": {"type": "string"}}),
                json!("x"),
                r#"<nil>: Invalid value: "": "a" must not validate the schema (not)"#,
            ),
            (
                json!({"items": {"type": "object", "properties": {"b": {"type": "boolean"}}}}),
                json!([{}, {"b": 1}]),
                r#"a[1].b: Invalid value: "integer": a[1].b in body must be of type boolean: "integer""#,
            ),
        ] {
            assert_eq!(errors(schema.clone(), value), [expected], "{schema}");
        }
    }

    #[test]
    fn values_that_fit_pass() {
        for (schema, value) in [
            (json!({"type": "integer"}), json!(1.0)),
            (json!({"type": "number"}), json!(1)),
            (json!({"type": "string", "nullable": true}), Value::Null),
            (json!({"x-kubernetes-int-or-string": true}), json!("10%")),
            (json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]}), json!(5)),
            (json!({"type": "object", "additionalProperties": {"type": "string"}}), json!({"x": "y"})),
            (json!({"oneOf": [{"required": ["b"]}, {"required": ["c"]}]}), json!({"b": 1})),
        ] {
            assert_eq!(errors(schema.clone(), value), Vec::<String>::new(), "{schema}");
        }
        assert_eq!(errors(json!({"x-kubernetes-int-or-string": true}), json!(true)).len(), 1);
        assert_eq!(
            errors(json!({"oneOf": [{"required": ["b"]}, {"required": ["c"]}]}), json!({"b": 1, "c": 1})).len(),
            1
        );
        assert_eq!(errors(json!({"anyOf": [{"required": ["b"]}, {"required": ["c"]}]}), json!({})).len(), 2);
    }

    #[test]
    fn unchanged_invalid_values_are_ratcheted() {
        let schema = Schema::parse(&json!({"properties": {"a": {"type": "integer"}, "b": {"type": "integer"}}}));
        let old = json!({"a": "x", "b": 1});
        assert!(check(&schema, &json!({"a": "x", "b": 2}), Some(&old), "").is_empty());
        let errors = check(&schema, &json!({"a": "y", "b": 2}), Some(&old), "status");
        assert_eq!(errors[0].field.as_str(), "status.a");
    }

    #[test]
    fn a_decimal_multiple_is_accepted_despite_rounding() {
        for (value, factor, is_valid) in [(0.3, 0.1, true), (-0.5, 0.1, true), (19.99, 0.01, true), (0.35, 0.1, false)]
        {
            let found = errors(json!({"multipleOf": factor}), json!(value));
            assert_eq!(found.is_empty(), is_valid, "{value}: {found:?}");
        }
    }
}
