//! Rules that depend on what the runtime reads, remembers and is woken by.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::DeleteParams};
use serde_json::json;

use crate::{
    engine_tests::{run_dry, start},
    fake::Fake,
};

async fn delete_node(fake: &Fake, name: &str) {
    Api::<Node>::all(fake.client()).delete(name, &DeleteParams::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_has_events_when_it_comes_and_goes() {
    let has_event = |fake: &Fake, reason: &str| fake.of("events").iter().any(|event| event["reason"] == reason);
    let fake = Fake::new();
    fake.put("nodes", "", json!({ "metadata": { "name": "n" } }));
    let _cluster = start(&fake, &["node-lifecycle-controller"]);
    fake.wait_for("RegisteredNode", |fake| has_event(fake, "RegisteredNode")).await;

    delete_node(&fake, "n").await;
    fake.wait_for("RemovingNode", |fake| has_event(fake, "RemovingNode")).await;
}

#[tokio::test(start_paused = true)]
async fn a_mounted_volume_outlasts_the_deletion_of_its_node() {
    let fake = Fake::new();
    let status = json!({ "volumesInUse": ["kubernetes.io/csi/d^h"] });
    fake.put("nodes", "", json!({ "metadata": { "name": "n" }, "status": status }));
    let spec = json!({ "csi": { "driver": "d", "volumeHandle": "h" } });
    fake.put("persistentvolumes", "", json!({ "metadata": { "name": "v" }, "spec": spec }));
    let name = xebec_api::typed::csi::attachment_name("d", "h", "n");
    let spec = json!({ "attacher": "d", "nodeName": "n", "source": { "persistentVolumeName": "v" } });
    fake.put("volumeattachments", "", json!({ "metadata": { "name": name }, "spec": spec }));
    let _cluster = start(&fake, &["persistentvolume-attach-detach-controller"]);
    run_dry().await;

    delete_node(&fake, "n").await;
    run_dry().await;
    assert_eq!(fake.of("volumeattachments").len(), 1);

    tokio::time::advance(Duration::from_secs(361)).await;
    fake.wait_for("the volume is detached", |fake| fake.of("volumeattachments").is_empty()).await;
}
