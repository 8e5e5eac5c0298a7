//! The real kubelet on a hollow runtime: no root, no containers, no API server.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use xebec_node::{
    hollow::HollowRuntime,
    kubelet::{HostKind, Kubelet, PodUpdate, Settings},
    objects::{NoObjects, Tokens},
    volumes::{HollowVolumes, Mounts, VolumeError, Volumes},
};
use xebec_node_core::env::{DownwardValues, Objects};

const WAIT_MAX: Duration = Duration::from_secs(20);

fn kubelet(stop: &CancellationToken) -> Arc<Kubelet> {
    kubelet_with(Arc::new(HollowVolumes), stop)
}

fn kubelet_with(volumes: Arc<dyn Volumes>, stop: &CancellationToken) -> Arc<Kubelet> {
    let runtime = HollowRuntime::default();
    runtime.set_pod_cidr("10.244.9.0/24".parse().unwrap());
    let settings = Settings::new(
        "h".into(),
        [127, 0, 0, 1].into(),
        "/nonexistent".into(),
        Arc::new(runtime),
        volumes,
        Arc::new(NoObjects),
    );
    Kubelet::start(
        Settings { host: HostKind::Hollow, cpu_milli: 1000, memory_bytes: 1 << 30, ..settings },
        stop.clone(),
    )
}

fn pod(index: usize) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": format!("p{index}"), "namespace": "d", "uid": format!("u{index}")},
        "spec": {"containers": [{"name": "c", "image": "any:1", "readinessProbe": {"httpGet": {"port": 80}}}],
            "volumes": [{"name": "v", "configMap": {"name": "none"}}]},
    }))
    .unwrap()
}

async fn wait(what: &str, holds: impl Fn() -> bool) {
    let found = tokio::time::timeout(WAIT_MAX, async {
        let mut tick = tokio::time::interval(Duration::from_millis(10));
        while !holds() {
            tick.tick().await;
        }
    });
    assert!(found.await.is_ok(), "never: {what}");
}

#[tokio::test]
async fn hollow_pods_become_ready_with_addresses_of_their_own_and_go_when_deleted() {
    let stop = CancellationToken::new();
    let kubelet = kubelet(&stop);
    for index in 0..20 {
        kubelet.update(PodUpdate { pod: Arc::new(pod(index)), gone: false });
    }
    let ready = |pod: &Pod| {
        let status = pod.status.clone().unwrap_or_default();
        status.phase.as_deref() == Some("Running")
            && status.conditions.iter().flatten().any(|found| found.type_ == "Ready" && found.status == "True")
    };
    wait("all pods ready", || kubelet.pods().iter().all(|pod| ready(pod)) && kubelet.pods().len() == 20).await;
    let ips: std::collections::BTreeSet<_> =
        kubelet.pods().iter().filter_map(|pod| pod.status.as_ref()?.pod_ip.clone()).collect();
    assert_eq!(ips.len(), 20, "{ips:?}");
    for index in 0..20 {
        kubelet.update(PodUpdate { pod: Arc::new(pod(index)), gone: true });
    }
    wait("all pods gone", || kubelet.pods().is_empty()).await;
    stop.cancel();
}

#[tokio::test]
async fn a_running_pod_takes_new_resources_and_visitors() {
    let stop = CancellationToken::new();
    let kubelet = kubelet(&stop);
    let send = |cpu: &str, ephemeral: serde_json::Value| {
        let resources = json!({"requests": {"cpu": cpu}});
        let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
        let pod = json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {
                "containers": [{"name": "c", "image": "any:1", "resources": resources, "ports": ports}],
                "ephemeralContainers": ephemeral,
            },
        });
        kubelet.update(PodUpdate { pod: Arc::new(serde_json::from_value(pod).unwrap()), gone: false });
    };

    // What the status says of a place in it.
    let told = |uid: &str, path: &str| {
        let pods = kubelet.pods();
        let found = pods.iter().find(|pod| pod.metadata.uid.as_deref() == Some(uid));
        let status = serde_json::to_value(found.and_then(|pod| pod.status.as_ref())).unwrap();
        status.pointer(path).and_then(|value| value.as_str()).unwrap_or_default().to_owned()
    };
    let cpu = "/containerStatuses/0/resources/requests/cpu";

    send("100m", json!([]));
    wait("the pod runs", || told("u", cpu) == "100m").await;
    let id = told("u", "/containerStatuses/0/containerID");

    send("200m", json!([{"name": "debugger", "image": "any:1", "targetContainerName": "c"}]));
    wait("more processor", || told("u", cpu) == "200m").await;
    wait("a visitor", || !told("u", "/ephemeralContainerStatuses/0/state/running/startedAt").is_empty()).await;
    assert_eq!(told("u", "/containerStatuses/0/containerID"), id, "the container was not replaced");

    send("2", json!([]));
    wait("too much is refused", || told("u", "/conditions/0/reason") == "Infeasible").await;
    assert_eq!(told("u", cpu), "200m");

    let rival = json!({
        "metadata": {"name": "r", "namespace": "d", "uid": "r"},
        "spec": {"containers": [{"name": "c", "image": "any:1", "ports": [{"containerPort": 1, "hostPort": 8080}]}]},
    });
    kubelet.update(PodUpdate { pod: Arc::new(serde_json::from_value(rival).unwrap()), gone: false });
    wait("a taken port is refused", || told("r", "/reason") == "NodePorts").await;

    stop.cancel();
}

#[tokio::test]
async fn a_pod_with_a_field_that_is_not_enforced_fails_with_its_name() {
    let stop = CancellationToken::new();
    let kubelet = kubelet(&stop);
    let mut pod = pod(0);
    pod.spec.as_mut().unwrap().volumes = serde_json::from_str(r#"[{"name": "v", "iscsi": {}}]"#).unwrap();
    kubelet.update(PodUpdate { pod: Arc::new(pod), gone: false });
    let status = || kubelet.pods()[0].status.clone().unwrap_or_default();
    wait("the pod fails", || status().phase.as_deref() == Some("Failed")).await;
    assert!(status().message.unwrap().contains("spec.volumes.iscsi"));
    stop.cancel();
}

#[tokio::test]
async fn a_pod_with_a_claim_runs_without_a_driver() {
    let stop = CancellationToken::new();
    let kubelet = kubelet(&stop);
    let mut pod = pod(0);
    let spec = pod.spec.as_mut().unwrap();
    spec.resource_claims = serde_json::from_str(r#"[{"name": "gpu", "resourceClaimName": "c"}]"#).unwrap();
    spec.containers[0].resources = serde_json::from_str(r#"{"claims": [{"name": "gpu"}]}"#).unwrap();

    kubelet.update(PodUpdate { pod: Arc::new(pod), gone: false });
    wait("the pod runs", || xebec_node_core::pod::phase(&kubelet.pods()[0]) == "Running").await;
    stop.cancel();
}

/// Panics for a pod that has labels.
struct DefectiveVolumes;

#[async_trait::async_trait]
impl Volumes for DefectiveVolumes {
    async fn mount(&self, _: &Pod, _: &Objects, _: &Tokens, _: &DownwardValues) -> Result<Mounts, VolumeError> {
        Ok(Mounts::new())
    }

    async fn unmount(&self, pod: &Pod) -> Result<(), VolumeError> {
        assert!(pod.metadata.labels.is_none(), "a defect");
        Ok(())
    }
}

#[tokio::test]
async fn a_panic_fails_one_pod_until_that_is_changed() {
    let stop = CancellationToken::new();
    let kubelet = kubelet_with(Arc::new(DefectiveVolumes), &stop);
    let send = |pod| kubelet.update(PodUpdate { pod: Arc::new(pod), gone: false });
    let runs = |name| kubelet.pod("d", name).is_some_and(|pod| xebec_node_core::pod::phase(&pod) == "Running");
    let mut defective = pod(0);
    defective.metadata.labels = Some(Default::default());

    let delete = |pod| kubelet.update(PodUpdate { pod: Arc::new(pod), gone: true });
    delete(defective);
    wait("the panic is counted", || xebec_metrics::encode(&["xebec_panics_"]).contains("component=\"node\"")).await;
    send(pod(1));
    wait("the other pod runs", || runs("p1")).await;
    assert!(kubelet.pod("d", "p0").is_some());

    delete(pod(0));
    wait("the changed pod goes", || kubelet.pod("d", "p0").is_none()).await;
    stop.cancel();
}

#[tokio::test]
async fn the_pod_of_an_ordinary_chart_runs() {
    let stop = CancellationToken::new();
    let kubelet = kubelet(&stop);
    let spec = json!({
        "hostNetwork": true,
        "securityContext": {"runAsNonRoot": true},
        "initContainers": [{"name": "i", "image": "any"}],
        "containers": [{"name": "c", "image": "any", "envFrom": [{"configMapRef": {"name": "settings"}}]}],
    });
    kubelet.update(PodUpdate {
        pod: Arc::new(Pod { spec: serde_json::from_value(spec).unwrap(), ..pod(0) }),
        gone: false,
    });

    let status = || kubelet.pods()[0].status.clone().unwrap_or_default();
    wait("the pod runs", || status().phase.as_deref() == Some("Running")).await;
    assert_ne!(status().pod_ip, status().host_ip, "a loopback address is no valid endpoint");
    stop.cancel();
}
