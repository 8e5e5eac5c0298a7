//! EndpointSlices as differences.

use crate::MAPS;
use crate::world::{World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use xebec_api::endpoint_differences::{HEADER, NAME};
use xebec_client::{ObjectKey, watch_endpoint_slices};

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";

fn endpoints(hosts: &[u8]) -> Value {
    let endpoints: Vec<_> = hosts.iter().map(|host| json!({"addresses": [format!("10.0.0.{host}")]})).collect();
    json!({"endpoints": endpoints})
}

#[tokio::test]
async fn a_cache_of_differences_equals_the_stored_slice() {
    let world = World::new();
    let url = world.server().await;
    let api = world.client(&url, Some("admin"));
    api.create(SLICES, &json!({"metadata": {"name": "s"}, "addressType": "IPv4"})).await;

    let cache =
        watch_endpoint_slices(world.connection(&url, "admin").await.client().unwrap(), CancellationToken::new());
    cache.synced().await;
    let path = format!("{SLICES}?watch=1&fieldSelector=metadata.name%3Ds");
    let mut watch = api.with(HEADER, NAME).lines(Method::GET, &path).await;
    assert_eq!(watch.next().await.unwrap()["type"], "ADDED");

    for (patch, sent_as) in [
        (endpoints(&[1, 2, 3]), "DIFFERENCE"),
        (json!({"ports": [{"port": 80}]}), "MODIFIED"),
        (endpoints(&[3, 1, 4]), "DIFFERENCE"),
    ] {
        let (_, mut stored) = api.merge(&format!("{SLICES}/s"), &patch).await;
        assert_eq!(watch.next().await.unwrap()["type"], sent_as);

        stored["metadata"]["managedFields"].take();
        let stored = serde_json::from_value(stored).unwrap();
        let is_equal = async || cache.get(&ObjectKey::new("default", "s")).as_deref() == Some(&stored);
        eventually("the cache has the update", is_equal).await;
    }

    for (format, resource) in [("endpoints.v0", SLICES), (NAME, MAPS)] {
        assert_eq!(api.with(HEADER, format).get(&format!("{resource}?watch=1")).await.0, StatusCode::BAD_REQUEST);
    }
}
