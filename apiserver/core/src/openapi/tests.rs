use std::collections::BTreeSet;

use serde_json::{Value, json};
use xebec_api::resource::group_versions;
use xebec_api::{GroupVersion, Release};

use super::document::{v2_document, v3_document, v3_paths};
use super::*;

fn swagger() -> Option<Value> {
    let path = xebec_machine::skip::shared("oracles/kubernetes-openapi/swagger.json")?;
    Some(serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap())
}

/// Paths of groups served by default.
fn served(path: &str) -> bool {
    let known =
        group_versions().iter().any(|served| path.starts_with(&(paths::base(&served.group, &served.version) + "/")));
    known
        || path.matches('/').count() == 3
            && group_versions().iter().any(|served| path == format!("/apis/{}/", served.group))
}

#[test]
fn v2_has_upstreams_paths_and_operations() {
    let Some(theirs) = swagger() else { return };
    let ours = v2_document(Release::OLDEST, &[]);
    let mut differences = Vec::new();

    let describe = |document: &Value, path: &str| -> BTreeSet<String> {
        let operations =
            document["paths"][path].as_object().into_iter().flatten().filter(|(method, _)| *method != "parameters");
        operations
            .map(|(method, operation)| {
                let text = |key: &str| operation[key].to_string();
                format!(
                    "{method} {} {} {}",
                    text("operationId"),
                    text("x-kubernetes-action"),
                    text("x-kubernetes-group-version-kind")
                )
            })
            .collect()
    };
    let paths = |document: &Value| {
        document["paths"].as_object().unwrap().keys().filter(|path| served(path)).cloned().collect::<BTreeSet<_>>()
    };

    // The oracle has lost some deprecated watch paths; all others must agree.
    for path in paths(&ours).union(&paths(&theirs)).filter(|path| !path.contains("/watch/")) {
        let (a, b) = (describe(&ours, path), describe(&theirs, path));
        if a != b {
            differences.push(format!(
                "{path}\n  ours {:?}\n  upstream {:?}",
                a.difference(&b).collect::<Vec<_>>(),
                b.difference(&a).collect::<Vec<_>>()
            ));
        }
    }

    assert!(differences.is_empty(), "{} paths differ:\n{}", differences.len(), differences.join("\n"));
}

#[test]
fn v2_has_upstreams_schemas() {
    let Some(theirs) = swagger() else { return };
    let ours = v2_document(Release::OLDEST, &[]);

    let mut differences = Vec::new();
    for (name, schema) in ours["definitions"].as_object().unwrap() {
        let upstream = &theirs["definitions"][name];
        let mut ours = schema.clone();
        let mut theirs = upstream.clone();
        for schema in [&mut ours, &mut theirs] {
            // Ours names the groups that are served, upstream's all it knows.
            if (name.ends_with("DeleteOptions") || name.ends_with("WatchEvent"))
                && let Some(map) = schema.as_object_mut()
            {
                map.remove("x-kubernetes-group-version-kind");
            }
        }
        for schema in [&mut ours, &mut theirs] {
            if let Some(required) = schema.get_mut("required").and_then(Value::as_array_mut) {
                required.sort_by_key(Value::to_string);
            }
        }
        // Lists, events and raw objects are generic types in k8s-openapi, without a schema to take words from.
        if name.ends_with("List") || name.ends_with("WatchEvent") || name.ends_with("RawExtension") {
            strip_descriptions(&mut ours);
            strip_descriptions(&mut theirs);
        }
        if ours != theirs {
            let fields = |value: &Value| value["properties"].as_object().cloned().unwrap_or_default();
            let (a, b) = (fields(&ours), fields(&theirs));
            let keys: BTreeSet<_> =
                a.keys().chain(b.keys()).filter(|key| a.get(*key) != b.get(*key)).cloned().collect();
            let detail: Vec<String> = keys
                .iter()
                .take(2)
                .map(|key| format!("    {key}: {:?}\n    upstream {:?}", a.get(key), b.get(key)))
                .collect();
            differences.push(format!("{name}: {keys:?}\n{}", detail.join("\n")));
        }
    }

    assert!(differences.is_empty(), "{} schemas differ:\n{}", differences.len(), differences.join("\n"));
}

fn strip_descriptions(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.get("description").is_some_and(Value::is_string) {
                map.remove("description");
            }
            map.values_mut().for_each(strip_descriptions);
        }
        Value::Array(items) => items.iter_mut().for_each(strip_descriptions),
        _ => {}
    }
}

fn references(value: &Value, out: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) => {
            out.extend(map.get("$ref").and_then(Value::as_str).map(str::to_owned));
            map.values().for_each(|value| references(value, out));
        }
        Value::Array(items) => items.iter().for_each(|value| references(value, out)),
        _ => {}
    }
}

#[test]
fn every_reference_leads_somewhere() {
    let documents = v3_paths(Release::OLDEST, [])
        .into_iter()
        .map(|path| v3_document(Release::OLDEST, &path, &[]).unwrap())
        .chain([v2_document(Release::OLDEST, &[])]);
    for document in documents {
        let mut wanted = BTreeSet::new();
        references(&document, &mut wanted);
        for reference in wanted {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
    }
}

#[test]
fn explain_and_field_validation_find_what_they_look_for() {
    let core = v3_document(Release::OLDEST, "api/v1", &[]).unwrap();
    let schemas = &core["components"]["schemas"];
    let spec = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(spec["items"]["$ref"], "#/components/schemas/io.k8s.api.core.v1.Container");
    assert!(spec["description"].as_str().unwrap().contains("containers belonging to the pod"));
    let pod = &schemas["io.k8s.api.core.v1.Pod"];
    assert_eq!(pod["x-kubernetes-group-version-kind"][0]["kind"], "Pod");
    assert_eq!(pod["properties"]["spec"]["allOf"][0]["$ref"], "#/components/schemas/io.k8s.api.core.v1.PodSpec");
    let patch = &core["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"]["patch"];
    assert!(patch["parameters"].as_array().unwrap().iter().any(|parameter| parameter["name"] == "fieldValidation"));
    assert_eq!(v3_document(Release::OLDEST, "apis/nobody/v1", &[]), None);
}

#[test]
fn required_fields_follow_the_release() {
    let required = |release: Release| {
        let document = v3_document(release, "apis/apps/v1", &[]).unwrap();
        document["components"]["schemas"]["io.k8s.api.apps.v1.ControllerRevision"]["required"].clone()
    };

    assert_eq!(required(Release::OLDEST), json!(["revision"]));
    assert_eq!(required(Release::NEWEST), json!(["data"]));

    let at_1_36 = v3_document("1.36".parse().unwrap(), "apis/discovery.k8s.io/v1", &[]).unwrap();
    assert_eq!(
        at_1_36["components"]["schemas"]["io.k8s.api.discovery.v1.EndpointSlice"]["required"],
        json!(["addressType"])
    );
}

#[test]
fn definitions_are_published_as_they_state_their_schemas() {
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let spec = json!({"type": "object", "description": "What is wanted", "properties": {
        "port": {"x-kubernetes-int-or-string": true}, "note": {"type": "string", "nullable": true},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}}});
    let definition = json!({"metadata": {"name": "widgets.e.com"},
        "spec": {"group": "e.com", "scope": "Namespaced", "names": names, "versions": [version]},
        "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
    let definitions = [definition];

    assert!(v3_paths(Release::OLDEST, [GroupVersion::new("e.com", "v1")]).contains(&"apis/e.com/v1".to_owned()));
    let v3 = v3_document(Release::OLDEST, "apis/e.com/v1", &definitions).unwrap();
    let v2 = v2_document(Release::OLDEST, &definitions);

    for document in [&v3, &v2] {
        let mut wanted = BTreeSet::new();
        references(document, &mut wanted);
        for reference in wanted {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
        let patch = &document["paths"]["/apis/e.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"];
        assert!(patch.is_object() && !patch.to_string().contains("strategic"));
        assert!(document["paths"]["/apis/e.com/v1/namespaces/{namespace}/widgets/{name}/status"].is_object());
    }

    let widget = &v3["components"]["schemas"]["com.e.v1.Widget"];
    assert_eq!(
        widget["x-kubernetes-group-version-kind"],
        json!([{"group": "e.com", "version": "v1", "kind": "Widget"}])
    );
    assert_eq!(widget["properties"]["spec"]["description"], "What is wanted");
    assert!(widget["properties"]["metadata"].to_string().contains("ObjectMeta"));
    let port = json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
    assert_eq!(widget["properties"]["spec"]["properties"]["port"], port);

    // Version 2 knows neither null nor unknown fields.
    let spec = &v2["definitions"]["com.e.v1.Widget"]["properties"]["spec"]["properties"];
    assert_eq!(
        *spec,
        json!({"port": {"x-kubernetes-int-or-string": true}, "note": {}, "free": {"x-kubernetes-preserve-unknown-fields": true}})
    );
}
