//! The controllers on their engine, against the in-memory API server.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use xebec_client::{ObjectKey, Recorder};

use crate::{
    context::{Context, Settings},
    controllers,
    engine::{Controller, ControllerLoop},
    execute::Executor,
    fake::{Fake, PROCESS},
    informers::Informers,
};

pub(crate) struct Cluster {
    fake: Fake,
    stop: CancellationToken,
    pub(crate) context: Arc<Context>,
    pub(crate) loops: Vec<Arc<ControllerLoop>>,
}

impl Cluster {
    /// Elects this process, whose caches are running, and starts a controller.
    pub(crate) fn elect(&self, controller: &'static Controller) -> Arc<ControllerLoop> {
        self.context.informers.catch_up();
        let recorder = Recorder::start(self.fake.client(), "test", "test", self.stop.clone());
        let executor = Executor::new(controller.name, |_| Ok::<_, ()>(self.fake.client()), recorder, None).unwrap();

        let elected = ControllerLoop::new(controller, &self.context);
        tokio::spawn(Arc::clone(&elected).lead(executor, 1, self.stop.clone()));
        elected
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Starts the named controllers against an API in memory.
pub(crate) fn start(fake: &Fake, names: &[&str]) -> Cluster {
    let stop = CancellationToken::new();
    let client = fake.client();
    let context = Context::new(
        Informers::open(&xebec_client::SharedCaches::default(), &client, Default::default(), &stop),
        Settings {
            root_ca: Some("PEM".into()),
            fills_tokens: true,
            signs: true,
            signing_validity_max: Duration::from_secs(3600),
            reserved: Default::default(),
            node_grace: Duration::from_secs(40),
            node_startup_grace: Duration::from_secs(60),
            node_monitor_period: Duration::from_secs(5),
            eviction_limits: Default::default(),
            legacy_token_clean_up_period: Duration::from_secs(24 * 3600),
            cluster_cidr: Some("10.244.0.0/16".parse().unwrap()),
            service_cidr: None,
            node_mask: 24,
            secondary_cidr: None,
            cluster_dns: Some([10, 96, 0, 10].into()),
            local_volumes: true,
            volume_deletion_delay: Duration::ZERO,
            terminated_pods_max: 1,
            load_balancer_cidr: Some("192.0.2.0/24".parse().unwrap()),
            cloud: true,
        },
    );
    let recorder = Recorder::start(client.clone(), "test", "test", stop.clone());
    let authority = Arc::new(xebec_pki::Authority::create("test").unwrap());
    if names.contains(&"garbage-collector-controller") {
        context.garbage.follow_informers(&context.informers);
        tokio::spawn(Arc::clone(&context.garbage).watch(client, Arc::clone(&context.discovery), stop.clone()));
    }
    let chosen = |controller: &&&Controller| names.contains(&controller.name);
    let loops: Vec<_> = controllers::ALL_CONTROLLERS
        .iter()
        .filter(chosen)
        .map(|controller| ControllerLoop::new(controller, &context))
        .collect();
    for each in &loops {
        let client_as = |account: Option<&str>| Ok::<_, ()>(fake.client_as(account.unwrap_or(PROCESS)));
        let executor = Executor::new(each.name(), client_as, recorder.clone(), Some(Arc::clone(&authority))).unwrap();
        tokio::spawn(Arc::clone(each).lead(executor, 4, stop.clone()));
    }
    Cluster { fake: fake.clone(), stop, context, loops }
}

fn template() -> Value {
    json!({ "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [] } })
}

pub(crate) fn replica_set(replicas: i32) -> Value {
    json!({
        "metadata": { "name": "web", "generation": 1 },
        "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": "web" } }, "template": template() },
    })
}

pub(crate) fn creations(fake: &Fake, plural: &str) -> usize {
    let end = format!("/{plural}");
    fake.read(|state| state.log.iter().filter(|e| e.starts_with("POST") && e.ends_with(&end)).count())
}

/// Lets every task that can run do so.
pub(crate) async fn run_dry() {
    for _ in 0..2_000 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_cache_that_lags_creates_nothing_twice() {
    let fake = Fake::new();
    fake.put("replicasets", "a", replica_set(3));
    let cluster = start(&fake, &["replicaset-controller"]);
    fake.hold(true);
    // The log is written at once, watches hear nothing.
    for _ in 0..100 {
        run_dry().await;
        if creations(&fake, "pods") >= 3 {
            break;
        }
    }
    assert_eq!(creations(&fake, "pods"), 3);
    for _ in 0..3 {
        cluster.loops[0].queue().add(ObjectKey::new("a", "web"));
        run_dry().await;
    }
    assert_eq!(creations(&fake, "pods"), 3, "own creations are waited for");
    fake.hold(false);
    let counted = |fake: &Fake| fake.of("replicasets")[0]["status"]["replicas"] == 3;
    fake.wait_for("status counts three pods", counted).await;
    assert_eq!(creations(&fake, "pods"), 3);
}

#[tokio::test]
async fn a_deployment_becomes_pods_and_a_deleted_pod_is_replaced() {
    let fake = Fake::new();
    let cluster = start(&fake, &["deployment-controller", "replicaset-controller"]);
    let deployment = json!({
        "metadata": { "name": "web", "generation": 1 },
        "spec": { "replicas": 2, "selector": { "matchLabels": { "app": "web" } }, "template": template() },
    });
    fake.put("deployments", "a", deployment);
    fake.wait_for("two pods", |fake| fake.of("pods").len() == 2).await;
    let pod = fake.of("pods")[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let request = kube::Api::<k8s_openapi::api::core::v1::Pod>::namespaced(fake.client(), "a");
    request.delete(&pod, &kube::api::DeleteParams::default()).await.unwrap();
    fake.wait_for("a third pod made", |fake| creations(fake, "pods") == 3).await;
    fake.wait_for("two pods again", |fake| fake.of("pods").len() == 2).await;
    assert_eq!(creations(&cluster.fake, "replicasets"), 1);
}

#[tokio::test]
async fn nothing_is_done_after_leadership_ends() {
    let fake = Fake::new();
    let cluster = start(&fake, &["serviceaccount-controller"]);
    fake.put("namespaces", "", json!({ "metadata": { "name": "one" } }));
    fake.wait_for("an account", |fake| fake.of("serviceaccounts").len() == 1).await;
    fake.wait_for("a root certificate", |fake| fake.of("configmaps").len() == 1).await;
    cluster.stop.cancel();
    run_dry().await;
    fake.put("namespaces", "", json!({ "metadata": { "name": "two" } }));
    run_dry().await;
    assert_eq!(fake.of("serviceaccounts").len(), 1);
}

#[tokio::test]
async fn nodes_that_come_together_get_different_ranges() {
    let fake = Fake::new();
    let _cluster = start(&fake, &["node-ipam-controller"]);
    for index in 0..20 {
        fake.put("nodes", "", json!({ "metadata": { "name": format!("n{index}") } }));
    }
    let ranges = |fake: &Fake| -> std::collections::BTreeSet<String> {
        let nodes = fake.of("nodes");
        nodes.iter().filter_map(|node| node["spec"]["podCIDR"].as_str()).map(str::to_owned).collect()
    };
    fake.wait_for("twenty ranges", |fake| ranges(fake).len() == 20).await;
}

#[tokio::test]
async fn a_cron_job_runs_what_is_due_once() {
    let fake = Fake::new();
    let created = jiff::Timestamp::now().checked_sub(jiff::SignedDuration::from_hours(25)).unwrap().to_string();
    let cron_job = json!({
        "metadata": { "name": "tidy", "creationTimestamp": created },
        "spec": { "schedule": "@daily", "jobTemplate": { "spec": { "template": template() } } },
    });
    fake.put("cronjobs", "a", cron_job);
    let _cluster = start(&fake, &["cronjob-controller"]);
    let noted = |fake: &Fake| fake.of("cronjobs")[0]["status"]["active"][0]["kind"] == "Job";
    fake.wait_for("a job that the status names", noted).await;
    assert_eq!(creations(&fake, "jobs"), 1);
}

#[tokio::test]
async fn claims_and_volumes_find_each_other() {
    let fake = Fake::new();
    let _cluster = start(&fake, &["persistentvolume-binder-controller", "persistentvolume-protection-controller"]);
    let spec = |size: &str| json!({ "accessModes": ["ReadWriteOnce"], "capacity": { "storage": size }, "hostPath": { "path": "/v" } });
    fake.put("persistentvolumes", "", json!({ "metadata": { "name": "small" }, "spec": spec("1Gi") }));
    let resources = json!({ "requests": { "storage": "2Gi" } });
    let claim =
        json!({ "metadata": { "name": "c" }, "spec": { "accessModes": ["ReadWriteOnce"], "resources": resources } });
    fake.put("persistentvolumeclaims", "a", claim);
    fake.put("persistentvolumes", "", json!({ "metadata": { "name": "big" }, "spec": spec("5Gi") }));
    let bound = |fake: &Fake| {
        let (claims, volumes) = (fake.of("persistentvolumeclaims"), fake.of("persistentvolumes"));
        let phases = [&claims[0], &volumes[0], &volumes[1]].map(|object| object["status"]["phase"].clone());
        claims[0]["spec"]["volumeName"] == "big" && phases == ["Bound", "Bound", "Available"]
    };
    fake.wait_for("the claim and the volume that fits are bound", bound).await;
}

#[tokio::test]
async fn endpoints_are_deleted_with_their_service_and_standalone_ones_stay() {
    let fake = Fake::new();
    fake.put("endpoints", "a", json!({ "metadata": { "name": "standalone" } }));
    fake.put("services", "a", json!({ "metadata": { "name": "web" }, "spec": { "selector": { "app": "web" } } }));
    let _cluster = start(&fake, &["endpoints-controller"]);
    fake.wait_for("Endpoints for the Service", |fake| fake.of("endpoints").len() == 2).await;
    let services = kube::Api::<k8s_openapi::api::core::v1::Service>::namespaced(fake.client(), "a");
    services.delete("web", &kube::api::DeleteParams::default()).await.unwrap();
    fake.wait_for("its Endpoints are gone", |fake| fake.of("endpoints").len() == 1).await;
    assert_eq!(fake.of("endpoints")[0]["metadata"]["name"], "standalone");
}

#[tokio::test]
async fn slices_follow_a_nodes_change_of_zone() {
    let fake = Fake::new();
    let node = |zone: &str| json!({ "metadata": { "name": "n", "uid": "n", "labels": { "topology.kubernetes.io/zone": zone } } });
    fake.put("nodes", "", node("east"));
    let spec = json!({ "selector": { "app": "web" }, "trafficDistribution": "PreferClose" });
    fake.put("services", "a", json!({ "metadata": { "name": "web" }, "spec": spec }));
    let status = json!({ "podIP": "10.0.0.1", "conditions": [{ "type": "Ready", "status": "True" }] });
    let metadata = json!({ "name": "p", "labels": { "app": "web" } });
    fake.put(
        "pods",
        "a",
        json!({ "metadata": metadata, "spec": { "nodeName": "n", "containers": [] }, "status": status }),
    );
    let _cluster = start(&fake, &["endpointslice-controller"]);
    let is_in = |fake: &Fake, zone: &str| {
        let endpoints = fake.of("endpointslices").into_iter().map(|slice| slice["endpoints"][0].clone());
        endpoints
            .into_iter()
            .any(|endpoint| endpoint["zone"] == zone && endpoint["hints"]["forZones"][0]["name"] == zone)
    };
    fake.wait_for("an endpoint in the node's zone", |fake| is_in(fake, "east")).await;
    run_dry().await;
    fake.put("nodes", "", node("west"));
    fake.wait_for("the endpoint in the new zone", |fake| is_in(fake, "west")).await;
}

#[tokio::test(start_paused = true)]
async fn a_stuck_reconcile_fails_the_health_check_and_shows_in_the_metrics() {
    let cluster = start(&Fake::new(), &[]);
    let stuck = ControllerLoop::new(controllers::ALL_CONTROLLERS[0], &cluster.context);
    use xebec_client::Health as _;
    let health = crate::health::Health { context: Arc::clone(&cluster.context), loops: vec![Arc::clone(&stuck)] };
    cluster.context.metrics.leading.set(1);
    stuck.queue().add(ObjectKey::new("a", "ignored-by-a-standby"));
    let _open = stuck.queue().begin_term();
    for name in ["x", "x", "y"] {
        stuck.queue().add(ObjectKey::new("a", name));
    }
    let work = stuck.queue().next().await;
    assert_eq!(health.check("/healthz", true).1, "[+]replicaset-controller ok\nhealthz check passed\n");
    tokio::time::advance(Duration::from_secs(301)).await;
    let (status, text) = health.check("/healthz", false);
    assert!(status == 500 && text.starts_with("[-]replicaset-controller failed: reconciling a/x"), "{text}");
    let metrics = health.metrics();
    for (family, value) in [("adds_total", "2"), ("depth", "1"), ("longest_running_processor_seconds", "301")] {
        assert!(
            metrics.contains(&format!("workqueue_{family}{{name=\"replicaset-controller\"}} {value}")),
            "{metrics}"
        );
    }
    assert!(metrics.contains("leader_election_master_status{name=\"kube-controller-manager\"} 1"), "{metrics}");
    drop(work);
    assert_eq!(health.check("/healthz", false).1, "ok");
}
