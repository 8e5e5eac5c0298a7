//! Nothing is deleted or undone on stale or missing knowledge, and nothing waits for an event that never comes.

use std::time::Duration;

use http::Method;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use xebec_controllers_core::Action;

use crate::{
    accounts_tests::populate,
    controllers::{ALL_CONTROLLERS, synced},
    engine::{Controller, Decide, RESYNC_PERIOD},
    engine_tests::{creations, replica_set, run_dry, start},
    fake::{Fake, HELD, TERMINATING},
};

fn controller(name: &str) -> &'static Controller {
    ALL_CONTROLLERS.iter().find(|controller| controller.name == name).unwrap()
}

/// Advances the paused clock, and lets every task run after each second.
pub(crate) async fn pass(seconds: u64) {
    for _ in 0..seconds {
        tokio::time::advance(Duration::from_secs(1)).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_creates_no_pods_for_a_set_whose_deletion_it_missed() {
    let fake = Fake::new();
    fake.put("replicasets", "a", replica_set(3));
    let cluster = start(&fake, &[]);
    run_dry().await;

    fake.hold(true);
    fake.remove("replicasets", "a", "web");
    let elected = cluster.elect(controller("replicaset-controller"));
    pass(10).await;

    assert!(elected.queue().is_open());
    assert_eq!(fake.of("pods").len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_cannot_catch_up_stops_only_the_controllers_that_read_it() {
    let fake = Fake::new();
    let cluster = start(&fake, &[]);
    run_dry().await;

    fake.fail(Some((Method::GET, "deployments")));
    let elected = ["deployment-controller", "replicaset-controller"].map(|name| cluster.elect(controller(name)));
    let have_started = || elected.each_ref().map(|each| each.queue().is_open());
    pass(60).await;
    assert_eq!(have_started(), [false, true]);

    fake.fail(None);
    pass(10).await;
    assert_eq!(have_started(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn the_resync_corrects_a_missed_change_and_counts_it() {
    static WITHOUT_HANDLERS: Controller = Controller {
        name: "test-controller",
        synced: synced!(nodes),
        wake: |_, _| {},
        keys: |context| context.informers.nodes.keys(),
        decide: Decide::Cached(|context, key, _| {
            let node = context.informers.nodes.get(key).filter(|node| node.metadata.labels.is_none());
            node.map(|node| Action::patch(&*node, json!({ "metadata": { "labels": { "a": "b" } } })))
                .into_iter()
                .collect()
        }),
        concurrent: false,
    };
    let fake = Fake::new();
    fake.put("nodes", "", json!({ "metadata": { "name": "early" } }));
    let cluster = start(&fake, &[]);
    cluster.elect(&WITHOUT_HANDLERS);
    pass(10).await;

    fake.put("nodes", "", json!({ "metadata": { "name": "missed" } }));
    pass(3 * RESYNC_PERIOD.as_secs()).await;

    assert!(fake.of("nodes").iter().all(|node| node["metadata"]["labels"]["a"] == "b"));
    let metrics = cluster.context.metrics.encode();
    assert!(metrics.contains("xebec_controller_resync_corrections_total{name=\"test-controller\"} 1\n"), "{metrics}");
}

/// The simulation has no scenario for some controllers. None may repeat a write, not even of an object that a finalizer holds.
#[tokio::test(start_paused = true)]
async fn the_resync_finds_nothing_to_correct_in_any_controller() {
    let fake = Fake::new();
    populate(&fake);
    let held = json!({ "name": HELD, "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0, "finalizers": ["a/b"] });
    fake.put("pods", "a", json!({ "metadata": held, "spec": { "containers": [], "nodeName": "gone" } }));
    let names: Vec<_> = ALL_CONTROLLERS.iter().map(|controller| controller.name).collect();
    let cluster = start(&fake, &names);
    pass(3 * RESYNC_PERIOD.as_secs()).await;

    let corrected = cluster.loops.iter().filter(|each| each.queue().corrections().get() > 0);
    assert_eq!(corrected.map(|each| each.name()).collect::<Vec<_>>(), [""; 0]);
}

fn managed_endpoints(name: &str, age: SignedDuration) -> Value {
    let labels = json!({ "endpoints.kubernetes.io/managed-by": "endpoint-controller" });
    json!({ "metadata": { "name": name, "labels": labels, "creationTimestamp": (Timestamp::now() - age).to_string() } })
}

#[tokio::test(start_paused = true)]
async fn restored_endpoints_wait_for_their_service_also_across_a_failover() {
    let fake = Fake::new();
    fake.put("endpoints", "a", managed_endpoints("left-over", SignedDuration::from_hours(2)));
    fake.put("endpoints", "a", managed_endpoints("before-election", SignedDuration::from_mins(1)));
    let _cluster = start(&fake, &["endpoints-controller"]);
    run_dry().await;

    fake.put("endpoints", "a", managed_endpoints("during-term", SignedDuration::ZERO));
    pass(10).await;

    let names: Vec<_> = fake.of("endpoints").iter().map(|endpoints| endpoints["metadata"]["name"].clone()).collect();
    assert_eq!(names, ["before-election", "during-term"]);
}

#[tokio::test(start_paused = true)]
async fn the_collector_finds_a_resource_that_no_event_announces() {
    let fake = Fake::new();
    let _cluster = start(&fake, &["garbage-collector-controller"]);
    pass(10).await;

    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone" });
    fake.put("widgets", "a", json!({ "metadata": { "name": "w", "ownerReferences": [owner] } }));
    fake.serve_widgets();
    fake.wait_for("the Widget is collected", |fake| fake.of("widgets").is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_volume_follows_its_pod_after_a_refused_attachment() {
    let fake = Fake::new();
    let annotations = json!({ "volumes.kubernetes.io/controller-managed-attach-detach": "true" });
    for name in ["first", "second"] {
        fake.put("nodes", "", json!({ "metadata": { "name": name, "annotations": annotations } }));
    }
    fake.put(
        "persistentvolumeclaims",
        "a",
        json!({ "metadata": { "name": "c", "uid": "c" }, "spec": { "volumeName": "v" } }),
    );
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "csi": { "driver": "d", "volumeHandle": "h" },
        "claimRef": { "namespace": "a", "name": "c", "uid": "c" },
    });
    fake.put("persistentvolumes", "", json!({ "metadata": { "name": "v" }, "spec": spec }));
    let volumes = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "c" } }]);
    let pod = |node: &str| json!({ "metadata": { "name": node }, "spec": { "nodeName": node, "volumes": volumes } });

    fake.fail(Some((Method::POST, "volumeattachments")));
    fake.put("pods", "a", pod("first"));
    let _cluster = start(&fake, &["persistentvolume-attach-detach-controller"]);
    fake.wait_for("a refusal", |fake| fake.read(|state| state.log.iter().any(|line| line.ends_with("attachments"))))
        .await;

    fake.remove("pods", "a", "first");
    run_dry().await;
    fake.fail(None);
    fake.put("pods", "a", pod("second"));
    fake.wait_for("an attachment", |fake| !fake.of("volumeattachments").is_empty()).await;
    assert_eq!(fake.of("volumeattachments")[0]["spec"]["nodeName"], "second");
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_was_created_again_is_not_emptied() {
    let fake = Fake::new();
    let metadata = json!({ "name": "a", "uid": "old", "deletionTimestamp": "2026-01-01T00:00:00Z" });
    fake.put("namespaces", "", json!({ "metadata": metadata, "spec": { "finalizers": ["kubernetes"] } }));
    fake.put("configmaps", "a", json!({ "metadata": { "name": "c" } }));
    let deletions = |fake: &Fake| fake.read(|state| state.log.iter().filter(|line| line.starts_with("DELETE")).count());
    let _cluster = start(&fake, &["namespace-controller"]);
    pass(5).await;
    let before = deletions(&fake);
    assert!(before > 0);

    fake.hold(true);
    fake.put("namespaces", "", json!({ "metadata": { "name": "a", "uid": "new" } }));
    pass(25).await;
    assert_eq!(deletions(&fake), before);
}

#[tokio::test(start_paused = true)]
async fn pods_are_created_once_the_deletion_of_their_namespace_is_cancelled() {
    let fake = Fake::new();
    let metadata = json!({ "name": TERMINATING, "uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z" });
    fake.put("namespaces", "", json!({ "metadata": metadata }));
    fake.put("replicasets", TERMINATING, replica_set(1));
    let _cluster = start(&fake, &["replicaset-controller"]);
    pass(60).await;
    let refused = creations(&fake, "pods");

    fake.put("namespaces", "", json!({ "metadata": { "name": TERMINATING, "uid": "u" } }));
    pass(1).await;
    assert!(creations(&fake, "pods") > refused);
}

#[tokio::test(start_paused = true)]
async fn a_taint_that_was_removed_in_time_evicts_no_pod() {
    let fake = Fake::new();
    let spec = json!({ "taints": [{ "key": "k", "effect": "NoExecute" }] });
    for name in ["recovers", "stays"] {
        fake.put("nodes", "", json!({ "metadata": { "name": name }, "spec": spec }));
        let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 10 }]);
        fake.put(
            "pods",
            "a",
            json!({ "metadata": { "name": name }, "spec": { "nodeName": name, "tolerations": tolerations } }),
        );
    }
    let _cluster = start(&fake, &["taint-eviction-controller"]);
    run_dry().await;

    fake.hold(true);
    fake.put("nodes", "", json!({ "metadata": { "name": "recovers" } }));
    pass(20).await;

    let names: Vec<_> = fake.of("pods").iter().map(|pod| pod["metadata"]["name"].clone()).collect();
    assert_eq!(names, ["recovers"]);
}

/// The next reconcile may be of another template, and its ReplicaSet would exceed the surge.
#[tokio::test(start_paused = true)]
async fn a_deployment_waits_for_the_set_whose_creation_lost_its_response() {
    let fake = Fake::new();
    fake.put("deployments", "a", replica_set(1));
    let cluster = start(&fake, &[]);
    run_dry().await;

    fake.hold(true);
    fake.lose_responses_to_creations();
    cluster.elect(controller("deployment-controller"));
    pass(20).await;

    assert_eq!(creations(&fake, "replicasets"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_budget_is_counted_again_after_discovery_lacked_its_pods_owner() {
    let fake = Fake::new();
    let labels = json!({ "app": "web" });
    let owner = json!({ "apiVersion": "v1", "kind": "Widget", "name": "w", "uid": "w", "controller": true });
    fake.put("pods", "a", json!({ "metadata": { "name": "p", "labels": labels, "ownerReferences": [owner] } }));
    let spec = json!({ "maxUnavailable": 1, "selector": { "matchLabels": labels } });
    fake.put("poddisruptionbudgets", "a", json!({ "metadata": { "name": "b" }, "spec": spec }));
    let _cluster = start(&fake, &["disruption-controller"]);
    pass(10).await;

    let has_read_scale = || fake.read(|state| state.audit.iter().any(|request| request.ends_with("widgets/scale")));
    assert!(!has_read_scale());

    fake.serve_widgets();
    pass(40).await;
    assert!(has_read_scale());
}
