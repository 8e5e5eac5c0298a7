//! Merging an applied configuration into an object, by the schema (structured-merge-diff's `typed` package).

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value, json};

use super::fieldset::{
    FieldSet, Keys, Shape, Walk, children, is_blank, item_element, shown, walk_custom, walk_item, walk_key,
};
use crate::custom::Schema;

/// Errors reported for one configuration.
const KEY_ERRORS_MAX: usize = 100;

/// The list items of a configuration that no later apply could address: those without a key, or with another's.
pub(super) fn key_errors(config: &Value, walk: Walk<'_>) -> Vec<String> {
    let mut errors = Vec::new();
    check_keys(config, walk, &mut Vec::new(), &mut errors);
    errors
}

/// `above` has the path elements that lead to `value`.
fn check_keys(value: &Value, walk: Walk<'_>, above: &mut Vec<String>, errors: &mut Vec<String>) {
    let path = |above: &[String]| above.iter().map(|element| shown(element)).collect::<String>();
    let mut seen = HashSet::new();
    for (index, (element, child, below)) in children(value, walk).into_iter().enumerate() {
        if errors.len() >= KEY_ERRORS_MAX {
            return;
        }

        if let (Walk::Keyed(keys, _), "k:{}") = (walk, element.as_str()) {
            let keys = match keys {
                Keys::Typed(keys) => keys.join("\" \""),
                Keys::Custom(keys) => keys.join("\" \""),
            };
            errors.push(format!(
                "{}: element {index}: associative list with keys has an element that omits all key fields \
                 [\"{keys}\"] (and doesn't have default values for any key fields)",
                path(above)
            ));
        } else if value.is_array() && !seen.insert(element.clone()) {
            errors.push(format!("{}: duplicate entries for key {}", path(above), shown(&element)));
        } else if !matches!(below, Walk::Leaf) {
            above.push(element);
            check_keys(child, below, above, errors);
            above.pop();
        }
    }
}

/// The values of a custom resource's configuration that are not of their schema's type. That includes lists that repeat a key,
/// also within atomic values, where [`key_errors`] does not look.
pub(super) fn type_errors(value: &Value, schema: &Schema, path: &mut String, errors: &mut Vec<String>) {
    let list = walk_custom(schema, value);
    if matches!(list, Walk::Set | Walk::Keyed(..)) {
        let mut seen = HashSet::new();
        let repeated = children(value, list).into_iter().find(|(element, ..)| !seen.insert(element.clone()));
        errors.extend(repeated.map(|(element, ..)| format!("{path}: duplicate entries for key {}", shown(&element))));
    }

    let mut descend = |step: &str, child: &Value, schema: &Schema| {
        let length = path.len();
        path.push_str(step);
        if errors.len() < KEY_ERRORS_MAX {
            type_errors(child, schema, path, errors);
        }
        path.truncate(length);
    };

    let expected = match (schema.type_name.as_str(), value) {
        (_, Value::Null) | ("", _) => return,
        ("integer" | "number", Value::Number(_)) | ("string", Value::String(_)) | ("boolean", Value::Bool(_)) => return,
        ("object", Value::Object(fields)) => {
            let known = fields.iter().filter_map(|(key, child)| Some((key, child, schema.field(key)?)));
            return known.for_each(|(key, child, below)| descend(&format!(".{key}"), child, below));
        }
        ("array", Value::Array(items)) => {
            let Some(below) = &schema.items else { return };
            return items.iter().enumerate().for_each(|(index, item)| descend(&format!("[{index}]"), item, below));
        }
        ("integer" | "number", _) => "numeric (int or float)",
        ("object", _) => "map",
        ("array", _) => "list",
        (other, _) => other,
    };

    let found = match value {
        Value::String(_) => "string",
        Value::Bool(_) => "bool",
        Value::Array(_) => "list",
        Value::Object(_) => "map",
        _ => "number",
    };
    errors.push(format!("{path}: expected {expected}, got {found}"));
}

/// The configuration laid over the live value: maps by key, keyed lists by item, everything else replaced.
pub(super) fn merge(live: &Value, config: &Value, walk: Walk<'_>) -> Value {
    match (walk, live, config) {
        // Most of a configuration is as it was applied before.
        (Walk::Set | Walk::Keyed(..), ..) if live == config => config.clone(),
        (Walk::Struct(_) | Walk::FreeMap(_), Value::Object(live), Value::Object(config)) => {
            let unstated = live.iter().filter(|(key, _)| !config.contains_key(*key));
            let mut merged: Map<String, Value> = unstated.map(|(key, value)| (key.clone(), value.clone())).collect();
            for (key, value) in config {
                let before = live.get(key).unwrap_or(&Value::Null);
                let below = walk_key(walk, key, if value.is_null() { before } else { value });
                merged.insert(key.clone(), merge(before, value, below));
            }
            Value::Object(merged)
        }
        (Walk::Set | Walk::Keyed(..), Value::Array(live), Value::Array(config)) => merge_items(live, config, walk),
        // Null states no item of a map or list; pruning removes those that the applier owned.
        (Walk::Struct(_) | Walk::FreeMap(_) | Walk::Set | Walk::Keyed(..), _, Value::Null) if !is_blank(live) => {
            live.clone()
        }
        _ => config.clone(),
    }
}

/// Stated items follow the configuration's order; the others keep their place among them.
fn merge_items(live: &[Value], config: &[Value], walk: Walk<'_>) -> Value {
    let elements = |items: &[Value]| items.iter().map(|item| item_element(walk, item)).collect::<Vec<_>>();
    let live_elements = elements(live);
    let config_elements = elements(config);
    let stated: HashSet<&String> = config_elements.iter().collect();
    let existing: HashMap<&String, &Value> = live_elements.iter().zip(live).rev().collect();

    let mut shared = config_elements.iter().filter(|element| existing.contains_key(element)).peekable();
    let mut pending = config_elements
        .iter()
        .zip(config)
        .map(|(element, item)| (element, merge(existing.get(element).unwrap_or(&&Value::Null), item, walk_item(walk))));

    let mut merged = Vec::with_capacity(live.len().max(config.len()));
    for (element, item) in live_elements.iter().zip(live) {
        if !stated.contains(element) {
            merged.push(item.clone());
        } else if shared.next_if_eq(&element).is_some() {
            for (next, item) in pending.by_ref() {
                merged.push(item);
                if next == element {
                    break;
                }
            }
        }
    }

    merged.extend(pending.map(|(_, item)| item));
    Value::Array(merged)
}

/// The value without these paths (structured-merge-diff `RemoveItems`). A map or list that loses its last entry becomes null.
pub(super) fn without(value: &Value, paths: &FieldSet, walk: Walk<'_>) -> Value {
    let remaining = children(value, walk).into_iter().filter_map(|(element, child, below)| {
        let child = match paths.below(&element) {
            None => child.clone(),
            Some((true, _)) => return None,
            Some((false, paths)) => without(child, paths, below),
        };
        Some((element, child))
    });

    let remaining: Vec<_> = remaining.collect();
    match value {
        _ if remaining.is_empty() => Value::Null,
        Value::Array(_) => remaining.into_iter().map(|(_, item)| item).collect(),
        _ => remaining.into_iter().map(|(element, field)| (element["f:".len()..].to_owned(), field)).collect(),
    }
}

/// Leaves a map or list of a custom resource empty where [`without`] has made it a null that validation would reject.
pub(super) fn replace_forbidden_nulls(pruned: &mut Value, whole: &Value, walk: Walk<'_>) {
    match (pruned, walk) {
        (Value::Object(fields), Walk::Struct(_) | Walk::FreeMap(_)) => {
            for (key, field) in fields {
                let before = &whole[key];
                if !field.is_null() {
                    replace_forbidden_nulls(field, before, walk_key(walk, key, before));
                } else if forbids_null(walk, key) && !before.is_null() {
                    *field = if before.is_array() { json!([]) } else { json!({}) };
                }
            }
        }
        (Value::Array(items), Walk::Keyed(..)) => {
            let before: HashMap<_, _> = children(whole, walk).into_iter().map(|(key, item, _)| (key, item)).collect();
            for item in items {
                if let Some(before) = before.get(&item_element(walk, item)) {
                    replace_forbidden_nulls(item, before, walk_item(walk));
                }
            }
        }
        _ => {}
    }
}

/// Whether a CRD's schema neither allows null under this key, nor replaces it by a default.
fn forbids_null(walk: Walk<'_>, key: &str) -> bool {
    let schema = match walk {
        Walk::Struct(Shape::Custom(schema) | Shape::Object(schema)) => schema.field(key),
        Walk::FreeMap(Shape::Custom(schema)) => Some(schema),
        _ => None,
    };
    schema.is_some_and(|schema| !schema.nullable && schema.default.is_none())
}
