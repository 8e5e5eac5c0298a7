//! The forms of list responses, and expired continue tokens.

use crate::world::{Api, World, eventually};
use crate::{MAPS, map};
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::io::Read as _;
use xebec_api::codec;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

async fn body(api: &Api, accept: &str, path: &str) -> Bytes {
    let response = api.with("accept", accept).send(Method::GET, path, "", Bytes::new()).await;
    assert_eq!(response.status(), StatusCode::OK, "{accept}");
    response.into_body().collect().await.expect("a whole body").to_bytes()
}

/// Names and data sizes of a list's items or a Table's objects.
fn contents(list: &Value) -> Vec<(String, usize)> {
    let rows = list["rows"].as_array().into_iter().flatten().map(|row| &row["object"]);
    let one = |item: &Value| (item["metadata"]["name"].to_string(), item["data"]["a"].as_str().map_or(0, str::len));
    rows.chain(list["items"].as_array().into_iter().flatten()).map(one).collect()
}

#[tokio::test]
async fn a_list_is_the_same_in_every_form_however_large() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let mut expected = Vec::new();
    for sizes in [&[][..], &[1, 2], &[400_000, 3, 400_000, 400_000]] {
        for size in sizes {
            let mut object = map(&format!("m{}", expected.len()));
            object["data"]["a"] = json!("a: b\n".repeat(*size)[..*size]);
            expected.push((api.create(MAPS, &object).await["metadata"]["name"].to_string(), *size));
        }
        let names: Vec<_> = expected.iter().map(|(name, _)| (name.clone(), 0)).collect();
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        for (accept, query, expected) in [
            ("application/json", "", &expected),
            ("application/json", "?pretty=true", &expected),
            (PROTOBUF, "", &expected),
            (table, "?includeObject=Object", &expected),
            ("application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", "", &names),
            ("application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", "", &names),
        ] {
            let list = codec::decode_any(&body(&api, accept, &format!("{MAPS}{query}")).await).expect(accept);
            assert_eq!(&contents(&list), expected, "{accept}{query}");
            assert!(list["metadata"]["resourceVersion"].is_string(), "{accept}{query}");
        }
        let yaml = body(&api, "application/yaml", &format!("{MAPS}?limit=2")).await;
        let list: Value = serde_saphyr::from_str(std::str::from_utf8(&yaml).expect("text")).expect("YAML");
        assert_eq!(contents(&list), expected[..expected.len().min(2)]);
    }

    let packed = body(&api.with("accept-encoding", "gzip"), "application/json", MAPS).await;
    let mut unpacked = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut unpacked).expect("gzip");
    assert_eq!(contents(&serde_json::from_slice(&unpacked).expect("JSON")), expected);

    let mut watch = api.lines(Method::GET, &format!("{MAPS}?watch=1")).await;
    for object in expected {
        assert_eq!(contents(&json!({"items": [watch.next().await.expect("an event")["object"]]})), [object]);
    }
}

#[tokio::test]
async fn a_pager_gets_large_objects_in_pages_of_bounded_size() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let mut last = Value::Null;
    for number in 0..20 {
        let mut object = map(&format!("m{number:02}"));
        object["data"]["a"] = json!("a".repeat(1_000_000));
        last = api.create(MAPS, &object).await;
    }
    let metadata = api.with("accept", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

    // From the cache, and from the store.
    for version in [String::new(), format!("&resourceVersion={}", text(&last["metadata"]["resourceVersion"]))] {
        let mut page = metadata.get(&format!("{MAPS}?limit=500{version}")).await.1;
        let mut names = contents(&page);
        assert!((1..20).contains(&names.len()), "{}", names.len());

        while let Some(token) = page["metadata"]["continue"].as_str() {
            page = metadata.get(&format!("{MAPS}?limit=500&continue={token}")).await.1;
            names.extend(contents(&page));
        }
        assert_eq!(names, contents(&metadata.get(&format!("{MAPS}?limit=501")).await.1));
        assert_eq!(names.len(), 20);
    }

    assert_eq!(api.delete(&format!("{MAPS}?limit=500")).await.0, StatusCode::OK);
    assert_eq!(contents(&metadata.get(MAPS).await.1), []);
}

#[tokio::test]
async fn a_list_and_a_rehearsal_read_only_so_many_bytes_from_the_store() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let key = |name: &str| format!("/registry/configmaps/default/{name}");
    let mut large = map("large");
    large["data"]["a"] = json!("a".repeat(1_000_000));
    api.create(MAPS, &large).await;

    let copies: Vec<_> = (0..70).map(|number| key(&format!("m{number:02}"))).collect();
    let stored = Bytes::from(world.stored(&key("large")).await.expect("stored"));
    for copy in &copies {
        world.store(copy, stored.clone()).await;
    }
    let (_, part) = api.put("/xebec.io/v1/kubernetes?version=1.36&dryRun=All", &json!({})).await;
    assert!(part["continue"].as_str().is_some_and(|next| next.starts_with(&key("m"))), "{part}");

    // The cache has none of the large copies once they are replaced.
    let small = api.create(MAPS, &map("small")).await;
    let stored = Bytes::from(world.stored(&key("small")).await.expect("stored"));
    for copy in &copies {
        world.store(copy, stored.clone()).await;
    }

    let metadata = api.with("accept", "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io");
    let version = small["metadata"]["resourceVersion"].as_str().expect("a version");
    let earlier = format!("{MAPS}?resourceVersionMatch=Exact&resourceVersion={version}");
    eventually("the list is refused", async || metadata.get(&earlier).await.0 == StatusCode::TOO_MANY_REQUESTS).await;
    assert_eq!(metadata.get(&format!("{earlier}&limit=500")).await.0, StatusCode::OK);
}

#[tokio::test]
async fn a_full_store_loses_its_history_and_keeps_its_objects() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let first = api.create(MAPS, &map("a")).await;
    api.create(MAPS, &map("b")).await;

    let version = first["metadata"]["resourceVersion"].as_str().expect("a version");
    let earlier = format!("{MAPS}?resourceVersionMatch=Exact&resourceVersion={version}");
    assert_eq!(api.get(&earlier).await.0, StatusCode::OK);

    world.set_full(true).await;
    eventually("the history is compacted", async || api.get(&earlier).await.0 == StatusCode::GONE).await;
    assert_eq!(api.get(&format!("{MAPS}/a")).await.1, first);
}

#[tokio::test]
async fn an_expired_continue_token_is_answered_with_one_that_goes_on_at_the_present() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for name in ["a", "b"] {
        api.create(MAPS, &map(name)).await;
    }

    let next =
        |page: &Value| format!("{MAPS}?limit=1&continue={}", page["metadata"]["continue"].as_str().expect("a token"));
    let (_, first) = api.get(&format!("{MAPS}?limit=1")).await;
    let created = api.create(MAPS, &map("c")).await;
    world
        .compact(created["metadata"]["resourceVersion"].as_str().expect("a version").parse().expect("a revision"))
        .await;

    let expired = api.with("accept", PROTOBUF).send(Method::GET, &next(&first), "", Bytes::new()).await;
    assert_eq!(expired.status(), StatusCode::GONE);
    let status = codec::decode_any(&expired.into_body().collect().await.expect("a body").to_bytes()).expect("a Status");
    assert_eq!(status["reason"], "Expired");

    let (_, second) = api.get(&next(&status)).await;
    assert_eq!(
        (&second["items"][0]["metadata"]["name"], &second["metadata"]["remainingItemCount"]),
        (&json!("b"), &json!(1))
    );

    let (_, third) = api.get(&next(&second)).await;
    assert_eq!(third["metadata"], json!({"resourceVersion": second["metadata"]["resourceVersion"]}));
}

#[tokio::test]
async fn a_review_has_no_table_and_openapi_v2_has_a_protobuf_form() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let review = json!({"spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}});
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (accept, code) in [(table.to_owned(), 406), (format!("{table},application/json"), 201)] {
        let response =
            api.with("accept", &accept).post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
        assert_eq!(response.0, code, "{accept}");
    }
    let document = body(&api, "application/com.github.proto-openapi.spec.v2@v1.0+protobuf", "/openapi/v2").await;
    assert!(document.windows(5).any(|field| field == b"\x0a\x032.0"), "field 1 is the Swagger version");
}

#[tokio::test]
async fn an_informers_list_comes_whole_from_the_cache() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for name in ["a", "b", "c"] {
        api.create(MAPS, &map(name)).await;
    }

    let page = api.get(&format!("{MAPS}?limit=1")).await.1;
    assert_eq!(contents(&page).len(), 1);

    let whole = api.get(&format!("{MAPS}?limit=1&resourceVersion=0")).await.1;
    assert_eq!((contents(&whole).len(), &whole["metadata"]["continue"]), (3, &Value::Null));
}

#[tokio::test]
async fn a_name_that_is_too_long_for_a_url_is_refused_and_a_stored_one_ends_no_page() {
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let role = |name: &str| json!({"metadata": {"namespace": "default", "name": name}});
    let long = "a".repeat(70_000);

    assert_eq!(api.post(ROLES, &role(&long)).await.0, StatusCode::UNPROCESSABLE_ENTITY);

    let kind = xebec_api::GroupVersionKind::new("rbac.authorization.k8s.io", "v1", "Role");
    let stored = codec::encode_envelope(&kind, &role(&long)).unwrap();
    world.store(&format!("/registry/roles/default/{long}"), stored.into()).await;
    for name in ["b", "c"] {
        api.create(ROLES, &role(name)).await;
    }
    let (_, first) = api.get(&format!("{ROLES}?limit=1")).await;
    let (_, rest) = api.get(&format!("{ROLES}?continue={}", first["metadata"]["continue"].as_str().unwrap())).await;

    assert_eq!([&first, &rest].map(|page| page["items"].as_array().unwrap().len()), [2, 1]);
}
