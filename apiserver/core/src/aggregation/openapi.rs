//! An aggregated server's share of the OpenAPI documents.
//!
//! `/openapi/v2` is one document for the whole cluster, and kubectl rejects all of it for one malformed schema. So only the
//! paths of the APIService's own group version and the schemas they refer to are taken, and only if they are well-formed.

use serde_json::{Map, Value, json};
use xebec_api::{GroupVersion, meta};

use super::error::{DocumentError, SchemaError};

const KINDS: &str = "x-kubernetes-group-version-kind";
/// Sections of a v2 document that a `$ref` can point into.
const SECTIONS: [&str; 2] = ["definitions", "parameters"];
/// Longest hash accepted from a v3 index, in bytes.
const HASH_BYTES_MAX: usize = 128;

/// The part of a v2 document that describes `served`: `paths`, `definitions` and `parameters`.
///
/// # Errors
/// A reference that leads nowhere, or a schema that kubectl could not parse.
pub fn extract_v2(served: &GroupVersion, document: &Value) -> Result<Value, DocumentError> {
    let prefix = format!("/apis/{served}/");
    let paths = document["paths"].as_object().ok_or(DocumentError::NoPaths)?;
    let paths: Map<String, Value> = paths
        .iter()
        .filter(|(path, _)| path.starts_with(&prefix))
        .map(|(path, item)| (path.clone(), item.clone()))
        .collect();

    let mut wanted = Vec::new();
    for item in paths.values() {
        references(item, &mut wanted);
    }

    let mut share = json!({"paths": paths, "definitions": {}, "parameters": {}});
    while let Some(reference) = wanted.pop() {
        let target = reference.strip_prefix("#/").and_then(|rest| rest.split_once('/'));
        let found = target.filter(|(section, name)| SECTIONS.contains(section) && document[section][name].is_object());
        let (section, name) = found.ok_or_else(|| DocumentError::UnknownReference(reference.clone()))?;
        if share[section].get(name).is_some() {
            continue;
        }

        let mut value = document[section][name].clone();
        references(&value, &mut wanted);
        if section == "definitions" {
            check_schema(&value).map_err(|source| DocumentError::Schema { name: name.into(), source })?;
            // It must not pass for the schema of another group's kind.
            let kinds = meta::list_at(&value, &[KINDS]).iter();
            let is_own = |kind: &&Value| kind["group"] == *served.group && kind["kind"].is_string();
            value[KINDS] = kinds.filter(is_own).cloned().collect();
        }
        share[section][name] = value;
    }
    Ok(share)
}

/// Adds a share to the cluster's document. Where names collide, what is there already stays.
pub fn merge_v2(document: &mut Value, mut share: Value) {
    for section in ["paths", SECTIONS[0], SECTIONS[1]] {
        let Some(Value::Object(entries)) = meta::remove(&mut share, &[section]) else { continue };
        for (name, value) in entries {
            if document[section].get(&name).is_none() {
                meta::set(document, &[section, &name], value);
            }
        }
    }
}

/// The hash that a v3 index gives for the document of `served`; `None` if it has no such document.
pub fn v3_hash(served: &GroupVersion, index: &Value) -> Option<String> {
    let url = index["paths"][format!("apis/{served}")]["serverRelativeURL"].as_str()?;
    let hash = url.split_once("hash=").map_or("", |(_, hash)| hash);
    Some(hash.chars().take_while(char::is_ascii_alphanumeric).take(HASH_BYTES_MAX).collect())
}

/// Recursion is bounded by the JSON parser's depth limit.
fn references(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            found.extend(map.get("$ref").and_then(Value::as_str).map(str::to_owned));
            for below in map.values() {
                references(below, found);
            }
        }
        Value::Array(items) => {
            for below in items {
                references(below, found);
            }
        }
        _ => {}
    }
}

/// What kube-openapi's `proto.NewOpenAPIData` demands.
fn check_schema(schema: &Value) -> Result<(), SchemaError> {
    if !schema.is_object() {
        return Err(SchemaError::NotObject);
    }

    let has_properties = schema.get("properties").is_some();
    match schema.get("$ref") {
        Some(reference) if has_properties || !reference.as_str().is_some_and(|to| to.starts_with("#/definitions/")) => {
            return Err(SchemaError::Reference(reference.clone()));
        }
        _ => {}
    }

    match schema.get("type").map(|name| name.as_str().unwrap_or("?")) {
        None | Some("object") => {}
        Some("array") => check_schema(&schema["items"])?,
        Some("string" | "number" | "integer" | "boolean") => {}
        Some(other) => return Err(SchemaError::UnknownType(other.into())),
    }

    let additional = schema.get("additionalProperties").filter(|additional| !additional.is_boolean());
    let properties = schema["properties"].as_object().into_iter().flat_map(Map::values);
    properties.chain(additional).try_for_each(check_schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(part: Value) -> Result<Value, DocumentError> {
        let item =
            |name: &str| json!({"get": {"responses": {"200": {"schema": {"$ref": format!("#/definitions/{name}")}}}}});
        let kinds = json!([{"group": "e.com", "version": "v1", "kind": "Widget"}, {"group": "", "version": "v1", "kind": "Pod"}]);
        let document = json!({
            "paths": {"/apis/e.com/v1/widgets": item("Widget"), "/api/v1/pods": item("Pod")},
            "definitions": {"Pod": {}, "Part": part,
                "Widget": {"type": "object", KINDS: kinds, "properties": {"part": {"$ref": "#/definitions/Part"}}}},
        });
        extract_v2(&GroupVersion::new("e.com", "v1"), &document)
    }

    #[test]
    fn a_server_describes_only_its_own_group_and_replaces_nothing() {
        let mut document = json!({"paths": {}, "definitions": {"Part": {"type": "string"}}});
        merge_v2(&mut document, share(json!({"type": "integer"})).unwrap());
        let names = |section: &str| document[section].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        assert_eq!(names("paths"), ["/apis/e.com/v1/widgets"]);
        assert_eq!(names("definitions"), ["Part", "Widget"]);
        assert_eq!(document["definitions"]["Part"], json!({"type": "string"}));
        assert_eq!(
            document["definitions"]["Widget"][KINDS],
            json!([{"group": "e.com", "version": "v1", "kind": "Widget"}])
        );
    }

    #[test]
    fn a_schema_that_would_break_kubectl_is_rejected() {
        for part in [
            json!({"type": "array"}),
            json!({"type": "text"}),
            json!({"$ref": "#/definitions/None"}),
            json!({"properties": {"a": 1}}),
        ] {
            assert!(share(part.clone()).is_err(), "{part}");
        }
    }
}
