//! A structural schema: the OpenAPI v3 schema of a CRD, parsed once (apiextensions-apiserver `pkg/apiserver/schema`).

use std::collections::BTreeMap;

use serde_json::Value;
use xebec_api::{field::Path, meta};

use super::limits::path_key;
use super::rules::Rule;

/// `additionalProperties`.
#[derive(Debug, Default)]
pub enum Additional {
    /// Not set: unknown fields are pruned.
    #[default]
    None,
    /// Anything (`additionalProperties: true`).
    Anything,
    /// Values of one schema, under any key.
    Schema(Box<Schema>),
}

/// `x-kubernetes-list-type`.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ListType {
    /// Replaced as a whole.
    #[default]
    Atomic,
    /// Distinct items.
    Set,
    /// Objects identified by these key fields.
    Map(Vec<String>),
}

/// The schema of a value.
#[derive(Debug, Default)]
pub struct Schema {
    /// `object`, `string` and so on; `""`: any.
    pub type_name: String,
    /// Whether null is allowed.
    pub nullable: bool,
    /// The default for an absent value.
    pub default: Option<Value>,
    /// Known fields.
    pub properties: BTreeMap<String, Schema>,
    /// Other fields.
    pub additional: Additional,
    /// Items of a list.
    pub items: Option<Box<Schema>>,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub preserves_unknown: bool,
    /// `x-kubernetes-embedded-resource`: an object with its own `apiVersion`, `kind` and `metadata`.
    pub embedded: bool,
    /// `x-kubernetes-int-or-string`.
    pub int_or_string: bool,
    /// The list type, if it is a list.
    pub list_type: ListType,
    /// Whether apply replaces it as a whole.
    pub atomic: bool,
    /// OpenAPI's value validations.
    pub(super) limits: Limits,
    /// `x-kubernetes-validations`.
    pub(super) rules: Vec<Rule>,
    /// Whether there are rules here or below.
    pub(super) has_rules: bool,
    /// Whether there is an embedded resource here or below.
    pub(super) has_embedded: bool,
    /// The names of the properties that have a default.
    pub(super) defaulted: Vec<String>,
    pub(super) all_of: Vec<Schema>,
    pub(super) any_of: Vec<Schema>,
    pub(super) one_of: Vec<Schema>,
    pub(super) not: Option<Box<Schema>>,
}

/// Value validations.
#[derive(Debug, Default)]
pub(super) struct Limits {
    pub(super) format: String,
    pub(super) minimum: Option<f64>,
    pub(super) exclusive_minimum: bool,
    pub(super) maximum: Option<f64>,
    pub(super) exclusive_maximum: bool,
    pub(super) multiple_of: Option<f64>,
    pub(super) length_min: Option<u64>,
    pub(super) length_max: Option<u64>,
    /// Then no string is valid; a negative maximum otherwise counts as 0.
    pub(super) is_length_max_negative: bool,
    pub(super) pattern: Option<String>,
    pub(super) items_min: Option<u64>,
    pub(super) items_max: Option<u64>,
    pub(super) properties_min: Option<u64>,
    pub(super) properties_max: Option<u64>,
    pub(super) required: Vec<String>,
    /// `enum`.
    pub(super) values: Vec<Value>,
}

impl Limits {
    fn parse(schema: &Value) -> Self {
        let number = |key: &str| schema.get(key).and_then(Value::as_f64);
        let count = |key: &str| schema.get(key).and_then(Value::as_i64).map(|count| count.max(0).unsigned_abs());
        let pattern = meta::str_at(schema, &["pattern"]);
        let texts = |key: &str| meta::list_at(schema, &[key]).iter().filter_map(Value::as_str).map(str::to_owned);

        Self {
            format: meta::str_at(schema, &["format"]).to_owned(),
            minimum: number("minimum"),
            exclusive_minimum: meta::bool_at(schema, &["exclusiveMinimum"]),
            maximum: number("maximum"),
            exclusive_maximum: meta::bool_at(schema, &["exclusiveMaximum"]),
            multiple_of: number("multipleOf"),
            length_min: count("minLength"),
            length_max: count("maxLength"),
            is_length_max_negative: schema["maxLength"].as_i64().is_some_and(i64::is_negative),
            pattern: (!pattern.is_empty()).then(|| pattern.to_owned()),
            items_min: count("minItems"),
            items_max: count("maxItems"),
            properties_min: count("minProperties"),
            properties_max: count("maxProperties"),
            required: texts("required").collect(),
            values: meta::list_at(schema, &["enum"]).to_vec(),
        }
    }
}

impl Schema {
    /// Parses a JSONSchemaProps. Parts that are not structural are left out; CRD validation rejects them.
    pub fn parse(schema: &Value) -> Self {
        let flag = |key: &str| meta::bool_at(schema, &[key]);
        let list = |key: &str| meta::list_at(schema, &[key]).iter().map(Self::parse).collect::<Vec<_>>();
        let boxed = |key: &str| schema.get(key).filter(|inner| inner.is_object()).map(|s| Box::new(Self::parse(s)));

        let properties: BTreeMap<String, Self> = schema
            .get("properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .map(|(name, property)| (name.clone(), Self::parse(property)))
            .collect();
        let additional = match schema.get("additionalProperties") {
            Some(Value::Bool(true)) => Additional::Anything,
            Some(inner @ Value::Object(_)) => Additional::Schema(Box::new(Self::parse(inner))),
            _ => Additional::None,
        };

        let keys = meta::list_at(schema, &["x-kubernetes-list-map-keys"]);
        let list_type = match meta::str_at(schema, &["x-kubernetes-list-type"]) {
            "set" => ListType::Set,
            "map" => ListType::Map(keys.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
            _ => ListType::Atomic,
        };

        let rules: Vec<Rule> = meta::list_at(schema, &["x-kubernetes-validations"]).iter().map(Rule::parse).collect();
        let items = boxed("items");
        let any_child = |test: fn(&Self) -> bool| {
            matches!(&additional, Additional::Schema(inner) if test(inner))
                || items.as_deref().is_some_and(test)
                || properties.values().any(test)
        };

        Self {
            type_name: meta::str_at(schema, &["type"]).to_owned(),
            nullable: flag("nullable"),
            default: schema.get("default").filter(|default| !default.is_null()).cloned(),
            has_rules: any_child(|child| child.has_rules) || !rules.is_empty(),
            has_embedded: any_child(|child| child.has_embedded) || flag("x-kubernetes-embedded-resource"),
            defaulted: properties
                .iter()
                .filter(|(_, one)| one.default.is_some())
                .map(|(name, _)| name.clone())
                .collect(),
            properties,
            additional,
            items,
            preserves_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            list_type,
            atomic: meta::str_at(schema, &["x-kubernetes-map-type"]) == "atomic",
            limits: Limits::parse(schema),
            rules,
            all_of: list("allOf"),
            any_of: list("anyOf"),
            one_of: list("oneOf"),
            not: boxed("not"),
        }
    }

    /// The value's `format`; empty if it has none.
    pub(crate) fn format(&self) -> &str {
        &self.limits.format
    }

    /// The schema of a property, or of `additionalProperties`.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.properties.get(name).or(match &self.additional {
            Additional::Schema(schema) => Some(schema),
            _ => None,
        })
    }

    /// The schema of a field, and its path in an object at `path`.
    pub(super) fn field_at(&self, name: &str, path: &Path) -> Option<(&Self, Path)> {
        let place = || if self.properties.contains_key(name) { path.child(name) } else { path.key(path_key(name)) };
        self.field(name).map(|schema| (schema, place()))
    }
}

impl xebec_cel::Schema for Schema {
    fn type_name(&self) -> &str {
        &self.type_name
    }

    fn format(&self) -> &str {
        Self::format(self)
    }

    fn items(&self) -> Option<&dyn xebec_cel::Schema> {
        Some(self.items.as_deref()?)
    }

    fn is_unordered(&self) -> bool {
        self.list_type != ListType::Atomic
    }

    fn list_map_keys(&self) -> &[String] {
        match &self.list_type {
            ListType::Map(keys) => keys.as_slice(),
            ListType::Atomic | ListType::Set => &[],
        }
    }

    fn field(&self, name: &str) -> Option<&dyn xebec_cel::Schema> {
        Some(Self::field(self, name)?)
    }

    fn values(&self) -> Option<&dyn xebec_cel::Schema> {
        match &self.additional {
            Additional::Schema(values) => Some(&**values),
            Additional::None | Additional::Anything => None,
        }
    }

    fn is_object(&self) -> bool {
        matches!(self.additional, Additional::None)
    }

    fn length_max(&self) -> Option<u64> {
        self.size_max()
    }
}

/// The schema at a path of fields (`.spec.color`), for selectable fields (upstream's `cel.ValidFieldPath`).
///
/// # Errors
/// Returns upstream's message if the path names no field.
pub(crate) fn resolve<'s>(path: &str, schema: &'s Schema) -> Result<&'s Schema, &'static str> {
    let steps = path.strip_prefix('.').ok_or("expected [ or . but got something else")?;
    steps.split('.').try_fold(schema, |schema, step| match step {
        "" => Err("unexpected end of JSON path"),
        step if step.contains(['[', ']']) => Err("array notation is not allowed"),
        step => schema.field(step).ok_or("does not refer to a valid field"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_lead_to_fields() {
        let schema = Schema::parse(&json!({"properties": {"spec": {"properties": {"color": {"type": "string"}}}}}));
        assert_eq!(resolve(".spec.color", &schema).map(|found| found.type_name.as_str()), Ok("string"));
        assert!(resolve(".spec.size", &schema).is_err() && resolve("spec", &schema).is_err());
    }
}
