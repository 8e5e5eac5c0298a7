//! Whether a schema is structural (KEP-1693; apiextensions-apiserver `pkg/apiserver/schema/validation.go` and `complete.go`):
//! every field is specified once, outside of `allOf`, `anyOf`, `oneOf` and `not`.

use serde_json::{Map, Value, json};
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use crate::cel::Pattern;

/// A schema's level in the tree.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// What may not be specified within a junction, and why.
const FORBIDDEN: [(&str, &str); 12] = [
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    ("x-kubernetes-preserve-unknown-fields", "must be false to be structural"),
    ("x-kubernetes-embedded-resource", "must be false to be structural"),
    ("x-kubernetes-int-or-string", "must be false to be structural"),
    ("x-kubernetes-list-map-keys", "must be empty to be structural"),
    ("x-kubernetes-list-type", "must be undefined to be structural"),
    ("x-kubernetes-map-type", "must be undefined to be structural"),
];

/// Everything that keeps a schema from being structural, in the order of the messages.
pub(super) fn errors(schema: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    invariants(schema, Level::Root, path, &mut errors);
    junctions(schema, |inner, at| complete(inner, schema, path, &at, &mut errors), path);
    errors.sort_by_key(ToString::to_string);
    errors
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema.get("properties").and_then(Value::as_object).into_iter().flatten()
}

/// Every schema within a junction, with its place.
fn junctions<'a>(schema: &'a Value, mut visit: impl FnMut(&'a Value, Path), path: &Path) {
    for key in ["allOf", "anyOf", "oneOf"] {
        for (index, inner) in meta::list_at(schema, &[key]).iter().enumerate() {
            visit(inner, path.child(key).index(index));
        }
    }
    if let Some(inner) = schema.get("not").filter(|not| not.is_object()) {
        visit(inner, path.child("not"));
    }
}

fn invariants(schema: &Value, level: Level, path: &Path, errors: &mut Vec<Error>) {
    let flag = |key: &str| meta::bool_at(schema, &[key]);
    let kind = meta::str_at(schema, &["type"]);
    let items = schema.get("items").filter(|items| items.is_object());
    let embedded = flag("x-kubernetes-embedded-resource");
    let preserves = flag("x-kubernetes-preserve-unknown-fields");
    let int_or_string = flag("x-kubernetes-int-or-string");

    match items {
        Some(items) => invariants(items, Level::Item, &path.child("items"), errors),
        None if kind == "array" => errors.push(Error::required(&path.child("items"), "must be specified")),
        None => {}
    }
    for (name, property) in properties(schema) {
        invariants(property, Level::Field, &path.child("properties").key(name), errors);
    }

    if let Some(additional) = schema.get("additionalProperties") {
        let at = path.child("additionalProperties");
        if level == Level::Root {
            errors.push(Error::forbidden(&at, "must not be used at the root"));
        }
        if embedded {
            errors.push(Error::forbidden(&at, "must not be used if x-kubernetes-embedded-resource is set"));
        }
        if additional.is_object() {
            invariants(additional, Level::Field, &at, errors);
        }
    }

    if int_or_string {
        for (key, is) in
            [("x-kubernetes-preserve-unknown-fields", preserves), ("x-kubernetes-embedded-resource", embedded)]
        {
            if is {
                errors.push(Error::invalid(
                    &path.child(key),
                    true,
                    "must be false if x-kubernetes-int-or-string is true",
                ));
            }
        }
    }

    validations(schema, path, errors);
    types(kind, embedded, int_or_string || preserves, level, path, errors);
    if level == Level::Root || embedded {
        meta_fields(schema, level, path, errors);
    }
    if embedded && !preserves && properties(schema).next().is_none() {
        let why =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(Error::required(&path.child("properties"), why));
    }
}

fn types(kind: &str, embedded: bool, may_be_open: bool, level: Level, path: &Path, errors: &mut Vec<Error>) {
    let at = path.child("type");
    let must_be_object = "must be object if x-kubernetes-embedded-resource is true";
    match (kind, level) {
        ("", _) if embedded => errors.push(Error::required(&at, must_be_object)),
        (kind, _) if embedded && kind != "object" => errors.push(Error::invalid(&at, kind, must_be_object)),
        ("", _) if may_be_open => {}
        ("", Level::Root) => errors.push(Error::required(&at, "must not be empty at the root")),
        ("", Level::Item) => errors.push(Error::required(&at, "must not be empty for specified array items")),
        ("", Level::Field) => errors.push(Error::required(&at, "must not be empty for specified object fields")),
        (kind, Level::Root) if kind != "object" => errors.push(Error::invalid(&at, kind, "must be object at the root")),
        _ => {}
    }
}

/// `apiVersion`, `kind` and `metadata` are what they are everywhere.
fn meta_fields(schema: &Value, level: Level, path: &Path, errors: &mut Vec<Error>) {
    let path = path.child("properties");
    for (name, wanted) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        let Some(property) = meta::get(schema, &["properties", name]) else { continue };
        let kind = meta::str_at(property, &["type"]);
        if kind != wanted {
            errors.push(Error::invalid(&path.key(name).child("type"), kind, format!("must be {wanted}")));
        }

        if name != "metadata" || level != Level::Root {
            continue;
        }
        let names_only = properties(property).all(|(name, _)| name == "name" || name == "generateName");
        let plain = |key: &String| matches!(key.as_str(), "type" | "default") || key == "properties" && names_only;
        if !property.as_object().into_iter().flatten().all(|(key, _)| plain(key)) {
            let why =
                "must not specify anything other than name and generateName, but metadata is implicitly specified";
            errors.push(Error::forbidden(&path.key(name), why));
        }
    }
}

/// The one exception: an integer or a string may say so in these ways, too.
fn is_int_or_string(schemas: &[Value]) -> bool {
    schemas == [json!({"type": "integer"}), json!({"type": "string"})]
}

fn validations(schema: &Value, path: &Path, errors: &mut Vec<Error>) {
    let any_of = meta::list_at(schema, &["anyOf"]);
    let first = meta::list_at(schema, &["allOf"]).first();
    let first_any_of = first.map_or(&[][..], |first| meta::list_at(first, &["anyOf"]));
    junctions(
        schema,
        |inner, at| {
            let skip = is_int_or_string(any_of) && at.as_str().starts_with(path.child("anyOf").as_str());
            if !skip {
                let is_first = first.is_some_and(|first| std::ptr::eq(first, inner));
                nested(inner, is_first && is_int_or_string(first_any_of), &at, errors);
            }
        },
        path,
    );

    if let Some(pattern) = schema.get("pattern").and_then(Value::as_str).filter(|pattern| !pattern.is_empty())
        && let Err(error) = Pattern::cached(pattern)
    {
        let why = format!("must be a valid regular expression, but isn't: {error}");
        errors.push(Error::invalid(&path.child("pattern"), pattern, why));
    }
}

fn nested(schema: &Value, skip_any_of: bool, path: &Path, errors: &mut Vec<Error>) {
    let mut checked = schema.clone();
    if skip_any_of && let Some(map) = checked.as_object_mut() {
        map.remove("anyOf");
    }
    validations(&checked, path, errors);

    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        nested(items, false, &path.child("items"), errors);
    }
    for (name, property) in properties(schema) {
        nested(property, false, &path.child("properties").key(name), errors);
        if name == "metadata" {
            let why = "must not be specified in a nested context";
            errors.push(Error::forbidden(&path.child("properties").key(name), why));
        }
    }

    let is_empty = |value: &Value| {
        value.is_null() || *value == json!("") || *value == json!(false) || value.as_array().is_some_and(Vec::is_empty)
    };
    let rules = [("x-kubernetes-validations", "must be empty to be structural")];
    for (key, why) in FORBIDDEN.into_iter().chain(rules) {
        if schema.get(key).is_some_and(|value| !is_empty(value) || key == "additionalProperties") {
            errors.push(Error::forbidden(&path.child(key), why));
        }
    }
}

/// What is validated within a junction (`inner`, at `at`) has to be specified outside (`outer`, at `path`).
fn complete(inner: &Value, outer: &Value, path: &Path, at: &Path, errors: &mut Vec<Error>) {
    junctions(inner, |inner, at| complete(inner, outer, path, &at, errors), at);

    let missing = |place: &Path, at: &Path| Error::required(place, format!("because it is defined in {at}"));
    if let Some(items) = inner.get("items").filter(|items| items.is_object()) {
        let place = path.child("items");
        let at = at.child("items");
        match outer.get("items").filter(|items| items.is_object()) {
            Some(specified) => complete(items, specified, &place, &at, errors),
            None => errors.push(missing(&place, &at)),
        }
    }

    let empty = Map::new();
    let specified = outer.get("properties").and_then(Value::as_object).unwrap_or(&empty);
    for (name, property) in properties(inner) {
        let place = path.child("properties").key(name);
        let at = at.child("properties").key(name);
        match specified.get(name) {
            Some(specified) => complete(property, specified, &place, &at, errors),
            None => errors.push(missing(&place, &at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(schema: Value, expected: &[&str]) {
        let shown: Vec<String> = errors(&schema, &Path::new("s")).iter().map(ToString::to_string).collect();
        assert_eq!(shown, expected, "{schema}");
    }

    #[test]
    fn structural_schemas_pass() {
        let port = json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
        let quantity = json!({"x-kubernetes-int-or-string": true, "pattern": "^a$",
            "allOf": [{"anyOf": [{"type": "integer"}, {"type": "string"}]}, {"pattern": "a"}]});
        check(
            json!({"type": "object", "properties": {"metadata": {"type": "object"}, "kind": {"type": "string"},
                "spec": {"type": "object", "properties": {"port": port, "q": quantity, "a": {"type": "string"},
                    "free": {"x-kubernetes-preserve-unknown-fields": true}},
                    "oneOf": [{"required": ["a"]}, {"properties": {"a": {"enum": ["x"]}}}]}}}),
            &[],
        );
    }

    #[test]
    fn others_are_told_what_is_missing_where() {
        check(json!({}), &["s.type: Required value: must not be empty at the root"]);

        check(
            json!({"type": "array"}),
            &[
                "s.items: Required value: must be specified",
                "s.type: Invalid value: \"array\": must be object at the root",
            ],
        );

        check(
            json!({"type": "object", "properties": {"a": {}}}),
            &["s.properties[a].type: Required value: must not be empty for specified object fields"],
        );

        check(
            json!({"type": "object", "properties": {"metadata": {"type": "object", "description": "x"}}}),
            &[
                "s.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
            ],
        );

        check(
            json!({"type": "object", "anyOf": [{"type": "object", "properties": {"a": {"maximum": 1}}}]}),
            &[
                "s.anyOf[0].type: Forbidden: must be empty to be structural",
                "s.properties[a]: Required value: because it is defined in s.anyOf[0].properties[a]",
            ],
        );
    }
}
