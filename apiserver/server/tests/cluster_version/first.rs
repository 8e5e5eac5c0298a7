//! The version at which a store starts, and the objects of a later kubeadm cluster.

use super::{minor, set_version};
use crate::world::World;
use serde_json::json;
use xebec_api::{GroupVersionKind, codec};

const KEY: &str = "/registry/clusterversion";

/// A store that an API server without the version has used.
async fn world_with_data() -> World {
    let world = World::without_initial_version();
    let namespace = json!({"metadata": {"name": "kube-system", "uid": "1"}, "status": {"phase": "Active"}});
    let stored =
        codec::encode_envelope(&GroupVersionKind::new("", "v1", "Namespace"), &namespace).expect("a Namespace encodes");
    world.store("/registry/namespaces/kube-system", stored.into()).await;
    world
}

async fn recorded(world: &World) -> Option<String> {
    world.stored(KEY).await.map(|value| String::from_utf8(value).expect("the version is text"))
}

#[tokio::test]
async fn a_new_cluster_starts_at_the_newest_version_and_keeps_it() {
    let world = World::without_initial_version();
    assert_eq!(minor(&world.client(&world.server().await, Some("admin"))).await, "37");

    let later = world.server_with(&["--initial-kubernetes-version=1.35", "--imported-kubernetes-version=1.36"]).await;
    assert_eq!(minor(&world.client(&later, Some("admin"))).await, "37");
    assert_eq!(recorded(&world).await.as_deref(), Some("1.37"));
}

#[tokio::test]
async fn servers_that_start_at_once_agree_on_the_version_of_one_of_them() {
    let world = World::without_initial_version();
    let (first, second, third) = tokio::join!(
        world.server_with(&["--initial-kubernetes-version=1.36"]),
        world.server(),
        world.server_with(&["--initial-kubernetes-version=1.36"]),
    );

    let version = recorded(&world).await.unwrap();
    for url in [first, second, third] {
        assert_eq!(minor(&world.client(&url, Some("admin"))).await, version.trim_start_matches("1."));
    }
}

#[tokio::test]
async fn a_new_cluster_keeps_its_emulated_version_without_the_flag() {
    let world = World::without_initial_version();
    world.server_with(&["--emulated-version=1.36"]).await;

    assert_eq!(minor(&world.client(&world.server().await, Some("admin"))).await, "36");
}

#[tokio::test]
async fn data_without_a_version_stays_at_the_oldest() {
    let world = world_with_data().await;
    let url = world.server_with(&["--initial-kubernetes-version=1.37"]).await;

    assert_eq!(minor(&world.client(&url, Some("admin"))).await, "35");
    assert_eq!(recorded(&world).await, None);
}

#[tokio::test]
async fn what_a_later_kubeadm_cluster_stored_is_served_and_is_converted_before_the_version_is_lowered() {
    let world = world_with_data().await;
    let rule = json!({"deviceSelector": {"driver": "gpu.example.com"}, "taint": {"key": "a", "effect": "None"}});
    let objects = [
        ("resource.k8s.io", "devicetaintrules", "DeviceTaintRule", ["v1beta2", "v1alpha3"], rule),
        (
            "admissionregistration.k8s.io",
            "mutatingadmissionpolicybindings",
            "MutatingAdmissionPolicyBinding",
            ["v1", "v1beta1"],
            json!({"policyName": "absent"}),
        ),
    ];
    for (group, plural, kind, [imported, _], spec) in &objects {
        let object = json!({"metadata": {"name": "a", "uid": plural}, "spec": spec});
        let stored = codec::encode_envelope(&GroupVersionKind::new(*group, *imported, *kind), &object).unwrap();
        world.store(&format!("/registry/{plural}/a"), stored.into()).await;
    }

    let api = world.client(&world.server_with(&["--imported-kubernetes-version=1.37"]).await, Some("admin"));
    for (group, plural, _, _, spec) in &objects {
        assert_eq!(api.get(&format!("/apis/{group}/v1/{plural}/a")).await.1["spec"], *spec, "{plural}");
    }

    set_version(&api, "1.35").await;
    for (group, plural, _, [_, released], spec) in &objects {
        let stored = codec::decode_any(&world.stored(&format!("/registry/{plural}/a")).await.unwrap()).unwrap();
        assert_eq!(stored["apiVersion"], format!("{group}/{released}"));
        assert_eq!(stored["spec"], *spec, "{plural}");
    }
}

#[tokio::test]
async fn a_server_on_a_full_store_serves_before_it_can_repair_its_roles() {
    const ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:controller:pvc-protection-controller";
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    assert!(api.delete(ROLE).await.0.is_success());

    world.set_full(true).await;
    let scheduler = world.client(&world.server().await, Some("scheduler"));
    assert!(scheduler.get("/api/v1/pods").await.0.is_success());
    assert_eq!(api.get(ROLE).await.0, 404);

    world.set_full(false).await;
    crate::world::eventually("the role is repaired", async || api.get(ROLE).await.0.is_success()).await;
}
