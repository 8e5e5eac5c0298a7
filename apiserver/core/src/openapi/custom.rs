//! Defined resources in OpenAPI (apiextensions-apiserver `pkg/controller/openapi/builder` and `v2`).

use serde_json::{Map, Value, json};
use xebec_api::{GroupVersion, meta};

use super::descriptions::Descriptions;
use super::{Dialect, Entry, SubEntry};
use crate::custom::{Definition, Kind};

pub(super) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
pub(super) const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// A kind from which the descriptions of the fields of every object are taken.
const ANY_KIND: &str = "io.k8s.api.core.v1.ConfigMap";
const ANY_LIST: &str = "io.k8s.api.core.v1.ConfigMapList";
const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";

/// One version of a CRD.
pub(super) struct Defined {
    pub(super) entry: Entry,
    pub(super) schemas: Map<String, Value>,
}

/// The group versions in which a CRD is served.
pub(super) fn group_versions(definition: &Value) -> Vec<GroupVersion> {
    Definition::parse(definition).kinds.iter().map(|kind| kind.gvk.group_version()).collect()
}

/// What a CRD adds to the documents.
pub(super) fn published(definition: &Value, dialect: Dialect, descriptions: &Descriptions) -> Vec<Defined> {
    let versions = meta::list_at(definition, &["spec", "versions"]);
    let one = |kind: &Kind| {
        let version = versions.iter().find(|version| meta::str_at(version, &["name"]) == kind.gvk.version);
        let schema = version.and_then(|version| meta::get(version, &["schema", "openAPIV3Schema"]));
        let entry = entry(kind);
        let publisher = Publisher { dialect, descriptions };
        let schemas = [
            (entry.schema.clone(), publisher.object(schema, kind)),
            (entry.list_schema.clone(), publisher.list(kind, &entry.schema)),
        ];
        Defined { entry, schemas: schemas.into_iter().collect() }
    };

    Definition::parse(definition).kinds.iter().map(|kind| one(kind)).collect()
}

/// `com.example.v1.Widget`.
fn model(kind: &Kind, name: &str) -> String {
    let mut parts: Vec<&str> = kind.gvk.group.rsplit('.').collect();
    parts.extend([kind.gvk.version.as_str(), name]);
    parts.join(".")
}

fn entry(kind: &Kind) -> Entry {
    let schema = model(kind, &kind.gvk.kind);
    let sub = |name: &str, group: &str, version: &str, of: &str, schema: &str| SubEntry {
        name: name.to_owned(),
        group: group.to_owned(),
        version: version.to_owned(),
        kind: of.to_owned(),
        verbs: vec!["get", "patch", "update"],
        schema: schema.to_owned(),
    };

    let gvk = &kind.gvk;
    let status = kind.has_status.then(|| sub("status", &gvk.group, &gvk.version, &gvk.kind, &schema));
    let scale = kind.scale.is_some().then(|| sub("scale", "autoscaling", "v1", "Scale", SCALE));

    Entry {
        group: gvk.group.clone(),
        version: gvk.version.clone(),
        kind: gvk.kind.clone(),
        plural: kind.plural.clone(),
        namespaced: kind.namespaced,
        // Deprecated watch paths are not published for defined resources.
        verbs: vec!["create", "delete", "deletecollection", "get", "list", "patch", "update"],
        subresources: status.into_iter().chain(scale).collect(),
        strategic: false,
        list_schema: model(kind, &kind.list_kind),
        schema,
    }
}

struct Publisher<'a> {
    dialect: Dialect,
    descriptions: &'a Descriptions,
}

impl Publisher<'_> {
    fn object(&self, schema: Option<&Value>, kind: &Kind) -> Value {
        let preserves = |schema: &Value| meta::bool_at(schema, &["x-kubernetes-preserve-unknown-fields"]);
        let mut object = match schema {
            // kubectl would reject every field that is not named.
            Some(schema) if self.dialect == Dialect::V2 && preserves(schema) => json!({"type": "object"}),
            None => json!({"type": "object"}),
            Some(schema) => {
                let mut object = self.converted(schema);
                self.add_meta_fields(&mut object, ANY_KIND, OBJECT_META);
                object
            }
        };

        object["x-kubernetes-group-version-kind"] = self.types(kind, &kind.gvk.kind);
        if !kind.selectable.is_empty() {
            let fields = kind.selectable.iter().map(|path| json!({ "fieldPath": path }));
            object["x-kubernetes-selectable-fields"] = fields.collect();
        }
        object
    }

    fn list(&self, kind: &Kind, item: &str) -> Value {
        let what = format!(
            "List of {}. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md",
            kind.plural
        );
        let items = json!({"type": "array", "description": what, "items": {"$ref": self.dialect.reference(item)}});
        let mut list = json!({"type": "object", "description": format!("{} is a list of {}", kind.list_kind, kind.gvk.kind),
            "required": ["items"], "properties": {"items": items}});
        self.add_meta_fields(&mut list, ANY_LIST, LIST_META);
        list["x-kubernetes-group-version-kind"] = self.types(kind, &kind.list_kind);
        list
    }

    fn types(&self, kind: &Kind, name: &str) -> Value {
        json!([{"group": kind.gvk.group, "version": kind.gvk.version, "kind": name}])
    }

    fn add_meta_fields(&self, schema: &mut Value, like: &str, metadata: &str) {
        for field in ["apiVersion", "kind"] {
            let text = self.descriptions.of_field(like, field);
            meta::set(schema, &["properties", field], json!({"type": "string", "description": text}));
        }

        let text = self.descriptions.of_field(like, "metadata");
        let reference = json!({"$ref": self.dialect.reference(metadata)});
        let mut metadata = match self.dialect {
            Dialect::V2 => reference,
            // Nothing may stand beside a reference there.
            Dialect::V3 => json!({"allOf": [reference]}),
        };
        if !text.is_empty() {
            metadata["description"] = text.into();
        }
        meta::set(schema, &["properties", "metadata"], metadata);
    }

    /// A schema, and those within it, in the form that clients understand.
    fn converted(&self, schema: &Value) -> Value {
        let mut schema = schema.clone();
        let flag = |schema: &Value, key: &str| meta::bool_at(schema, &[key]);
        let preserves = flag(&schema, "x-kubernetes-preserve-unknown-fields");
        match self.dialect {
            Dialect::V2 => simplify(&mut schema, preserves),
            Dialect::V3 if flag(&schema, "x-kubernetes-int-or-string") => unfold(&mut schema),
            Dialect::V3 => {}
        }

        let below = schema.get_mut("properties").and_then(Value::as_object_mut);
        for property in below.into_iter().flat_map(Map::values_mut) {
            *property = self.converted(property);
        }
        for key in ["items", "additionalProperties"] {
            if let Some(inner) = schema.get_mut(key).filter(|inner| inner.is_object()) {
                *inner = self.converted(inner);
            }
        }

        if flag(&schema, "x-kubernetes-embedded-resource") && !(preserves && self.dialect == Dialect::V2) {
            self.add_meta_fields(&mut schema, ANY_KIND, OBJECT_META);
            let mut required = meta::list_at(&schema, &["required"]).to_vec();
            for field in ["kind", "apiVersion"].map(Value::from) {
                if !required.contains(&field) {
                    required.push(field);
                }
            }
            schema["required"] = required.into();
        }
        schema
    }
}

/// Says in plain OpenAPI that integers and strings will do.
fn unfold(schema: &mut Value) {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    let first = meta::list_at(schema, &["allOf"]).first().map(|first| &first["anyOf"]);
    if schema.get("anyOf") == Some(&either) || first == Some(&either) {
        return;
    }
    if schema.get("anyOf").is_none() {
        schema["anyOf"] = either;
        return;
    }
    let mut all = vec![json!({ "anyOf": either })];
    all.extend(meta::list_at(schema, &["allOf"]).iter().cloned());
    schema["allOf"] = all.into();
}

/// Drops what version 2 does not know, and what old versions of kubectl stumble over.
fn simplify(schema: &mut Value, preserves: bool) {
    let nullable = |schema: &Value| meta::bool_at(schema, &["nullable"]);
    let properties = schema.get("properties").and_then(Value::as_object);
    let may_be_null: Vec<Value> =
        properties.into_iter().flatten().filter(|(_, p)| nullable(p)).map(|(name, _)| name.as_str().into()).collect();
    let is_null_map = schema.get("additionalProperties").is_some_and(nullable);
    let is_nullable = nullable(schema);

    let Some(map) = schema.as_object_mut() else { return };
    for key in ["allOf", "anyOf", "oneOf", "not", "nullable"] {
        map.remove(key);
    }
    if is_nullable {
        map.remove("type");
    }
    if is_nullable || preserves {
        map.remove("items");
        map.remove("properties");
    }

    let kind = map.get("type").and_then(Value::as_str).unwrap_or_default();
    if (kind == "array" && !map.contains_key("items")) || (kind == "object" && preserves) {
        map.remove("type");
    }

    if let Some(required) = map.get_mut("required").and_then(Value::as_array_mut) {
        required.retain(|name| !may_be_null.contains(name) && !is_null_map);
        if required.is_empty() {
            map.remove("required");
        }
    }
}
