//! An aggregated server's resources in aggregated discovery (KEP-3352).
//!
//! Clients reject the whole discovery document if one value in it has the wrong type, so nothing is passed on unparsed.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use xebec_api::GroupVersion;

use super::error::DocumentError;

#[derive(Deserialize)]
struct ResourceList {
    resources: Option<Vec<Resource>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Resource {
    name: String,
    singular_name: String,
    namespaced: bool,
    group: String,
    version: String,
    kind: String,
    verbs: Option<Vec<String>>,
    short_names: Option<Vec<String>>,
    categories: Option<Vec<String>>,
}

/// Converts the APIResourceList of `served` to the `resources` of an APIVersionDiscovery.
///
/// # Errors
/// The body is no APIResourceList.
pub fn parse_resources(served: &GroupVersion, body: &[u8]) -> Result<Vec<Value>, DocumentError> {
    let list: ResourceList = serde_json::from_slice(body).map_err(DocumentError::ResourceList)?;

    let mut found: BTreeMap<&str, Value> = BTreeMap::new();
    let mut subresources: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for resource in list.resources.iter().flatten().filter(|resource| !resource.name.is_empty()) {
        let or_served = |given: &str, own: &str| if given.is_empty() { own.to_owned() } else { given.to_owned() };
        let kind = json!({"group": or_served(&resource.group, &served.group),
            "version": or_served(&resource.version, &served.version), "kind": resource.kind});
        let verbs = resource.verbs.as_deref().unwrap_or_default();
        let scope = if resource.namespaced { "Namespaced" } else { "Cluster" };

        if let Some((parent, name)) = resource.name.split_once('/') {
            // The custom metrics API has subresources without parents.
            let placeholder = || json!({"resource": parent, "scope": scope, "singularResource": "", "verbs": []});
            found.entry(parent).or_insert_with(placeholder);
            subresources
                .entry(parent)
                .or_default()
                .push(json!({"subresource": name, "responseKind": kind, "verbs": verbs}));
            continue;
        }

        let mut entry = json!({"resource": resource.name, "responseKind": kind, "scope": scope,
            "singularResource": resource.singular_name, "verbs": verbs});
        for (key, names) in [("shortNames", &resource.short_names), ("categories", &resource.categories)] {
            if let Some(names) = names {
                entry[key] = json!(names);
            }
        }
        found.insert(&resource.name, entry);
    }

    let complete = |(name, mut entry): (&str, Value)| {
        if let Some(subresources) = subresources.remove(name) {
            entry["subresources"] = subresources.into();
        }
        entry
    };
    Ok(found.into_iter().map(complete).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subresources_move_below_their_parents_and_wrong_types_are_rejected() {
        let convert = |body: &str| parse_resources(&GroupVersion::new("e.com", "v1"), body.as_bytes());
        let list = json!({"resources": [
            {"name": "widgets/scale", "namespaced": true, "group": "autoscaling", "version": "v1", "kind": "Scale", "verbs": ["get"]},
            {"name": "widgets", "singularName": "widget", "namespaced": true, "kind": "Widget", "verbs": null, "shortNames": ["w"]},
        ]});
        let scale = json!({"subresource": "scale", "verbs": ["get"],
            "responseKind": {"group": "autoscaling", "version": "v1", "kind": "Scale"}});
        let expected = json!({"resource": "widgets", "scope": "Namespaced", "singularResource": "widget", "verbs": [],
            "responseKind": {"group": "e.com", "version": "v1", "kind": "Widget"}, "shortNames": ["w"], "subresources": [scale]});
        assert_eq!(convert(&list.to_string()).unwrap(), vec![expected]);
        assert_eq!(convert(r#"{"resources": null}"#).unwrap(), Vec::<Value>::new());
        for malformed in ["<html>", r#"{"resources": 1}"#, r#"{"resources": [{"name": "a", "verbs": [1]}]}"#] {
            assert!(convert(malformed).is_err(), "{malformed}");
        }
    }
}
