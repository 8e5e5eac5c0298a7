//! One version of a defined resource, and the rules of its objects.

use std::sync::Arc;

use serde_json::{Value, json};
use xebec_api::codec::StrictError;
use xebec_api::field::{Error, ErrorType, Path};
use xebec_api::{GroupVersionKind, meta};

use super::columns::Column;
use super::conversion::ConversionWebhook;
use super::pruning::{self, Unknown, prune};
use super::schema::Schema;
use super::{conform, lists, metadata, rules};

/// Where a Scale's values are in the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    /// `.spec.replicas`.
    pub spec: String,
    /// `.status.replicas`.
    pub status: String,
    /// `.status.selector`; empty: there is none.
    pub selector: String,
}

/// The steps of `.spec.replicas`.
pub(crate) fn steps(path: &str) -> Vec<&str> {
    path.trim_start_matches('.').split('.').collect()
}

/// A defined resource in one version.
#[derive(Debug)]
pub struct Kind {
    /// Group, version and kind of the objects.
    pub gvk: GroupVersionKind,
    /// `WidgetList`.
    pub list_kind: String,
    /// `widgets`.
    pub plural: String,
    /// `widget`.
    pub singular: String,
    /// `wd`.
    pub short_names: Vec<String>,
    /// `all`.
    pub categories: Vec<String>,
    /// Whether its objects live in namespaces.
    pub namespaced: bool,
    /// The version at rest.
    pub storage_version: String,
    /// Whether `status` is written through a subresource.
    pub has_status: bool,
    /// Where its Scale is, if it has one.
    pub scale: Option<ScalePaths>,
    /// What `kubectl get` shows beside the name.
    pub columns: Vec<Column>,
    /// Fields that may be selected by: `spec.color`.
    pub selectable: Vec<String>,
    /// What users of a deprecated version are told.
    pub warning: Option<String>,
    /// Whether the definition is being deleted, so that nothing new may be created.
    pub is_terminating: bool,
    pub(super) schema: Option<Arc<Schema>>,
    /// The schema of the version at rest.
    pub(super) stored_schema: Option<Arc<Schema>>,
    /// `spec.preserveUnknownFields`, which definitions from before v1 may still have.
    pub(super) preserves_unknown: bool,
    pub(super) conversion_webhook: Option<Arc<ConversionWebhook>>,
}

impl Kind {
    /// The webhook that converts between the CRD's versions; `None`: they differ only in `apiVersion` and schema.
    pub fn conversion_webhook(&self) -> Option<&Arc<ConversionWebhook>> {
        self.conversion_webhook.as_ref()
    }

    /// The schema of its objects; `None`: anything goes.
    pub fn schema(&self) -> Option<&Schema> {
        self.schema.as_deref()
    }

    /// Brings an object that a client sent into its form: metadata like that of built-in kinds, without unknown fields.
    /// These are returned, too, with what metadata has twice.
    ///
    /// # Errors
    /// Go's words for metadata of the wrong type.
    pub fn decode(&self, mut object: Value) -> Result<(Value, Vec<StrictError>), String> {
        if !object.is_object() {
            return Err("json: cannot unmarshal into Go value of type map[string]interface {}".into());
        }
        let mut unknown = Vec::new();
        metadata::coerce(&mut object, &Path::root(), &mut unknown)?;
        let schema = self.schema.as_deref();
        if !self.preserves_unknown {
            let mut pruned = Unknown::default();
            prune(&mut object, schema, true, &mut pruned);
            pruned.paths.sort();
            unknown.extend(pruned.paths.into_iter().map(StrictError::UnknownField));
            pruning::drop_nulls(&mut object, schema);
        }
        if let Some(schema) = schema {
            metadata::coerce_embedded(&mut object, schema, &Path::root(), &mut unknown)?;
        }
        Ok((object, unknown))
    }

    /// Fills in what is absent.
    pub fn default(&self, object: &mut Value) {
        if let Some(schema) = &self.schema {
            pruning::default(object, schema);
        }
    }

    /// Turns the stored form into the served one: the schema may be another than when the object was written, and defaults
    /// may have come since.
    pub fn serve(&self, object: &mut Value) {
        // A bookmark is no object.
        if meta::name(object).is_empty() {
            return;
        }
        self.fit(object, self.schema.as_deref());
        self.default(object);
    }

    /// Turns the served form into the stored one.
    pub fn store(&self, object: &mut Value) {
        if self.gvk.version != self.storage_version {
            self.fit(object, self.stored_schema.as_deref());
        }
    }

    fn fit(&self, object: &mut Value, schema: Option<&Schema>) {
        if !self.preserves_unknown {
            prune(object, schema, true, &mut Unknown::default());
            pruning::drop_nulls(object, schema);
        }
    }

    /// What is wrong with an object beyond its metadata; `old` is the stored one on updates (apiextensions-apiserver
    /// `pkg/registry/customresource/strategy.go` and `status_strategy.go`).
    pub fn validate(&self, new: &Value, old: Option<&Value>, subresource: &str) -> Vec<Error> {
        let is_status = subresource == "status";
        let mut errors = Vec::new();
        if let Some(schema) = &self.schema {
            match (is_status, schema.properties.get("status"), new.get("status")) {
                (false, ..) => errors.extend(conform::check(schema, new, old, "")),
                (true, Some(below), Some(status)) => {
                    errors.extend(conform::check(below, status, old.and_then(|old| old.get("status")), "status"));
                }
                _ => {}
            }
        }
        errors.extend(self.scale.iter().flat_map(|scale| scale_errors(new, scale, is_status)));
        let Some(schema) = &self.schema else { return errors };
        errors.extend(lists::embedded(schema, new, &Path::root()));
        let duplicates = lists::duplicates(schema, new, &Path::root());
        let were_there = || old.is_some_and(|old| !lists::duplicates(schema, old, &Path::root()).is_empty());
        if !duplicates.is_empty() && !were_there() {
            errors.extend(duplicates);
        }
        if schema.has_rules {
            errors.extend(if errors.iter().any(blocks_rules) {
                let why = "some validation rules were not checked because the object was invalid; correct the existing \
                           errors to complete validation";
                vec![Error::invalid(&Path::root(), "null", why)]
            } else {
                rules::check(schema, new, old)
            });
        }
        errors
    }

    /// The object as a Scale; `None`: it has none, or no replicas are stated.
    pub fn scale_of(&self, object: &Value) -> Option<Value> {
        let paths = self.scale.as_ref()?;
        let replicas = |path: &str| meta::i64_at(object, &steps(path));
        let mut status = json!({"replicas": replicas(&paths.status).unwrap_or(0)});
        let selector = meta::str_at(object, &steps(&paths.selector));
        if !selector.is_empty() {
            status["selector"] = selector.into();
        }
        Some(json!({"spec": {"replicas": replicas(&paths.spec)?}, "status": status}))
    }
}

/// Errors after which rules would only repeat what has been said.
fn blocks_rules(error: &Error) -> bool {
    matches!(
        error.error_type,
        ErrorType::NotSupported
            | ErrorType::Required
            | ErrorType::TooLong
            | ErrorType::TooMany
            | ErrorType::TypeInvalid
    )
}

fn scale_errors(object: &Value, scale: &ScalePaths, is_status: bool) -> Vec<Error> {
    let mut errors = Vec::new();
    let spec = (!is_status).then_some(&scale.spec);
    for path in spec.into_iter().chain([&scale.status]) {
        let place = Path::new(path.as_str());
        match meta::get(object, &steps(path)) {
            None => {}
            Some(value) => match value.as_i64() {
                None => errors.push(Error::invalid(&place, 0, format!("{path} accessor error: {value} is no int64"))),
                Some(count) if count < 0 => {
                    errors.push(Error::invalid(&place, count, "should be a non-negative integer"));
                }
                Some(count) if count > i64::from(i32::MAX) => {
                    let why = format!("should be less than or equal to {}", i32::MAX);
                    errors.push(Error::invalid(&place, count, why));
                }
                Some(_) => {}
            },
        }
    }
    if let Some(value) = meta::get(object, &steps(&scale.selector)).filter(|value| !value.is_string()) {
        let path = &scale.selector;
        errors.push(Error::invalid(
            &Path::new(path.as_str()),
            "",
            format!("{path} accessor error: {value} is no string"),
        ));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::super::Definition;
    use super::*;

    fn kind() -> Arc<Kind> {
        let schema = json!({"type": "object", "properties": {
            "spec": {"type": "object", "required": ["size"], "properties": {
                "size": {"type": "integer"}, "color": {"type": "string", "default": "red"},
                "template": {"type": "object", "x-kubernetes-embedded-resource": true,
                    "x-kubernetes-preserve-unknown-fields": true}},
                "x-kubernetes-validations": [{"rule": "self.size < 10"}]},
            "status": {"type": "object", "properties": {"size": {"type": "integer"}, "sel": {"type": "string"}}}}});
        let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.sel"});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": scale}});
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
        let definition = json!({"metadata": {"name": "widgets.e.com"},
            "spec": {"group": "e.com", "scope": "Namespaced", "names": names, "versions": [version]},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
        Arc::clone(&Definition::parse(&definition).kinds[0])
    }

    #[test]
    fn objects_are_read_with_what_is_unknown() {
        let sent = json!({"apiVersion": "e.com/v1", "kind": "Widget", "metadata": {"name": "w", "odd": 1}, "data": 1,
            "spec": {"size": 1, "template": {"kind": "Pod", "metadata": {"odd": 1}, "spec": {}}}});
        let (object, unknown) = kind().decode(sent).expect("readable");
        let shown: Vec<String> = unknown.iter().map(ToString::to_string).collect();
        assert_eq!(
            shown,
            [
                "unknown field \"metadata.odd\"",
                "unknown field \"data\"",
                "unknown field \"spec.template.metadata.odd\""
            ]
        );
        assert_eq!(object["metadata"], json!({"name": "w"}));
        assert!(kind().decode(json!({"metadata": {"labels": {"a": 1}}})).is_err());
    }

    #[test]
    fn a_status_is_validated_by_itself() {
        let errors = |object: Value, old: Option<Value>, subresource: &str| -> Vec<String> {
            kind().validate(&object, old.as_ref(), subresource).iter().map(|e| e.field.as_str().to_owned()).collect()
        };
        assert_eq!(errors(json!({"spec": {"size": 3}}), None, ""), Vec::<String>::new());
        assert_eq!(errors(json!({"spec": {"size": 30}}), None, ""), ["spec"]);
        assert_eq!(errors(json!({"spec": {}}), None, ""), ["spec.size", ""], "rules wait for the rest");
        assert_eq!(errors(json!({"spec": {"size": -1}}), None, ""), [".spec.size"]);
        let old = json!({"spec": {"size": "odd"}});
        let new = json!({"spec": {"size": "odd"}, "status": {"size": "x"}});
        assert_eq!(errors(new, Some(old), "status"), ["status.size", ".status.size", ""]);
    }

    #[test]
    fn a_scale_is_where_the_definition_says() {
        let object = json!({"spec": {"size": 3}, "status": {"size": 2, "sel": "a=b"}});
        let expected = json!({"spec": {"replicas": 3}, "status": {"replicas": 2, "selector": "a=b"}});
        assert_eq!(kind().scale_of(&object), Some(expected));
        assert_eq!(kind().scale_of(&json!({"spec": {}})), None);
    }
}
