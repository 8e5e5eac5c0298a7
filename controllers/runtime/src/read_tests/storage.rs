//! Volumes and devices.

use serde_json::json;
use xebec_api::typed::{csi::LOCAL_DRIVER, volume::SELECTED_NODE};

use super::{
    case::{Case, check},
    objects::{Stored, crowded, namespaced, node, object, patched, pod, wide},
};

fn claim() -> Stored {
    namespaced("persistentvolumeclaims", "own", json!({}))
}

fn local_class() -> Stored {
    let metadata = json!({ "annotations": { "local.xebec.io/default-on-use": "true" } });
    object("storageclasses", "local", json!({ "metadata": metadata, "provisioner": LOCAL_DRIVER }))
}

/// A claim for which the scheduler has selected a node.
fn scheduled_claim() -> Stored {
    let annotations = json!({ "volume.kubernetes.io/storage-provisioner": LOCAL_DRIVER, SELECTED_NODE: "n" });
    let spec = json!({ "storageClassName": "local", "resources": { "requests": { "storage": "1Gi" } } });
    patched(claim(), json!({ "metadata": { "annotations": annotations }, "spec": spec }))
}

fn gold_claims(name: &str) -> Vec<Stored> {
    vec![namespaced("persistentvolumeclaims", name, json!({ "volumeAttributesClassName": "gold" }))]
}

fn volume_cases() -> Vec<Case> {
    let ephemeral = json!({ "volumes": [{ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } }] });
    let mounting = json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "own" } }] });

    vec![
        Case::new("persistentvolume-binder-controller", crowded).when(claim()),
        Case::new("persistentvolume-attach-detach-controller", crowded).when(pod("own")).when(node()),
        Case::new("ephemeral-volume-controller", crowded)
            .when(namespaced("pods", "own", ephemeral))
            .writes("POST", "persistentvolumeclaims"),
        Case::new("persistentvolumeclaim-protection-controller", crowded)
            .when(pod("own"))
            .when(claim())
            .writes("PUT", "persistentvolumeclaims/own"),
        Case::new("persistentvolume-protection-controller", crowded)
            .when(object("persistentvolumes", "own", json!({})))
            .writes("PUT", "persistentvolumes/own"),
        Case::new("volumeattributesclass-protection-controller", gold_claims)
            .when(object("volumeattributesclasses", "gold", json!({ "driverName": "disk" })))
            .writes("PUT", "volumeattributesclasses/gold"),
        // A claim without a class reads the StorageClasses and the free volumes, since any may serve it.
        Case::new("local-volume-controller", crowded)
            .given(local_class())
            .when(claim())
            .when(namespaced("pods", "own", mounting))
            .writes("PATCH", "persistentvolumeclaims/own"),
        Case::new("local-volume-controller", wide)
            .given(local_class())
            .when(scheduled_claim())
            .writes("POST", "persistentvolumes"),
    ]
}

fn device_user(name: &str) -> Stored {
    patched(pod(name), json!({ "spec": { "resourceClaims": [{ "name": "gpu", "resourceClaimName": name }] } }))
}

/// Its pod and its pool have the same name.
fn allocated_claim(name: &str) -> Stored {
    let result = json!({ "driver": "gpu", "pool": name, "device": "d0" });
    let consumer = json!({ "resource": "pods", "name": name, "uid": name });
    let status = json!({ "allocation": { "devices": { "results": [result] } }, "reservedFor": [consumer] });
    object("resourceclaims", &format!("a/{name}"), json!({ "status": status }))
}

fn taint_rule(pool: &str, effect: &str) -> Stored {
    let spec =
        json!({ "deviceSelector": { "driver": "gpu", "pool": pool }, "taint": { "key": "k", "effect": effect } });
    object("devicetaintrules", pool, json!({ "metadata": { "generation": 1 }, "spec": spec }))
}

fn pools(name: &str) -> Vec<Stored> {
    let spec = json!({ "driver": "gpu", "pool": { "name": name }, "devices": [{ "name": "d0" }] });
    let slice = object("resourceslices", name, json!({ "spec": spec }));
    vec![slice, device_user(name), allocated_claim(name), taint_rule(name, "None")]
}

fn device_cases() -> Vec<Case> {
    let by_template = json!({ "resourceClaims": [{ "name": "gpu", "resourceClaimTemplateName": "own" }] });

    vec![
        Case::new("resourceclaim-controller", crowded)
            .when(namespaced("pods", "own", by_template))
            .when(namespaced("resourceclaimtemplates", "own", json!({ "spec": {} })))
            .writes("POST", "resourceclaims"),
        Case::new("resourceclaim-release-controller", pools).when(device_user("own")).when(allocated_claim("own")),
        // A rule that names no pool concerns all claims and slices, and reads them.
        Case::new("device-taint-eviction-controller", pools)
            .when(device_user("own"))
            .when(allocated_claim("own"))
            .when(taint_rule("own", "NoExecute"))
            .writes("DELETE", "pods/own"),
    ]
}

pub(super) fn cases() -> Vec<Case> {
    volume_cases().into_iter().chain(device_cases()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}
