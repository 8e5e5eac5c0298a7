use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use xebec_api::NEWEST_RELEASE_ANNOTATION;
use xebec_node_core::{
    cgroup::Limits,
    declared_features::FEATURES,
    env::{DownwardValues, Objects},
};

use super::{
    status_updates::STATUS_REPORT_PERIOD,
    version::{VERSION_PERIOD, VERSION_RETRY},
    *,
};
use crate::{
    fake_api::FakeApi,
    hollow::HollowRuntime,
    machine::Resources,
    objects::Tokens,
    volumes::{HollowVolumes, Mounts, VolumeError},
};

fn config() -> NodeConfig {
    NodeConfig {
        name: "n".into(),
        ip: IpAddr::from([127, 0, 0, 1]),
        secondary_ip: None,
        labels: Vec::new(),
        taints: Vec::new(),
        machine: Machine { capacity: Resources::new(), allocatable: Resources::new(), all_pods: Limits::weighted(0) },
        port: 0,
        lease_seconds: 40,
        view: ViewTracker::new(40),
        state: watch::channel(NodeState::default()).1,
        provider_id: None,
        external_cloud: false,
        declared_features: FEATURES.map(str::to_owned).into(),
        volumes: Arc::new(HollowVolumes),
    }
}

fn hedged(first: &kube::Client, others: &kube::Client) -> Arc<HedgedClient> {
    Arc::new(HedgedClient::new([first, others, others].map(Clone::clone), heartbeat_period(config().lease_seconds)))
}

#[tokio::test(start_paused = true)]
async fn heartbeats_reach_another_master_while_one_holds_them() {
    // It registers the node, and then answers no other write.
    let cut_off = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
        if request.method() == http::Method::PATCH {
            std::future::pending::<()>().await;
        }
        Ok::<_, std::convert::Infallible>(http::Response::new("{}".to_owned()))
    });
    let (api, healthy) = FakeApi::start();
    let client = hedged(&kube::Client::new(cut_off, "default"), &healthy);

    let nodes = Cache::fixed(Vec::<Node>::new());
    let running = run(config(), client, nodes, Arc::new(HollowRuntime::default()), CancellationToken::new());
    assert!(tokio::time::timeout(heartbeat_period(config().lease_seconds) * 2, running).await.is_err());

    let patches = &api.lock().patches;
    assert!(patches.iter().any(|patch| patch["spec"]["renewTime"].is_string()));
    assert!(patches.iter().any(|patch| patch["status"]["conditions"].is_array()));
}

#[tokio::test(start_paused = true)]
async fn a_node_follows_the_clusters_version_and_restores_its_annotation() {
    let (api, client) = FakeApi::start();
    let bare = json!({"metadata": {"name": "n"}});
    api.lock().objects.insert("/api/v1/nodes".into(), bare.clone());
    api.lock().objects.insert("/api/v1/nodes/n".into(), bare.clone());
    let nodes = Cache::<Node>::fixed([serde_json::from_value::<Node>(bare).unwrap()]);
    let runtime = Arc::new(HollowRuntime::default());
    let mut running = Box::pin(run(config(), hedged(&client, &client), nodes, runtime, CancellationToken::new()));
    let last_patched =
        |pointer: &str| api.lock().patches.iter().rev().find_map(|patch| patch.pointer(pointer).cloned());

    for release in [Release::OLDEST, Release::NEWEST] {
        api.lock().objects.insert("/version".into(), json!({"minor": release.minor().to_string()}));
        assert!(tokio::time::timeout(VERSION_PERIOD * 2, &mut running).await.is_err());
        assert_eq!(last_patched("/status/nodeInfo/kubeletVersion"), Some(json!(release.version())));
    }

    let newest = json!(Release::NEWEST.to_string());
    assert_eq!(api.lock().writes[0]["metadata"]["annotations"][NEWEST_RELEASE_ANNOTATION], newest);
    assert_eq!(last_patched("/metadata/annotations").unwrap()[NEWEST_RELEASE_ANNOTATION], newest);
}

#[tokio::test(start_paused = true)]
async fn a_node_reads_the_version_only_while_its_renewals_do_not_report_it() {
    let (api, client) = FakeApi::start();
    let bare = json!({"metadata": {"name": "n"}});
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n";
    api.lock().objects.extend(["/api/v1/nodes", "/api/v1/nodes/n", lease].map(|path| (path.into(), bare.clone())));
    api.lock().objects.insert("/version".into(), json!({"minor": Release::OLDEST.minor().to_string()}));
    api.lock().headers.insert(xebec_api::MINOR_VERSION_HEADER, Release::NEWEST.minor().into());

    let nodes = Cache::<Node>::fixed([serde_json::from_value::<Node>(bare).unwrap()]);
    let runtime = Arc::new(HollowRuntime::default());
    let mut running = Box::pin(run(config(), hedged(&client, &client), nodes, runtime, CancellationToken::new()));
    let mut versions_written = async || {
        assert!(tokio::time::timeout(VERSION_PERIOD * 2, &mut running).await.is_err());
        let patches = std::mem::take(&mut api.lock().patches);
        let written = patches.iter().filter_map(|patch| patch.pointer("/status/nodeInfo/kubeletVersion").cloned());
        let mut versions = Vec::from_iter(written);
        versions.dedup();
        versions
    };

    assert_eq!(versions_written().await.last(), Some(&json!(Release::NEWEST.version())));
    assert_eq!(versions_written().await, [json!(Release::NEWEST.version())]);

    api.lock().headers.clear();
    assert_eq!(versions_written().await.last(), Some(&json!(Release::OLDEST.version())));
}

const DISK: &str = "kubernetes.io/csi/d^h";

struct OneDisk;

#[async_trait::async_trait]
impl Volumes for OneDisk {
    async fn mount(&self, _: &Pod, _: &Objects, _: &Tokens, _: &DownwardValues) -> Result<Mounts, VolumeError> {
        Ok(Mounts::new())
    }

    async fn unmount(&self, _: &Pod) -> Result<(), VolumeError> {
        Ok(())
    }

    fn disks_in_use(&self) -> Vec<String> {
        vec![DISK.to_owned()]
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_created_again_is_never_ready_without_its_mounted_disks() {
    let (api, client) = FakeApi::start();
    let bare = json!({"metadata": {"name": "n"}});
    api.lock().objects.extend(["/api/v1/nodes", "/api/v1/nodes/n"].map(|path| (path.into(), bare.clone())));
    let config = NodeConfig { volumes: Arc::new(OneDisk), ..config() };

    let nodes = Cache::fixed(Vec::<Node>::new());
    let running =
        run(config, hedged(&client, &client), nodes, Arc::new(HollowRuntime::default()), CancellationToken::new());
    assert!(tokio::time::timeout(STATUS_REPORT_PERIOD, running).await.is_err());

    let api = api.lock();
    let first_update = api.patches.iter().find(|patch| patch["status"]["conditions"].is_array()).unwrap();
    for written in [&api.writes[0], first_update] {
        assert_eq!(written["status"]["volumesInUse"], json!([DISK]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_node_is_not_registered_again() {
    // The creation succeeds, and every later request finds no Node.
    let (api, client) = FakeApi::start();
    api.lock().objects.insert("/api/v1/nodes".into(), json!({}));

    let nodes = Cache::fixed(Vec::<Node>::new());
    let running =
        run(config(), hedged(&client, &client), nodes, Arc::new(HollowRuntime::default()), CancellationToken::new());
    assert!(tokio::time::timeout(STATUS_REPORT_PERIOD * 2, running).await.is_err());

    assert!(api.lock().patches.iter().any(|patch| patch["status"].is_object()));
    assert_eq!(api.lock().writes.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn features_that_are_dropped_are_written_again_only_when_the_version_is_raised() {
    // No patch is applied, as if the features were always dropped.
    let (api, client) = FakeApi::start();
    let node = json!({"metadata": {"name": "n"}, "status": {}});
    let serve = |release: Release| {
        api.lock().objects.insert("/version".into(), json!({"minor": release.minor().to_string()}));
    };
    api.lock().objects.insert("/api/v1/nodes".into(), node.clone());
    api.lock().objects.insert("/api/v1/nodes/n".into(), node.clone());
    serve(Release::OLDEST);

    let nodes = Cache::<Node>::fixed([serde_json::from_value::<Node>(node).unwrap()]);
    let runtime = Arc::new(HollowRuntime::default());
    let mut running = Box::pin(run(config(), hedged(&client, &client), nodes, runtime, CancellationToken::new()));
    let mut declarations_within = async |time: Duration| {
        assert!(tokio::time::timeout(time, &mut running).await.is_err());
        let patches = std::mem::take(&mut api.lock().patches);
        patches.iter().filter(|patch| patch["status"]["declaredFeatures"] == json!(FEATURES)).count()
    };

    assert!(declarations_within(VERSION_RETRY).await > 0);
    assert_eq!(declarations_within(VERSION_RETRY * 4).await, 0);

    serve(Release::NEWEST);
    assert_eq!(declarations_within(VERSION_RETRY * 3).await, 3);
    assert_eq!(declarations_within(VERSION_RETRY * 4).await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_published_gate_decides_whether_missing_features_are_written_again() {
    for is_on in [false, true] {
        // No patch is applied.
        let (api, client) = FakeApi::start();
        let node = json!({"metadata": {"name": "n"}, "status": {}});
        let serve = |path: &str, body| api.lock().objects.insert(path.into(), body);
        let publish = |release: Release, is_on: bool| {
            serve("/version", json!({"minor": release.minor().to_string()}));
            let gates = json!({"NodeDeclaredFeatures": is_on});
            serve(xebec_client::features::PATH, json!({"version": release.to_string(), "gates": gates}));
        };
        serve("/api/v1/nodes", node.clone());
        serve("/api/v1/nodes/n", node.clone());
        publish(Release::OLDEST, false);

        let nodes = Cache::<Node>::fixed([serde_json::from_value::<Node>(node).unwrap()]);
        let runtime = Arc::new(HollowRuntime::default());
        let mut running = Box::pin(run(config(), hedged(&client, &client), nodes, runtime, CancellationToken::new()));
        assert!(tokio::time::timeout(VERSION_RETRY, &mut running).await.is_err());

        api.lock().patches.clear();
        publish(Release::NEWEST, is_on);
        assert!(tokio::time::timeout(VERSION_RETRY * 4, &mut running).await.is_err());

        // One write has the new `kubeletVersion`.
        let writes = api.lock().patches.iter().filter(|patch| patch["status"].is_object()).count();
        assert_eq!(writes > 1, is_on, "{writes} writes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_restores_its_own_fields_and_leaves_those_of_others() {
    let foreign = json!({"capacity": {"example.com/a": "1"}, "conditions": [{"type": "Other", "status": "True"}]});
    let own = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});

    for (changed, is_restored) in [(foreign, false), (own, true)] {
        let (api, client) = FakeApi::start();
        api.lock()
            .objects
            .extend(["/api/v1/nodes", "/api/v1/nodes/n"].map(|path| (path.into(), json!({"status": {}}))));
        let watched = serde_json::from_value::<Node>(json!({"metadata": {"name": "n"}, "status": changed})).unwrap();
        let runtime = Arc::new(HollowRuntime::default());
        let mut running = Box::pin(run(
            config(),
            hedged(&client, &client),
            Cache::fixed([watched]),
            runtime,
            CancellationToken::new(),
        ));
        assert!(tokio::time::timeout(CHECK_PERIOD * 6, &mut running).await.is_err());

        api.lock().patches.clear();
        assert!(tokio::time::timeout(CHECK_PERIOD * 3, &mut running).await.is_err());
        let patches = &api.lock().patches;
        assert_eq!(patches.iter().any(|patch| patch["status"].is_object()), is_restored);
        assert!(patches.iter().any(|patch| patch["metadata"]["labels"]["kubernetes.io/os"] == "linux"));
    }
}
