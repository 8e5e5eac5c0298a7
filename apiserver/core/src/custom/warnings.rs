//! Warnings for writes of CRDs and custom resources (apiextensions-apiserver
//! `pkg/registry/customresourcedefinition/strategy.go`, `customresource/validator.go`).

use std::collections::BTreeSet;

use serde_json::Value;
use xebec_api::{Release, meta};
use xebec_cel::formats;

use crate::metadata::loose_finalizers;

/// Warns of unrecognized string formats that the old CRD did not have.
pub(crate) fn of_definition(new: &Value, old: Option<&Value>) -> Vec<String> {
    of_new_schemas(new, old, |schema| {
        let format = meta::str_at(schema, &["format"]);
        let is_unknown = schema["type"] == "string" && !format.is_empty() && !formats::is_known(format);
        is_unknown.then(|| unrecognized(format))
    })
}

/// From 1.36 also of the formats of other types, and from 1.37 of sets whose items are no scalars.
pub(crate) fn of_definition_later(release: Release, new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if release.is_at_least(36) {
        warnings.extend(of_new_schemas(new, old, format_of_other_type));
    }
    if release.is_at_least(37) {
        warnings.extend(of_new_schemas(new, old, set_of_collections));
    }
    warnings
}

fn unrecognized(format: &str) -> String {
    format!("unrecognized format {format:?}")
}

fn format_of_other_type(schema: &Value) -> Option<String> {
    let format = meta::str_at(schema, &["format"]);
    let is_known = match (meta::str_at(schema, &["type"]), format) {
        ("string", _) | (_, "") | ("integer", "int32" | "int64") | ("number", "float" | "double") => true,
        ("", _) => formats::is_known(format),
        _ => false,
    };
    (!is_known).then(|| unrecognized(format))
}

fn set_of_collections(schema: &Value) -> Option<String> {
    let of_items = meta::str_at(schema, &["items", "type"]);
    (schema["x-kubernetes-list-type"] == "set" && matches!(of_items, "object" | "array")).then(|| {
        format!(
            "x-kubernetes-list-type: set for items of type {of_items:?} is not supported by server-side apply or CEL \
             validation rules"
        )
    })
}

/// The warnings about single schemas of the new CRD that the old one did not have.
fn of_new_schemas(new: &Value, old: Option<&Value>, warning: fn(&Value) -> Option<String>) -> Vec<String> {
    let all = |definition: &Value| {
        let mut found = BTreeSet::new();
        for version in meta::list_at(definition, &["spec", "versions"]) {
            collect(&version["schema"]["openAPIV3Schema"], warning, &mut found);
        }
        found
    };
    let known = old.map(all).unwrap_or_default();
    all(new).difference(&known).cloned().collect()
}

fn collect(schema: &Value, warning: fn(&Value) -> Option<String>, found: &mut BTreeSet<String>) {
    found.extend(warning(schema));

    for (key, below) in schema.as_object().into_iter().flatten() {
        match (key.as_str(), below) {
            ("properties", Value::Object(all)) => {
                for schema in all.values() {
                    collect(schema, warning, found);
                }
            }
            ("allOf" | "anyOf" | "oneOf", Value::Array(all)) => {
                for schema in all {
                    collect(schema, warning, found);
                }
            }
            ("items" | "additionalProperties" | "not", schema) => collect(schema, warning, found),
            _ => {}
        }
    }
}

/// Warns of newly added finalizers that are not domain-qualified.
pub(crate) fn of_object(new: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map(meta::finalizers).unwrap_or_default();
    let added: BTreeSet<&str> = loose_finalizers(new).filter(|name| !known.contains(name)).collect();
    let warning = |name: &str| {
        let path = if name.contains('.') { " including a path (/)" } else { "" };
        let why = "to avoid accidental conflicts with other finalizer writers";
        format!("metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name{path} {why}")
    };
    added.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_new_formats_and_finalizers_get_warnings() {
        let definition = |format: &str| {
            let schema = json!({"type": "object", "properties": {"a": {"type": "array", "items": {"type": "string", "format": format}},
                "b": {"type": "integer", "format": "int32"}}});
            json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}})
        };
        assert_eq!(of_definition(&definition("url"), None), ["unrecognized format \"url\""]);
        assert!(of_definition(&definition("url"), Some(&definition("url"))).is_empty());
        assert!(of_definition(&definition("uri"), None).is_empty());
        let object = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
        let (held, free) = (object(&["hold", "a.b/c", "orphan"]), object(&[]));
        assert_eq!(of_object(&held, Some(&free)).len(), 1);
        assert!(of_object(&held, Some(&held)).is_empty());
    }

    #[test]
    fn later_releases_warn_of_numeric_formats_and_of_sets_of_objects() {
        let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "object"}});
        let schema = json!({"properties": {"a": {"type": "integer", "format": "uint8"}, "b": set,
            "c": {"type": "number", "format": "float"}}});
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});

        let counts = Release::all().map(|release| of_definition_later(release, &definition, None).len());
        assert_eq!(counts.take(3).collect::<Vec<_>>(), [0, 1, 2]);
        assert!(of_definition_later(Release::NEWEST, &definition, Some(&definition)).is_empty());
    }
}
