//! Pods in a real containerd, without an API server. Needs root, and Debian's containerd, runc and CNI plugins.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crate::support::{Containerd, IMAGE};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use xebec_node::{
    cgroups::CgroupOptions,
    cri::CriRuntime,
    kubelet::{CtrImporter, ImageImporter, Kubelet, PodUpdate, Settings},
    objects::NoObjects,
    runtime::Runtime,
    volumes::HostVolumes,
};
use xebec_node_core::cgroup::{Driver, Limits};

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

fn kubelet(containerd: &Containerd, stop: &CancellationToken) -> (Arc<Kubelet>, Arc<dyn Runtime>) {
    let dir = containerd.dir.path();
    let runtime: Arc<dyn Runtime> = Arc::new(CriRuntime::connect(&containerd.socket()).unwrap());
    let data_dir = dir.join("data");
    let cgroup_root = format!("/xt-node-{}", std::process::id());
    let volumes = HostVolumes {
        pods_dir: data_dir.join("pods"),
        memory_dir: dir.join("memory"),
        cgroups: Some(("/sys/fs/cgroup".into(), cgroup_root.clone())),
    };
    let cgroups = CgroupOptions {
        mount: "/sys/fs/cgroup".into(),
        systemd_root: None,
        driver: None,
        all_pods: Limits::weighted(1000),
        pod_pids: Some(500),
        systemctl: "systemctl".into(),
    };
    let settings = Settings {
        cgroup_root,
        cluster_dns: vec!["10.96.0.10".parse().unwrap()],
        cpu_milli: 1000,
        memory_bytes: 1 << 30,
        importer: Some(Arc::new(CtrImporter::new(&dir.join("images"), &containerd.socket()))),
        cgroups: Some(cgroups),
        ..Settings::new(
            "n".into(),
            [127, 0, 0, 1].into(),
            data_dir,
            runtime.clone(),
            Arc::new(volumes),
            Arc::new(NoObjects),
        )
    };

    let kubelet = Kubelet::start(settings, stop.clone());
    tokio::spawn(kubelet.clone().watch_runtime(|_| None));
    (kubelet, runtime)
}

fn pod(name: &str, spec: Value) -> Pod {
    serde_json::from_value(
        json!({"metadata": {"name": name, "namespace": "d", "uid": format!("uid-{name}")}, "spec": spec}),
    )
    .unwrap()
}

fn state(pod: &Pod) -> Value {
    let status = pod.status.clone().unwrap_or_default();
    let container = status.container_statuses.unwrap_or_default().first().cloned();
    json!({
        "phase": status.phase,
        "ip": status.pod_ip,
        "ready": container.as_ref().map(|container| container.ready),
        "restarts": container.as_ref().map(|container| container.restart_count),
        "id": container.as_ref().and_then(|container| container.container_id.clone()),
        "state": container.and_then(|container| container.state),
    })
}

async fn wait(kubelet: &Kubelet, name: &str, what: &str, holds: impl Fn(&PodStatus) -> bool) -> Pod {
    let mut last = None;
    let found = tokio::time::timeout(WAIT_MAX, async {
        let mut tick = tokio::time::interval(POLL);
        loop {
            tick.tick().await;
            let pod = kubelet.pod("d", name);
            if let Some(pod) = &pod
                && pod.status.as_ref().is_some_and(&holds)
            {
                return (**pod).clone();
            }
            last = pod;
        }
    })
    .await;
    found.unwrap_or_else(|_| panic!("{name} never was {what}: {:#}", last.map(|pod| state(&pod)).unwrap_or_default()))
}

fn is_ready(status: &PodStatus) -> bool {
    status.container_statuses.iter().flatten().all(|container| container.ready)
        && status.phase.as_deref() == Some("Running")
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_run_restart_and_end_in_a_real_containerd() {
    tracing_subscriber::fmt().with_env_filter("xebec_node=debug").with_test_writer().init();
    let containerd = Containerd::start();
    let stop = CancellationToken::new();
    let (kubelet, runtime) = kubelet(&containerd, &stop);
    let web = pod(
        "web",
        json!({
            "terminationGracePeriodSeconds": 5,
            "initContainers": [{"name": "init", "image": IMAGE, "command": ["sh", "-c", "echo $WHO > /shared/who"],
                "env": [{"name": "WHO", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                "volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}],
            "containers": [{"name": "main", "image": IMAGE,
                "command": ["sh", "-c", "trap 'echo bye; exit 0' TERM; echo hello; while true; do sleep 0.1; done"],
                "readinessProbe": {"exec": {"command": ["cat", "/shared/who"]}, "periodSeconds": 1},
                "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
                "resources": {"limits": {"memory": "64Mi", "cpu": "500m"}}}],
            "volumes": [{"name": "shared", "emptyDir": {}}],
        }),
    );
    kubelet.update(PodUpdate { pod: Arc::new(web.clone()), gone: false });
    let running = wait(&kubelet, "web", "ready", is_ready).await;
    assert!(state(&running)["ip"].as_str().unwrap().starts_with("10.99.7."), "{:#}", state(&running));
    let id = state(&running)["id"].as_str().unwrap().trim_start_matches("containerd://").to_owned();

    let words = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
    let answer =
        runtime.exec(&id, words(&["cat", "/shared/who", "/etc/hosts", "/etc/resolv.conf"]), WAIT_MAX).await.unwrap();
    let text = String::from_utf8(answer.output).unwrap();
    assert!(text.starts_with("web\n") && text.contains("\tweb\n") && text.contains("nameserver 10.96.0.10"), "{text}");

    // An agent that restarts finds the pod as it is.
    stop.cancel();
    let stop = CancellationToken::new();
    let (kubelet, _) = self::kubelet(&containerd, &stop);
    kubelet.update(PodUpdate { pod: Arc::new(web.clone()), gone: false });
    let again = wait(&kubelet, "web", "ready again", is_ready).await;
    assert_eq!(state(&again)["id"], state(&running)["id"], "a restarted agent touches no container");

    // A killed process comes back as a new container, and its predecessor is told.
    runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    let restarted = wait(&kubelet, "web", "restarted", |status| {
        is_ready(status) && status.container_statuses.as_ref().unwrap()[0].restart_count == 1
    })
    .await;
    let container = restarted.status.unwrap().container_statuses.unwrap().remove(0);
    assert_eq!(container.last_state.unwrap().terminated.unwrap().exit_code, 137);

    // Deletion is graceful, and leaves nothing.
    let mut deleted = web.clone();
    deleted.metadata.deletion_timestamp = Some(serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap());
    deleted.metadata.deletion_grace_period_seconds = Some(5);
    let logs = containerd.dir.path().join("data/pods-logs/d_web_uid-web/main/1.log");
    let read = {
        let logs = logs.clone();
        tokio::spawn(async move { follow(&logs, "bye").await })
    };
    kubelet.update(PodUpdate { pod: Arc::new(deleted), gone: false });
    let log = read.await.unwrap();
    assert!(log.contains("stdout F hello") && log.contains("stdout F bye"), "{log}");
    gone(&kubelet, &runtime, "uid-web").await;
    assert!(!logs.exists() && !containerd.dir.path().join("data/pods/uid-web").exists());
    security_fields_and_termination_messages(&containerd, &kubelet, &runtime).await;
    pod_cgroups_follow_a_resize(&kubelet, &runtime).await;
    let info = runtime.info().await.unwrap();
    assert_eq!((info.name.as_str(), info.sandbox_image.as_deref()), ("containerd", Some("xebec.local/pause:1")));
    assert_eq!(info.cgroup_driver.or(info.likely_cgroup_driver), Some(Driver::Cgroupfs));
    let importer = CtrImporter::new(&containerd.dir.path().join("images"), &containerd.socket());
    assert!(importer.names().await.unwrap().contains(&IMAGE.to_owned()));
    stop.cancel();
}

/// On cgroup v1 the kernel rejects a container's CPU quota above its pod's, so the order of the writes matters.
async fn pod_cgroups_follow_a_resize(kubelet: &Arc<Kubelet>, runtime: &Arc<dyn Runtime>) {
    let file = |controller: &str, v1: &str, v2: &str| {
        let cgroup = format!("xt-node-{}/poduid-sized", std::process::id());
        let paths = [format!("/sys/fs/cgroup/{controller}/{cgroup}/{v1}"), format!("/sys/fs/cgroup/{cgroup}/{v2}")];
        paths.map(PathBuf::from).into_iter().find(|path| path.exists())
    };
    let sized = |cpu: &str| {
        let amounts = json!({"cpu": cpu, "memory": "64Mi"});
        let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "1000"],
            "resources": {"requests": amounts, "limits": amounts}});
        Arc::new(pod("sized", json!({"terminationGracePeriodSeconds": 0, "containers": [container]})))
    };
    for (cpu, quota) in [("300m", "30000"), ("600m", "60000"), ("200m", "20000")] {
        kubelet.update(PodUpdate { pod: sized(cpu), gone: false });
        wait(kubelet, "sized", cpu, |status| {
            json!(status)["containerStatuses"][0]["resources"]["limits"]["cpu"] == cpu
        })
        .await;
        follow(&file("cpu", "cpu.cfs_quota_us", "cpu.max").unwrap(), quota).await;
    }
    follow(&file("memory", "memory.limit_in_bytes", "memory.max").unwrap(), "67108864").await;
    follow(&file("pids", "pids.max", "pids.max").unwrap(), "500").await;
    kubelet.update(PodUpdate { pod: sized("200m"), gone: true });
    gone(kubelet, runtime, "uid-sized").await;
    assert_eq!(file("pids", "pids.max", "pids.max"), None);
}

/// Part of the test above, since a process can run only one [`Containerd`].
async fn security_fields_and_termination_messages(
    containerd: &Containerd,
    kubelet: &Arc<Kubelet>,
    runtime: &Arc<dyn Runtime>,
) {
    let host_dir = containerd.dir.path().join("host-volume");
    std::fs::create_dir(&host_dir).unwrap();
    let shell = |name: &str, script: &str, mut container: Value| {
        (container["name"], container["image"]) = (json!(name), json!(IMAGE));
        container["command"] = json!(["sh", "-c", script]);
        container
    };
    let mut job = pod(
        "job",
        json!({
            "restartPolicy": "Never",
            "containers": [
                shell("log", "echo -n DONE; false", json!({"terminationMessagePolicy": "FallbackToLogsOnError"})),
                shell("file", "echo -n $(id -u) > /dev/custom", json!({
                    "terminationMessagePath": "/dev/custom", "securityContext": {"runAsUser": 10000}})),
                shell("group", "echo -n $(id -u):$(id -g) > /dev/termination-log && echo kept > /part/file", json!({
                    "securityContext": {"runAsGroup": 2000},
                    "volumeMounts": [{"name": "host", "mountPath": "/part", "subPath": "a/b"}]})),
            ],
            "volumes": [{"name": "host", "hostPath": {"path": host_dir}}],
        }),
    );
    job.metadata.labels = Some([("io.kubernetes.pod.uid".to_owned(), "another".to_owned())].into());
    kubelet.update(PodUpdate { pod: Arc::new(job.clone()), gone: false });
    let ended = wait(kubelet, "job", "failed", |status| status.phase.as_deref() == Some("Failed")).await;
    let statuses = ended.status.unwrap().container_statuses.unwrap();
    let messages: Vec<_> = statuses.into_iter().filter_map(|status| status.state?.terminated?.message).collect();
    assert_eq!(messages, ["10000", "0:2000", "DONE"]);
    kubelet.update(PodUpdate { pod: Arc::new(job), gone: true });
    gone(kubelet, runtime, "uid-job").await;
    assert_eq!(std::fs::read_to_string(host_dir.join("a/b/file")).unwrap(), "kept\n");
    assert!(!containerd.dir.path().join("data/pods/uid-job").exists());
}

async fn follow(path: &Path, until: &str) -> String {
    let found = tokio::time::timeout(WAIT_MAX, async {
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        loop {
            tick.tick().await;
            let text = std::fs::read_to_string(path).unwrap_or_default();
            if text.contains(until) {
                return text;
            }
        }
    });
    found.await.expect("the log never said it")
}

async fn gone(kubelet: &Kubelet, runtime: &Arc<dyn Runtime>, uid: &str) {
    let empty = tokio::time::timeout(WAIT_MAX, async {
        let mut tick = tokio::time::interval(POLL);
        loop {
            tick.tick().await;
            let actual = runtime.observe(uid).await.unwrap();
            if kubelet.pods().is_empty() && actual.containers.is_empty() && actual.sandboxes.is_empty() {
                return;
            }
        }
    });
    empty.await.expect("something of the pod is left");
}
