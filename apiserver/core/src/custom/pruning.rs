//! Pruning of unknown fields, and defaulting (apiextensions-apiserver `pkg/apiserver/schema/pruning` and
//! `defaulting`).

use serde_json::Value;

use super::limits::{ERRORS_MAX, path_key};
use super::schema::{Additional, Schema};
use crate::limits::{BODY_BYTES_MAX, BODY_MAPS_MAX, BODY_VALUES_MAX, Extent};

/// Fields that every object has, whatever its schema says.
pub(super) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Below this, a float holds every integer exactly.
pub(super) const EXACT_MAX: f64 = (1u64 << 53) as f64;

/// The paths of pruned fields.
#[derive(Debug, Default)]
pub(crate) struct Unknown {
    at: String,
    /// `spec.foo`, `spec.list[0].bar`.
    pub(crate) paths: Vec<String>,
}

impl Unknown {
    fn within(&mut self, step: &str, inner: impl FnOnce(&mut Self)) {
        let length = self.at.len();
        if length > 0 && !step.starts_with('[') {
            self.at.push('.');
        }
        self.at.push_str(path_key(step));
        inner(self);
        self.at.truncate(length);
    }

    fn record(&mut self, field: &str) {
        if self.paths.len() < ERRORS_MAX {
            let field = path_key(field);
            self.paths.push(if self.at.is_empty() { field.to_owned() } else { format!("{}.{field}", self.at) });
        }
    }
}

/// Prunes the fields that the schema does not declare. `root`: the value is a whole resource.
pub(crate) fn prune(value: &mut Value, schema: Option<&Schema>, root: bool, unknown: &mut Unknown) {
    let preserves = schema.is_some_and(|schema| schema.preserves_unknown);
    let is_object = root || schema.is_some_and(|schema| schema.embedded);

    match value {
        Value::Object(map) => map.retain(|key, value| {
            if is_object && META_FIELDS.contains(&key.as_str()) {
                return true;
            }

            let known = schema.and_then(|schema| schema.properties.get(key));
            match (known, schema.map(|schema| &schema.additional)) {
                (Some(property), _) => unknown.within(key, |at| prune(value, Some(property), false, at)),
                (None, Some(Additional::Schema(inner))) => {
                    unknown.within(key, |at| prune(value, Some(inner), false, at));
                }
                // Without a schema, everything below is unknown.
                (None, Some(Additional::Anything)) if !preserves => {
                    unknown.within(key, |at| prune(value, None, false, at));
                }
                _ if preserves => {}
                _ => {
                    unknown.record(key);
                    return false;
                }
            }
            true
        }),
        Value::Array(items) => {
            let below = schema.and_then(|schema| schema.items.as_deref());
            if preserves && below.is_none() {
                return;
            }
            for (index, item) in items.iter_mut().enumerate() {
                unknown.within(&format!("[{index}]"), |at| prune(item, below, false, at));
            }
        }
        _ => {}
    }
}

/// Whether a value is null although its schema is not nullable.
fn is_disallowed_null(value: &Value, schema: Option<&Schema>) -> bool {
    value.is_null() && schema.is_some_and(|schema| !schema.nullable)
}

/// Drops nulls from objects where they are neither allowed nor about to be replaced by a default.
pub(super) fn drop_nulls(value: &mut Value, schema: Option<&Schema>) {
    match value {
        Value::Object(map) => map.retain(|key, value| {
            let below = schema.and_then(|schema| schema.field(key));
            if is_disallowed_null(value, below) && below.is_none_or(|schema| schema.default.is_none()) {
                return false;
            }
            drop_nulls(value, below);
            true
        }),
        Value::Array(items) => {
            let below = schema.and_then(|schema| schema.items.as_deref());
            for item in items {
                drop_nulls(item, below);
            }
        }
        _ => {}
    }
}

/// Writes whole numbers without a fraction, as Go does. A Go client cannot decode `80.0` into an integer, and fails its whole list.
pub fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Object(map) => map.values_mut().for_each(normalize_numbers),
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT_MAX) {
                *value = Value::from(whole as i64);
            }
        }
        _ => {}
    }
}

/// Applies defaults, also within the defaults themselves. Nested defaults multiply, so this stops once they alone
/// make the object larger than [`crate::limits::check_object`] admits.
pub(super) fn default(value: &mut Value, schema: &Schema) {
    Defaulter::default().apply(value, schema);
}

/// The size of the defaults that were applied to one object.
#[derive(Default)]
struct Defaulter {
    bytes: usize,
    maps: usize,
    values: usize,
}

impl Defaulter {
    fn is_full(&self) -> bool {
        self.bytes > BODY_BYTES_MAX || self.maps > 2 * BODY_MAPS_MAX || self.values > 2 * BODY_VALUES_MAX
    }

    fn copy(&mut self, default: &Value) -> Value {
        let extent = Extent::of(default);
        self.bytes += extent.bytes;
        self.maps += extent.census.maps;
        self.values += extent.census.values;
        default.clone()
    }

    fn apply(&mut self, value: &mut Value, schema: &Schema) {
        if self.is_full() {
            return;
        }

        match value {
            Value::Object(map) => {
                for name in &schema.defaulted {
                    if !map.contains_key(name)
                        && let Some(default) = &schema.properties[name].default
                    {
                        self.bytes += name.len();
                        self.maps += usize::from(map.is_empty());
                        map.insert(name.clone(), self.copy(default));
                    }
                }

                for (key, value) in map {
                    if let Some(below) = schema.field(key) {
                        self.apply_to_child(value, below);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(below) = &schema.items {
                    for item in items {
                        self.apply_to_child(item, below);
                    }
                }
            }
            _ => {}
        }
    }

    /// A null that the schema does not allow is replaced by the default too.
    fn apply_to_child(&mut self, value: &mut Value, schema: &Schema) {
        if let Some(default) = &schema.default
            && is_disallowed_null(value, Some(schema))
            && !self.is_full()
        {
            *value = self.copy(default);
        }
        self.apply(value, schema);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn schema() -> Schema {
        Schema::parse(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "default": {}, "properties": {
                "replicas": {"type": "integer", "default": 1},
                "note": {"type": "string", "nullable": true},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {
                    "strict": {"type": "object", "properties": {"a": {"type": "string"}}}}},
                "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                "ports": {"type": "array", "items": {"type": "object", "properties": {
                    "port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}}}},
            }}
        }}))
    }

    #[test]
    fn unknown_fields_are_dropped_and_named() {
        let mut object = json!({"apiVersion": "e.com/v1", "kind": "W", "metadata": {"name": "w"}, "data": 1, "spec": {
            "replicas": 2, "odd": {"a": 1}, "free": {"x": {"y": 1}, "strict": {"a": "1", "b": 2}},
            "labels": {"any": "thing"}, "ports": [{"port": 1}, {"port": 2, "odd": 1}]}});
        let mut unknown = Unknown::default();
        prune(&mut object, Some(&schema()), true, &mut unknown);
        unknown.paths.sort();
        assert_eq!(unknown.paths, ["data", "spec.free.strict.b", "spec.odd", "spec.ports[1].odd"]);
        assert_eq!(
            object["spec"],
            json!({"replicas": 2, "free": {"x": {"y": 1}, "strict": {"a": "1"}}, "labels": {"any": "thing"},
                "ports": [{"port": 1}, {"port": 2}]})
        );
        assert_eq!(object["metadata"]["name"], "w");
    }

    #[test]
    fn defaults_replace_absent_values_and_disallowed_nulls() {
        let mut object = json!({"metadata": {"name": "w"}});
        default(&mut object, &schema());
        assert_eq!(object["spec"], json!({"replicas": 1}));
        let mut object = json!({"spec": {"replicas": null, "note": null, "labels": null, "ports": [{"port": 1}]}});
        drop_nulls(&mut object, Some(&schema()));
        default(&mut object, &schema());
        let expected = json!({"replicas": 1, "note": null, "ports": [{"port": 1, "protocol": "TCP"}]});
        assert_eq!(object["spec"], expected);
    }
}
