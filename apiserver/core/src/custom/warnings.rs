//! Warnings for writes of CRDs and custom resources (apiextensions-apiserver
//! `pkg/registry/customresourcedefinition/strategy.go`, `customresource/validator.go`).

use std::collections::BTreeSet;

use serde_json::Value;
use xebec_api::meta;
use xebec_cel::formats;

use crate::metadata::loose_finalizers;

/// Warns of unrecognized string formats that the old CRD did not have.
pub(crate) fn of_definition(new: &Value, old: Option<&Value>) -> Vec<String> {
    let unknown = |definition: &Value| {
        let mut found = BTreeSet::new();
        for version in meta::list_at(definition, &["spec", "versions"]) {
            collect_formats(&version["schema"]["openAPIV3Schema"], &mut found);
        }
        found
    };
    let known = old.map(unknown).unwrap_or_default();
    unknown(new).difference(&known).map(|format| format!("unrecognized format {format:?}")).collect()
}

fn collect_formats(schema: &Value, found: &mut BTreeSet<String>) {
    let format = meta::str_at(schema, &["format"]);
    if meta::str_at(schema, &["type"]) == "string" && !format.is_empty() && !formats::is_known(format) {
        found.insert(format.to_owned());
    }

    for (key, below) in schema.as_object().into_iter().flatten() {
        match (key.as_str(), below) {
            ("properties", Value::Object(all)) => {
                for schema in all.values() {
                    collect_formats(schema, found);
                }
            }
            ("allOf" | "anyOf" | "oneOf", Value::Array(all)) => {
                for schema in all {
                    collect_formats(schema, found);
                }
            }
            ("items" | "additionalProperties" | "not", schema) => collect_formats(schema, found),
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
}
