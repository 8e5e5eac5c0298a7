//! From a CRD to its resource, and back.

use super::super::world::{World, eventually};
use super::{DEFINITIONS, WIDGETS, apply, condition, definition, establish, widget};
use http::{Method, StatusCode};
use serde_json::{Value, json};

fn open() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

#[tokio::test]
async fn a_definition_is_served_by_every_master_and_takes_its_instances_along() {
    let world = World::new();
    let servers = [world.server().await, world.server().await];
    let [api, other] = servers.each_ref().map(|url| world.client(url, Some("admin")));
    assert_eq!(api.get(WIDGETS).await.0, StatusCode::NOT_FOUND);
    establish(&api, &definition(&open())).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let (_, stored) = api.get(&path).await;
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
        "shortNames": ["wd"], "categories": ["all"]});
    assert_eq!((&stored["status"]["acceptedNames"], &stored["status"]["storedVersions"]), (&names, &json!(["v1"])));
    assert_eq!(condition(&stored, "NamesAccepted")["reason"], "NoConflicts");

    // Whoever has seen the condition at one master may use the resource at another.
    let (code, created) = other.post(WIDGETS, &widget("a", &json!({"size": 1}))).await;
    assert_eq!(code, StatusCode::CREATED, "{created}");
    assert_eq!(created["metadata"]["generation"], 1);
    let (_, list) = api.get(WIDGETS).await;
    assert_eq!((&list["kind"], &list["items"][0]), (&json!("WidgetList"), &created));
    let kept = world.stored("/registry/example.com/widgets/default/a").await.expect("stored");
    let kept: Value = serde_json::from_slice(&kept).expect("JSON");
    assert_eq!((&kept["kind"], &kept["spec"]), (&json!("Widget"), &json!({"size": 1})));

    for api in [&api, &other] {
        eventually("discovery lists it", async || {
            let (_, groups) = api.get("/apis").await;
            groups["groups"].as_array().is_some_and(|all| all.iter().any(|group| group["name"] == "example.com"))
        })
        .await;
        let (_, group) = api.get("/apis/example.com").await;
        assert_eq!(group["preferredVersion"], json!({"groupVersion": "example.com/v1", "version": "v1"}));
        let (_, resources) = api.get("/apis/example.com/v1").await;
        let resource = &resources["resources"][0];
        assert_eq!((&resource["name"], &resource["shortNames"]), (&json!("widgets"), &json!(["wd"])), "{resources}");
        let aggregated = api.with("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
        let (_, all) = aggregated.get("/apis").await;
        let items = all["items"].as_array().expect("groups");
        let group = items.iter().find(|item| item["metadata"]["name"] == "example.com").expect("the group");
        assert_eq!(group["versions"][0]["resources"][0]["responseKind"]["kind"], "Widget");
    }

    // Instances go first, each with its own finalizers; new ones are rejected meanwhile.
    api.merge(&format!("{WIDGETS}/a"), &json!({"metadata": {"finalizers": ["example.com/hold"]}})).await;
    assert_eq!(api.post(WIDGETS, &widget("b", &json!({}))).await.0, StatusCode::CREATED);
    let (code, marked) = api.delete(&path).await;
    assert_eq!(code, StatusCode::OK, "{marked}");
    assert_eq!(marked["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    eventually("the free instance is gone", async || api.get(&format!("{WIDGETS}/b")).await.0 == 404).await;
    let (code, refusal) = other.post(WIDGETS, &widget("c", &json!({}))).await;
    assert_eq!((code, &refusal["reason"]), (StatusCode::FORBIDDEN, &json!("Forbidden")), "{refusal}");
    let (_, terminating) = api.get(&path).await;
    assert_eq!(condition(&terminating, "Terminating")["status"], "True");
    let (_, held) = other.get(&format!("{WIDGETS}/a")).await;
    assert!(held["metadata"]["deletionTimestamp"].is_string(), "{held}");
    api.merge(&format!("{WIDGETS}/a"), &json!({"metadata": {"finalizers": null}})).await;
    eventually("the definition is gone", async || api.get(&path).await.0 == StatusCode::NOT_FOUND).await;
    for api in [&api, &other] {
        eventually("nothing serves it", async || api.get(WIDGETS).await.0 == StatusCode::NOT_FOUND).await;
        eventually("discovery forgets it", async || api.get("/apis/example.com").await.0 == 404).await;
    }
    assert_eq!(world.stored("/registry/example.com/widgets/default/a").await, None);
}

#[tokio::test]
async fn names_that_are_taken_are_not_accepted_until_they_are_free() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    establish(&api, &definition(&open())).await;
    let mut rival = definition(&open());
    rival["metadata"]["name"] = json!("gadgets.example.com");
    rival["spec"]["names"] = json!({"plural": "gadgets", "kind": "Widget"});
    assert_eq!(api.post(DEFINITIONS, &rival).await.0, StatusCode::CREATED);
    let path = format!("{DEFINITIONS}/gadgets.example.com");
    eventually("the names are judged", async || condition(&api.get(&path).await.1, "NamesAccepted").is_object()).await;
    let (_, refused) = api.get(&path).await;
    let accepted = condition(&refused, "NamesAccepted");
    assert_eq!((&accepted["status"], &accepted["reason"]), (&json!("False"), &json!("ListKindConflict")), "{refused}");
    assert_eq!(accepted["message"], "\"WidgetList\" is already in use");
    assert_eq!(condition(&refused, "Established")["status"], "False");
    assert_eq!(api.get("/apis/example.com/v1/namespaces/default/gadgets").await.0, StatusCode::NOT_FOUND);
    api.delete(&format!("{DEFINITIONS}/widgets.example.com")).await;
    eventually("the names are free", async || condition(&api.get(&path).await.1, "Established")["status"] == "True")
        .await;
}

#[tokio::test]
async fn instances_are_written_selected_and_watched_like_built_in_objects() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let spec = json!({"type": "object", "properties": {"color": {"type": "string"}, "replicas": {"type": "integer"},
        "parts": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {"type": "object", "required": ["name"],
                "properties": {"name": {"type": "string"}, "size": {"type": "integer"}}}}}});
    let mut defined = definition(&spec);
    let version = &mut defined["spec"]["versions"][0];
    version["subresources"] = json!({"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"}});
    version["selectableFields"] = json!([{"jsonPath": ".spec.color"}]);
    version["additionalPrinterColumns"] = json!([{"name": "Color", "type": "string", "jsonPath": ".spec.color"}]);
    establish(&api, &defined).await;
    let mut watch = api.lines(Method::GET, &format!("{WIDGETS}?watch=1&fieldSelector=spec.color%3Dred")).await;
    for (name, color) in [("a", "blue"), ("b", "red")] {
        let mut object = widget(name, &json!({"color": color, "replicas": 1}));
        object["status"] = json!({"replicas": 7});
        let (code, created) = api.post(WIDGETS, &object).await;
        assert_eq!((code, &created["status"]), (StatusCode::CREATED, &Value::Null), "{created}");
    }
    let event = watch.next().await.expect("an event");
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("b")));
    let (_, list) = api.get(&format!("{WIDGETS}?fieldSelector=spec.color%3Dblue")).await;
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1), "{list}");
    assert_eq!(api.get(&format!("{WIDGETS}?fieldSelector=spec.replicas%3D1")).await.0, StatusCode::BAD_REQUEST);

    let one = format!("{WIDGETS}/a");
    let (code, refusal) = api.call(Method::PATCH, &one, "application/strategic-merge-patch+json", "{}").await;
    assert_eq!((code, &refusal["reason"]), (StatusCode::UNSUPPORTED_MEDIA_TYPE, &json!("UnsupportedMediaType")));
    let operations = json!([{"op": "replace", "path": "/spec/color", "value": "red"}]).to_string();
    let (_, patched) = api.call(Method::PATCH, &one, "application/json-patch+json", operations).await;
    assert_eq!((&patched["spec"]["color"], &patched["metadata"]["generation"]), (&json!("red"), &json!(2)));
    let event = watch.next().await.expect("an event");
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("a")));

    // Status and specification each have their own way in.
    let status = json!({"spec": {"color": "green"}, "status": {"replicas": 3, "selector": "a=b"}});
    let (code, updated) = api.merge(&format!("{one}/status"), &status).await;
    assert_eq!((code, &updated["spec"]["color"]), (StatusCode::OK, &json!("red")), "{updated}");
    assert_eq!((&updated["status"]["replicas"], &updated["metadata"]["generation"]), (&json!(3), &json!(2)));
    let (_, scale) = api.get(&format!("{one}/scale")).await;
    assert_eq!((&scale["kind"], &scale["apiVersion"]), (&json!("Scale"), &json!("autoscaling/v1")));
    assert_eq!(
        (&scale["spec"], &scale["status"]),
        (&json!({"replicas": 1}), &json!({"replicas": 3, "selector": "a=b"}))
    );
    let (code, scaled) = api.merge(&format!("{one}/scale"), &json!({"spec": {"replicas": 5}})).await;
    assert_eq!((code, &scaled["spec"]["replicas"]), (StatusCode::OK, &json!(5)), "{scaled}");
    assert_eq!(api.get(&one).await.1["spec"]["replicas"], 5);

    // Entries of a list with keys are owned one by one.
    let config = |size: i64| json!({"apiVersion": "example.com/v1", "kind": "Widget", "spec": {"parts": [{"name": "x", "size": size}]}});
    let (code, applied) = apply(&api, &one, &config(1)).await;
    assert_eq!(code, StatusCode::OK, "{applied}");
    let mut more = applied.clone();
    more["spec"]["parts"] = json!([{"name": "y"}, {"name": "x", "size": 1}]);
    assert_eq!(api.put(&one, &more).await.0, StatusCode::OK);
    let (_, applied) = apply(&api, &one, &config(2)).await;
    assert_eq!(applied["spec"]["parts"], json!([{"name": "y"}, {"name": "x", "size": 2}]), "{applied}");

    let tables = api.with("accept", "application/json;as=Table;v=v1;g=meta.k8s.io,application/json");
    let (_, table) = tables.get(&one).await;
    assert_eq!(
        (&table["columnDefinitions"][1]["name"], &table["rows"][0]["cells"][1]),
        (&json!("Color"), &json!("red"))
    );
    // Clients that prefer protobuf take JSON, as custom resources have no other form.
    let protobuf = api.with("accept", "application/vnd.kubernetes.protobuf,application/json");
    assert_eq!(protobuf.get(&one).await.1["kind"], "Widget");
    let metadata = api.with("accept", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io");
    let (_, partial) = metadata.get(WIDGETS).await;
    assert_eq!((&partial["kind"], &partial["items"][0]["spec"]), (&json!("PartialObjectMetadataList"), &Value::Null));

    let (code, _) = api.delete(&format!("{WIDGETS}?fieldSelector=spec.color%3Dred")).await;
    assert_eq!(code, StatusCode::OK);
    assert_eq!(api.get(WIDGETS).await.1["items"], json!([]));
}

#[tokio::test]
async fn versions_without_conversion_differ_in_their_schemas_alone() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let mut defined = definition(&json!({"type": "object", "properties": {"size": {"type": "integer"}}}));
    let mut second = defined["spec"]["versions"][0].clone();
    second["name"] = json!("v2");
    second["storage"] = json!(false);
    second["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["color"] =
        json!({"type": "string", "default": "red"});
    defined["spec"]["versions"].as_array_mut().expect("versions").push(second);
    establish(&api, &defined).await;
    assert_eq!(api.post(WIDGETS, &widget("a", &json!({"size": 1}))).await.0, StatusCode::CREATED);
    let newer = WIDGETS.replace("v1", "v2");
    let (_, read) = api.get(&format!("{newer}/a")).await;
    assert_eq!(read["apiVersion"], "example.com/v2");
    assert_eq!(read["spec"], json!({"size": 1}), "only the stored version's defaults apply to what is read");
    let (code, refusal) = api.post(&newer, &widget("b", &json!({}))).await;
    assert_eq!((code, &refusal["reason"]), (StatusCode::BAD_REQUEST, &json!("BadRequest")), "{refusal}");

    // The store changes to the new version; the old one stays on record while objects may have it.
    let (_, group) = api.get("/apis/example.com").await;
    assert_eq!(group["preferredVersion"]["version"], "v2");
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let (_, mut stored) = api.get(&path).await;
    stored["spec"]["versions"][0]["storage"] = json!(false);
    stored["spec"]["versions"][1]["storage"] = json!(true);
    let (code, changed) = api.put(&path, &stored).await;
    assert_eq!((code, &changed["status"]["storedVersions"]), (StatusCode::OK, &json!(["v1", "v2"])), "{changed}");
    eventually("writes use the new version", async || {
        api.merge(&format!("{newer}/a"), &json!({"metadata": {"labels": {"again": "yes"}}})).await;
        let kept = world.stored("/registry/example.com/widgets/default/a").await.expect("stored");
        let object: Value = serde_json::from_slice(&kept).expect("JSON");
        api.merge(&format!("{newer}/a"), &json!({"metadata": {"labels": null}})).await;
        object["apiVersion"] == "example.com/v2"
    })
    .await;
    assert_eq!(api.get(&format!("{WIDGETS}/a")).await.1["apiVersion"], "example.com/v1");
}

#[tokio::test]
async fn a_watch_reports_the_objects_of_a_deleted_definition_before_it_ends() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    establish(&api, &definition(&open())).await;
    for name in ["a", "b"] {
        api.create(WIDGETS, &widget(name, &json!({}))).await;
    }
    let mut watch = api.lines(http::Method::GET, &format!("{WIDGETS}?watch=1")).await;

    api.delete(&format!("{DEFINITIONS}/widgets.example.com")).await;

    let mut types = Vec::new();
    while let Some(event) = watch.next().await {
        types.push(event["type"].clone());
    }
    assert_eq!(types, ["ADDED", "ADDED", "DELETED", "DELETED"]);
}

#[tokio::test]
async fn an_object_without_replicas_can_be_scaled_and_a_whole_float_is_an_integer() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let mut defined = definition(&open());
    defined["spec"]["versions"][0]["subresources"] =
        json!({"scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}});
    establish(&api, &defined).await;
    api.create(WIDGETS, &widget("a", &json!({"port": 80.0, "share": 0.5}))).await;

    let scale = format!("{WIDGETS}/a/scale");
    assert_eq!(api.merge(&scale, &json!({"spec": {}})).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(api.merge(&scale, &json!({"spec": {"replicas": 2}})).await.0, StatusCode::OK);

    assert_eq!(api.get(WIDGETS).await.1["items"][0]["spec"], json!({"port": 80, "share": 0.5, "replicas": 2}));
}
