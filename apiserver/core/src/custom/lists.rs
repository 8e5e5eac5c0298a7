//! Validation of list types and embedded resources (apiextensions-apiserver `pkg/apiserver/schema/listtype` and
//! `objectmeta`).

use std::collections::HashMap;

use serde_json::{Map, Value};
use xebec_api::field::{Error, Path};
use xebec_api::{GroupVersion, meta, name_rules};

use super::limits::ERRORS_MAX;
use super::schema::{ListType, Schema};
use crate::metadata::validate_metadata;

/// The key fields of an item in a list of type `map`.
fn keys_of(item: &Value, keys: &[String]) -> Value {
    let named = keys.iter().filter_map(|key| item.get(key).map(|value| (key.clone(), value.clone())));
    Value::Object(named.collect::<Map<_, _>>())
}

/// The items of a stored list of type `map`, by their keys. Items of other lists cannot be correlated (upstream's
/// `CorrelatedObject`).
pub(super) struct OldItems<'a> {
    keys: &'a [String],
    items: HashMap<Value, &'a Value>,
}

impl<'a> OldItems<'a> {
    pub(super) fn new(schema: &'a Schema, old: Option<&'a Value>) -> Self {
        let (ListType::Map(keys), Some(Value::Array(items))) = (&schema.list_type, old) else {
            return Self { keys: &[], items: HashMap::new() };
        };
        // In reverse, so that the first of several items with the same keys is kept.
        Self { keys, items: items.iter().rev().map(|item| (keys_of(item, keys), item)).collect() }
    }

    /// The stored item that has the keys of `item`.
    pub(super) fn correlate(&self, item: &Value) -> Option<&'a Value> {
        self.items.get(&keys_of(item, self.keys)).copied()
    }
}

/// Calls `check` for each value whose schema passes `is_relevant`, as do all above it, until there are enough errors.
fn visit(
    (schema, value, path): (&Schema, &Value, &Path),
    is_relevant: fn(&Schema) -> bool,
    check: fn(&Schema, &Value, &Path, &mut Vec<Error>),
    errors: &mut Vec<Error>,
) {
    if errors.len() >= ERRORS_MAX || !is_relevant(schema) {
        return;
    }

    check(schema, value, path, errors);
    errors.truncate(ERRORS_MAX);

    let is_container = |value: &Value| value.is_array() || value.is_object();
    match (value, &schema.items) {
        (Value::Array(items), Some(below)) => {
            for (index, item) in items.iter().enumerate().filter(|(_, item)| is_container(item)) {
                visit((below, item, &path.index(index)), is_relevant, check, errors);
            }
        }
        (Value::Object(map), _) => {
            for (key, value) in map.iter().filter(|(_, value)| is_container(value)) {
                if let Some((below, place)) = schema.field_at(key, path) {
                    visit((below, value, &place), is_relevant, check, errors);
                }
            }
        }
        _ => {}
    }
}

/// The duplicate items of all lists of type `set` or `map`.
pub(super) fn duplicates(schema: &Schema, value: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    visit((schema, value, path), |_| true, duplicates_in_list, &mut errors);
    errors
}

fn duplicates_in_list(schema: &Schema, list: &Value, path: &Path, errors: &mut Vec<Error>) {
    if schema.list_type == ListType::Atomic {
        return;
    }
    let Some(items) = list.as_array() else { return };

    let identity = |item: &Value| match &schema.list_type {
        ListType::Map(keys) => keys_of(item, keys),
        _ => item.clone(),
    };

    let mut counts: HashMap<Value, usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let count = counts.entry(identity(item)).or_default();
        *count += 1;
        // Each duplicate is reported once.
        if *count == 2 && errors.len() < ERRORS_MAX {
            errors.push(Error::duplicate(&path.index(index), identity(item)));
        }
    }
}

/// The errors in `apiVersion`, `kind` and `metadata` of all embedded resources.
pub(super) fn embedded(schema: &Schema, value: &Value, path: &Path) -> Vec<Error> {
    fn check(schema: &Schema, value: &Value, path: &Path, errors: &mut Vec<Error>) {
        if schema.embedded && value.is_object() {
            errors.extend(object_errors(value, path));
        }
    }
    let mut errors = Vec::new();
    visit((schema, value, path), |schema| schema.has_embedded, check, &mut errors);
    errors
}

fn object_errors(object: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    let mut text = |name: &str, problems: fn(&str) -> Option<String>| {
        let place = path.child(name);
        match object.get(name) {
            None => errors.push(Error::required(&place, "")),
            Some(Value::String(text)) if text.is_empty() => {
                errors.push(Error::invalid(&place, "", "must not be empty"));
            }
            Some(Value::String(text)) => {
                errors.extend(problems(text).map(|problem| Error::invalid(&place, text.as_str(), problem)));
            }
            Some(other) => errors.push(Error::invalid(&place, other.clone(), "must be a string")),
        }
    };

    text("apiVersion", |text| text.parse::<GroupVersion>().err().map(|error| error.to_string()));
    text("kind", |text| {
        let problems = name_rules::dns_1035_label(&text.to_lowercase());
        let why = "may have mixed case, but should otherwise match: ";
        (!problems.is_empty()).then(|| why.to_owned() + &problems.join(","))
    });

    if object.get("metadata").is_some() {
        let mut named = serde_json::json!({"metadata": object["metadata"]});
        if meta::name(&named).is_empty() {
            // An embedded resource needs no name.
            meta::set_name(&mut named, "fakename");
        }
        let namespaced = !meta::namespace(&named).is_empty();
        let below = validate_metadata(&named, namespaced, crate::metadata::path_segment_name);
        errors.extend(below.into_iter().map(|error| Error { field: path.child(error.field.as_str()), ..error }));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn shown(errors: Vec<Error>) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn items_of_sets_and_maps_are_distinct() {
        let schema = Schema::parse(&json!({"properties": {
            "set": {"type": "array", "x-kubernetes-list-type": "set"},
            "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"]},
            "free": {"type": "array"}}}));
        let value =
            json!({"set": [1, 2, 1, 1], "map": [{"n": "a", "x": 1}, {"n": "a", "x": 2}, {"n": "b"}], "free": [1, 1]});
        assert_eq!(
            shown(duplicates(&schema, &value, &Path::root())),
            ["map[1]: Duplicate value: {\"n\":\"a\"}", "set[2]: Duplicate value: 1"]
        );
    }

    #[test]
    fn embedded_resources_need_their_type() {
        let schema = Schema::parse(&json!({"properties": {"t": {"x-kubernetes-embedded-resource": true}}}));
        let check = |object: Value| shown(embedded(&schema, &json!({"t": object}), &Path::root()));
        assert_eq!(
            check(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": "b"}}})),
            Vec::<String>::new()
        );
        assert_eq!(check(json!({"apiVersion": "v1"})), ["t.kind: Required value"]);
        let errors = check(json!({"apiVersion": "a/b/c", "kind": "Pod", "metadata": {"labels": {"a": "-"}}}));
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert!(errors[1].starts_with("t.metadata.labels"), "{errors:?}");
    }
}
