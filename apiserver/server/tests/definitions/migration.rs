//! A StorageVersionMigration of a custom resource.

use super::{DEFINITIONS, WIDGETS, condition, definition, establish, widget};
use crate::world::{World, eventually};
use http::StatusCode;
use serde_json::{Value, json};

const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";

#[tokio::test]
async fn after_a_migration_the_earlier_version_can_be_removed() {
    let world = World::new();
    let api = world.client(&world.server_with(&["--emulated-version=1.37"]).await, Some("admin"));
    let crd = definition(&json!({"type": "object"}));
    establish(&api, &crd).await;
    api.create(WIDGETS, &widget("a", &json!({}))).await;

    let path = format!("{DEFINITIONS}/widgets.example.com");
    let set_versions = async |versions: &[&Value]| api.merge(&path, &json!({"spec": {"versions": versions}})).await.0;
    let mut first = crd["spec"]["versions"][0].clone();
    let mut second = first.clone();
    first["storage"] = false.into();
    second["name"] = "v2".into();
    assert_eq!(set_versions(&[&first, &second]).await, StatusCode::OK);
    assert_eq!(set_versions(&[&second]).await, StatusCode::UNPROCESSABLE_ENTITY);

    let spec = json!({"resource": {"group": "example.com", "resource": "widgets"}});
    api.create(MIGRATIONS, &json!({"metadata": {"name": "m"}, "spec": spec})).await;
    eventually("the migration has succeeded", async || {
        condition(&api.get(&format!("{MIGRATIONS}/m")).await.1, "Succeeded")["status"] == "True"
    })
    .await;

    let stored = world.stored("/registry/example.com/widgets/default/a").await.unwrap();
    assert_eq!(xebec_api::codec::decode_any(&stored).unwrap()["apiVersion"], "example.com/v2");
    assert_eq!(condition(&api.get(&path).await.1, "StorageMigrating")["reason"], "MigrationSucceeded");
    assert_eq!(set_versions(&[&second]).await, StatusCode::OK);
}
