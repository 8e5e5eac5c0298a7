//! One version of a custom resource: decoding, defaulting and validation of its objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use xebec_api::codec::{self, Budget, StrictError};
use xebec_api::field::{Error, ErrorType, Path};
use xebec_api::{GroupVersionKind, Release, meta};

use super::columns::Column;
use super::conversion::ConversionWebhook;
use super::pruning::{self, Unknown, prune};
use super::schema::Schema;
use super::{conform, lists, metadata, rules};

/// Why a value is no object of its kind, in Go's words.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    #[error("json: cannot unmarshal into Go value of type map[string]interface {{}}")]
    NotObject,
    #[error(transparent)]
    Codec(#[from] codec::Error),
}

/// The paths of the scale subresource's fields in the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    /// `.spec.replicas`.
    pub spec: String,
    /// `.status.replicas`.
    pub status: String,
    /// `.status.selector`; empty if there is none.
    pub selector: String,
}

/// The field names of a path such as `.spec.replicas`.
pub fn steps(path: &str) -> Vec<&str> {
    path.trim_start_matches('.').split('.').collect()
}

/// One version of a custom resource.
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
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The storage version.
    pub storage_version: String,
    /// Whether `status` is written through a subresource.
    pub has_status: bool,
    /// The paths of its scale subresource, if it has one.
    pub scale: Option<ScalePaths>,
    /// Its printer columns.
    pub columns: Vec<Column>,
    /// Its selectable fields: `spec.color`.
    pub selectable: Vec<String>,
    /// The warning for requests to a deprecated version.
    pub warning: Option<String>,
    /// Whether the CRD is being deleted; creates are then rejected.
    pub is_terminating: bool,
    pub(super) schema: Option<Arc<Schema>>,
    /// The schema of the storage version.
    pub(super) stored_schema: Option<Arc<Schema>>,
    /// The schemas of all versions, by `apiVersion`.
    pub(super) schemas: Arc<BTreeMap<String, Arc<Schema>>>,
    /// `spec.preserveUnknownFields`, which CRDs created before v1 may still have.
    pub(super) preserves_unknown: bool,
    pub(super) conversion_webhook: Option<Arc<ConversionWebhook>>,
}

impl Kind {
    /// The webhook that converts between the CRD's versions; `None`: they differ only in `apiVersion` and schema.
    pub fn conversion_webhook(&self) -> Option<&Arc<ConversionWebhook>> {
        self.conversion_webhook.as_ref()
    }

    /// The schema of its objects; `None` if it has none.
    pub fn schema(&self) -> Option<&Schema> {
        self.schema.as_deref()
    }

    /// Decodes an object from a client: coerces its metadata and prunes unknown fields. Also returns the unknown
    /// and duplicate fields, for field validation.
    ///
    /// # Errors
    /// Returns Go's error message if a metadata field has the wrong type.
    pub fn decode_object(&self, object: Value) -> Result<(Value, Vec<StrictError>), DecodeError> {
        let (mut object, unknown) = self.decode_with_nulls(object)?;
        if !self.preserves_unknown {
            pruning::drop_nulls(&mut object, self.schema.as_deref());
        }
        Ok((object, unknown))
    }

    fn decode_with_nulls(&self, mut object: Value) -> Result<(Value, Vec<StrictError>), DecodeError> {
        if !object.is_object() {
            return Err(DecodeError::NotObject);
        }

        pruning::normalize_numbers(&mut object);

        let mut unknown = Vec::new();
        // One budget for the metadata of the object and of all that it embeds.
        let budget = Budget::new(Budget::OBJECT);
        metadata::coerce(&mut object, &Path::root(), &mut unknown, &budget)?;

        let schema = self.schema.as_deref();
        if !self.preserves_unknown {
            let mut pruned = Unknown::default();
            prune(&mut object, schema, true, &mut pruned);
            pruned.paths.sort();
            unknown.extend(pruned.paths.into_iter().map(StrictError::UnknownField));
        }

        if let Some(schema) = schema {
            metadata::coerce_embedded(&mut object, schema, &Path::root(), &mut unknown, &budget)?;
        }
        Ok((object, unknown))
    }

    /// Applies the schema's defaults.
    pub fn default(&self, object: &mut Value) {
        if let Some(schema) = &self.schema {
            pruning::default(object, schema);
        }
    }

    pub(crate) fn default_status(&self, object: &mut Value) {
        let Some(schema) = self.schema.as_ref().and_then(|schema| schema.properties.get("status")) else { return };
        if let (None, Some(default)) = (object.get("status"), &schema.default) {
            object["status"] = default.clone();
        }
        if let Some(status) = object.get_mut("status") {
            pruning::default(status, schema);
        }
    }

    /// Prunes and defaults a stored object for this version: the schema may have changed since the object
    /// was written.
    pub fn serve(&self, object: &mut Value) {
        // A watch bookmark is not defaulted.
        if meta::name(object).is_empty() {
            return;
        }
        self.fit(object, self.schema.as_deref());
        self.default(object);
        pruning::normalize_numbers(object);
    }

    /// Prunes an object for the storage version.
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

    /// Validates an object apart from its metadata; `old` is the stored one on updates (apiextensions-apiserver
    /// `pkg/registry/customresource/strategy.go` and `status_strategy.go`).
    pub fn validate(&self, new: &Value, old: Option<&Value>, subresource: &str) -> Vec<Error> {
        self.validate_in(Release::OLDEST, new, old, subresource)
    }

    /// [`Self::validate`] by the rules of a release.
    pub(crate) fn validate_in(
        &self,
        release: Release,
        new: &Value,
        old: Option<&Value>,
        subresource: &str,
    ) -> Vec<Error> {
        let is_status = subresource == "status";
        let mut errors = Vec::new();
        if let Some(schema) = &self.schema {
            match (is_status, schema.properties.get("status"), new.get("status")) {
                (false, ..) => errors.extend(conform::check_in(release, schema, new, old, "")),
                (true, Some(below), Some(status)) => {
                    let before = old.and_then(|old| old.get("status"));
                    errors.extend(conform::check_in(release, below, status, before, "status"));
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
                vec![Error::invalid(&Path::root(), Value::Null, why)]
            } else {
                rules::check(schema, new, old)
            });
        }
        errors
    }

    /// The object as a Scale; `None` without a scale subresource, or if the replicas are not set.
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

/// Decodes the result of a server-side apply. A null that was applied stays, for validation to reject.
///
/// # Errors
/// As [`Kind::decode_object`].
pub fn decode_applied(kind: &Kind, object: Value) -> Result<Value, DecodeError> {
    kind.decode_with_nulls(object).map(|(object, _)| object)
}

/// Prepares a stored object for a reader of `kind`. It gets the defaults of the `apiVersion` that it is `stored_in`, and not
/// those of the version that is read. `None`: it had them before a webhook converted it.
pub fn serve_stored(kind: &Kind, object: &mut Value, stored_in: Option<&str>) {
    if stored_in.is_some_and(|version| version.rsplit('/').next() == Some(&kind.gvk.version)) {
        return kind.serve(object);
    }
    if meta::name(object).is_empty() {
        return;
    }

    if let Some(schema) = stored_in.and_then(|version| kind.schemas.get(version)) {
        kind.fit(object, Some(schema));
        pruning::default(object, schema);
    }
    kind.fit(object, kind.schema.as_deref());
    pruning::normalize_numbers(object);
}

/// Whether an error prevents the evaluation of CEL rules, which rely on the schema's types and bounds.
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
    fn decoding_reports_unknown_fields() {
        let sent = json!({"apiVersion": "e.com/v1", "kind": "Widget", "metadata": {"name": "w", "odd": 1}, "data": 1,
            "spec": {"size": 1, "template": {"kind": "Pod", "metadata": {"odd": 1}, "spec": {}}}});
        let (object, unknown) = kind().decode_object(sent).expect("readable");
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
        assert!(kind().decode_object(json!({"metadata": {"labels": {"a": 1}}})).is_err());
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
    fn the_scale_subresource_follows_the_crds_paths() {
        let object = json!({"spec": {"size": 3}, "status": {"size": 2, "sel": "a=b"}});
        let expected = json!({"spec": {"replicas": 3}, "status": {"replicas": 2, "selector": "a=b"}});
        assert_eq!(kind().scale_of(&object), Some(expected));
        assert_eq!(kind().scale_of(&json!({"spec": {}})), None);
    }
}
