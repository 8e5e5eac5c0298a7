//! CustomResourceDefinitions (apiextensions-apiserver `pkg/apis/apiextensions/v1/defaults.go`).

use serde_json::{Value, json};
use xebec_api::meta;

use crate::custom;

/// Names that follow from the kind, and what is stored.
pub fn custom_resource_definition(definition: &mut Value) {
    let kind = meta::str_at(definition, &["spec", "names", "kind"]).to_owned();
    for (key, name) in [("singular", kind.to_lowercase()), ("listKind", format!("{kind}List"))] {
        if !kind.is_empty() && meta::str_at(definition, &["spec", "names", key]).is_empty() {
            meta::set(definition, &["spec", "names", key], name.into());
        }
    }

    if definition["spec"].is_object() && definition["spec"].get("conversion").is_none_or(Value::is_null) {
        definition["spec"]["conversion"] = json!({"strategy": "None"});
    }
    let service = meta::get_mut(definition, &["spec", "conversion", "webhook", "clientConfig", "service"]);
    if let Some(service) = service.filter(|service| service.is_object() && service["port"].is_null()) {
        service["port"] = 443.into();
    }

    if meta::list_at(definition, &["status", "storedVersions"]).is_empty() {
        remember_storage(definition);
    }
}

/// A version that objects have been stored in is not forgotten. A schema that is not structural, which a CRD from before v1 may
/// have and then says so, is fixed: here, an update with one is rejected.
pub fn custom_resource_definition_update(new: &mut Value, _old: &Value) {
    remember_storage(new);
    if let Some(conditions) = meta::get_mut(new, &["status", "conditions"]).and_then(Value::as_array_mut) {
        conditions.retain(|condition| condition["type"] != "NonStructuralSchema");
    }
}

fn remember_storage(definition: &mut Value) {
    let Some(version) = custom::storage_version(definition).map(Value::from) else { return };
    let mut stored = meta::list_at(definition, &["status", "storedVersions"]).to_vec();
    if !stored.contains(&version) {
        stored.push(version);
        meta::set(definition, &["status", "storedVersions"], stored.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_from_the_kind_and_stored_versions_add_up() {
        let versions = |stored: &str| json!([{"name": "v1", "storage": stored == "v1"}, {"name": "v2", "storage": stored == "v2"}]);
        let mut definition = json!({"spec": {"names": {"kind": "FooBar"}, "versions": versions("v1")}});
        custom_resource_definition(&mut definition);
        assert_eq!(
            definition["spec"]["names"],
            json!({"kind": "FooBar", "singular": "foobar", "listKind": "FooBarList"})
        );
        assert_eq!(definition["spec"]["conversion"], json!({"strategy": "None"}));
        assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));
        definition["status"]["conditions"] = json!([{"type": "NonStructuralSchema", "status": "True"}]);
        let old = definition.clone();
        definition["spec"]["versions"] = versions("v2");
        custom_resource_definition_update(&mut definition, &old);
        assert_eq!(definition["status"], json!({"storedVersions": ["v1", "v2"], "conditions": []}));
    }
}
