//! A parsed CustomResourceDefinition: the kinds that the API server serves for it.

use std::sync::Arc;

use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, meta, resource};

use super::columns::Column;
use super::conversion::ConversionWebhook;
use super::kind::{Kind, ScalePaths};
use super::schema::Schema;
use crate::subresource;

/// The finalizer that holds a CRD until its custom resources are deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

/// A parsed CRD.
#[derive(Clone, Debug, Default)]
pub struct Definition {
    /// The served versions; none until the CRD is established.
    pub kinds: Vec<Arc<Kind>>,
    /// The storage version, whether or not it is served.
    pub stored: Option<Arc<Kind>>,
}

/// A status condition of a CRD.
pub fn condition<'a>(definition: &'a Value, kind: &str) -> Option<&'a Value> {
    meta::list_at(definition, &["status", "conditions"]).iter().find(|one| meta::str_at(one, &["type"]) == kind)
}

/// Whether a condition is `True`.
pub fn is_true(definition: &Value, kind: &str) -> bool {
    condition(definition, kind).is_some_and(|condition| meta::str_at(condition, &["status"]) == "True")
}

/// Sets a condition; its time is that of the last change of its status.
pub(crate) fn set_condition(definition: &mut Value, kind: &str, is: bool, (reason, message): (&str, &str), now: &str) {
    let status = if is { "True" } else { "False" };
    let condition =
        json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    subresource::set_condition(definition, condition);
}

/// The version that objects are stored in.
pub fn storage_version(definition: &Value) -> Option<&str> {
    let versions = meta::list_at(definition, &["spec", "versions"]).iter();
    versions
        .filter(|version| meta::bool_at(version, &["storage"]))
        .map(|version| meta::str_at(version, &["name"]))
        .next()
}

impl Definition {
    /// Parses a CRD.
    pub fn parse(definition: &Value) -> Self {
        if !is_true(definition, "Established") {
            return Self::default();
        }
        let Some(storage_version) = storage_version(definition) else { return Self::default() };

        let versions = meta::list_at(definition, &["spec", "versions"]);
        let schema = |version: &Value| {
            meta::get(version, &["schema", "openAPIV3Schema"]).map(|schema| Arc::new(Schema::parse(schema)))
        };
        let schemas: Vec<Option<Arc<Schema>>> = versions.iter().map(schema).collect();
        let named = |name: &str| versions.iter().position(|version| meta::str_at(version, &["name"]) == name);
        let stored_schema = named(storage_version).and_then(|at| schemas[at].clone());
        let webhook = ConversionWebhook::of_crd(definition, &schemas).map(Arc::new);
        let group = meta::str_at(definition, &["spec", "group"]);
        let by_version = versions.iter().zip(&schemas).filter_map(|(version, schema)| {
            Some((format!("{group}/{}", meta::str_at(version, &["name"])), schema.clone()?))
        });
        let by_version = Arc::new(by_version.collect());

        let mut read = Self::default();
        for (version, schema) in versions.iter().zip(schemas) {
            let stored_schema = stored_schema.clone();
            let conversion_webhook = webhook.clone();
            let schemas = Arc::clone(&by_version);
            let kind =
                Arc::new(Kind { schema, stored_schema, schemas, conversion_webhook, ..kind(definition, version) });
            if kind.gvk.version == storage_version {
                read.stored = Some(Arc::clone(&kind));
            }
            if meta::bool_at(version, &["served"]) {
                read.kinds.push(kind);
            }
        }
        read
    }
}

/// A version without its schemas.
fn kind(definition: &Value, version: &Value) -> Kind {
    let names = &definition["status"]["acceptedNames"];
    let name = |key: &str| meta::str_at(names, &[key]).to_owned();
    let list = |key: &str| meta::list_at(names, &[key]).iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let group = meta::str_at(definition, &["spec", "group"]);
    let scale = meta::get(version, &["subresources", "scale"]).map(|scale| ScalePaths {
        spec: meta::str_at(scale, &["specReplicasPath"]).to_owned(),
        status: meta::str_at(scale, &["statusReplicasPath"]).to_owned(),
        selector: meta::str_at(scale, &["labelSelectorPath"]).to_owned(),
    });
    let selectable = meta::list_at(version, &["selectableFields"]).iter();

    Kind {
        gvk: GroupVersionKind::new(group, meta::str_at(version, &["name"]), name("kind")),
        list_kind: name("listKind"),
        plural: name("plural"),
        singular: name("singular"),
        short_names: list("shortNames"),
        categories: list("categories"),
        namespaced: meta::str_at(definition, &["spec", "scope"]) == "Namespaced",
        storage_version: storage_version(definition).unwrap_or_default().to_owned(),
        has_status: meta::get(version, &["subresources", "status"]).is_some(),
        scale,
        columns: Column::of_version(version),
        selectable: selectable.map(|f| meta::str_at(f, &["jsonPath"]).trim_start_matches('.').to_owned()).collect(),
        warning: meta::bool_at(version, &["deprecated"]).then(|| warning(definition, version)),
        is_terminating: meta::deletion_timestamp(definition).is_some(),
        schema: None,
        stored_schema: None,
        schemas: Arc::default(),
        conversion_webhook: None,
        preserves_unknown: meta::bool_at(definition, &["spec", "preserveUnknownFields"]),
    }
}

/// The `deprecationWarning` of a version, or a default that names the version to use instead.
fn warning(definition: &Value, version: &Value) -> String {
    if let Some(text) = version.get("deprecationWarning").and_then(Value::as_str) {
        return text.to_owned();
    }

    let group = meta::str_at(definition, &["spec", "group"]);
    let kind = meta::str_at(definition, &["spec", "names", "kind"]);
    let name = |version: &Value| meta::str_at(version, &["name"]).to_owned();
    let own = name(version);
    let newer = meta::list_at(definition, &["spec", "versions"])
        .iter()
        .filter(|other| meta::bool_at(other, &["served"]) && !meta::bool_at(other, &["deprecated"]))
        .map(name)
        .filter(|other| resource::preference(other, &own).is_lt())
        .min_by(|a, b| resource::preference(a, b));

    let instead = newer.map(|newer| format!("; use {group}/{newer} {kind}")).unwrap_or_default();
    format!("{group}/{own} {kind} is deprecated{instead}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crd_is_served_once_it_is_established() {
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList", "shortNames": ["wd"]});
        let versions = json!([
            {"name": "v1beta1", "served": true, "storage": false, "deprecated": true},
            {"name": "v1", "served": true, "storage": true, "selectableFields": [{"jsonPath": ".spec.color"}]},
            {"name": "v2", "served": false, "storage": false},
        ]);
        let mut definition = json!({"metadata": {"name": "widgets.e.com"},
            "spec": {"group": "e.com", "scope": "Cluster", "names": names, "versions": versions},
            "status": {"acceptedNames": names}});
        assert!(Definition::parse(&definition).kinds.is_empty());
        set_condition(&mut definition, "Established", true, ("R", "m"), "2026-11-21T02:00:00Z");
        let read = Definition::parse(&definition);
        let versions: Vec<&str> = read.kinds.iter().map(|kind| kind.gvk.version.as_str()).collect();
        assert_eq!(versions, ["v1beta1", "v1"]);
        assert_eq!(read.kinds[0].warning.as_deref(), Some("e.com/v1beta1 Widget is deprecated; use e.com/v1 Widget"));
        let stored = read.stored.expect("a storage version");
        assert_eq!((stored.selectable.as_slice(), stored.namespaced), (&["spec.color".to_owned()][..], false));
        assert_eq!(stored.short_names, ["wd"]);
        definition["spec"]["conversion"] = json!({"strategy": "Webhook"});
        let kinds = Definition::parse(&definition).kinds;
        assert_eq!(kinds.iter().filter(|kind| kind.conversion_webhook().is_some()).count(), 2);
    }
}
