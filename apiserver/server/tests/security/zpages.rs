//! `/flagz` and `/statusz`.

use crate::world::World;
use http::StatusCode;
use serde_json::json;

fn accept(kind: &str) -> String {
    format!("application/json;g=config.k8s.io;v=v1beta1;as={kind}")
}

#[tokio::test]
async fn flags_and_status_are_shown_from_their_release_on_to_who_may_get_them() {
    let world = World::new();
    let earlier = world.client(&world.server().await, Some("admin"));
    let url = world.server_with(&["--emulated-version=1.36"]).await;
    let admin = world.client(&url, Some("admin"));
    for path in ["/flagz", "/statusz"] {
        assert_eq!(earlier.get(path).await.0, StatusCode::NOT_FOUND);
        assert_eq!(world.client(&url, Some("alice")).get(path).await.0, StatusCode::FORBIDDEN);
        assert_eq!(admin.with("accept", "application/json").get(path).await.0, StatusCode::NOT_ACCEPTABLE);
    }

    let (_, text) = admin.get("/flagz").await;
    assert!(text.as_str().unwrap().contains("\nadvertise-address=10.77.0.11\n"), "{text}");
    let (_, flagz) = admin.with("accept", &accept("Flagz")).get("/flagz").await;
    assert_eq!([&flagz["kind"], &flagz["flags"]["emulated-version"]], ["Flagz", "1.36"]);

    let (_, statusz) = admin.with("accept", &accept("Statusz")).get("/statusz").await;
    assert_eq!([&statusz["metadata"]["name"], &statusz["emulationVersion"]], ["apiserver", "1.36"]);
    assert_eq!(statusz["paths"], json!(["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/version"]));
}
