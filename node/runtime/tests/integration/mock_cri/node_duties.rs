//! Eviction under pressure, static pods, shutdown and readiness during termination.

use std::{fs, time::Duration};

use serde_json::json;
use xebec_node::kubelet::{PodUpdate, Settings, evict_under_pressure};
use xebec_node_core::{
    eviction::{Policy, Signal, Threshold},
    shutdown::Schedule,
};

use crate::mock_cri::{Machine, pod, wait};

const CRITICAL: i32 = 2_000_000_000;

#[tokio::test]
async fn pressure_evicts_by_priority_spares_critical_pods_and_rejects_new_ones() {
    let machine = Machine::new();
    let agent = machine.start();
    for (name, priority) in [("high", 5), ("critical", CRITICAL), ("low", 1)] {
        agent.run(&pod(name, json!({"priority": priority, "containers": [{"name": name, "image": "app:1"}]}))).await;
    }
    let always = Policy { hard: [(Signal::Memory, Threshold::Bytes(1e18))].into(), ..Policy::default() };
    tokio::spawn(evict_under_pressure(agent.kubelet.clone(), always));
    agent.expect("high", "/phase", "Failed").await;
    assert_eq!(machine.state.lock().stops, [("low".to_owned(), 2), ("high".to_owned(), 2)]);
    assert_eq!([agent.status("low", "/reason"), agent.status("critical", "/phase")], ["Evicted", "Running"]);
    assert!(agent.status("low", "/conditions").to_string().contains("TerminationByKubelet"));
    agent.send(&pod("new", json!({})));
    agent.expect("new", "/message", "Pod was rejected: The node had condition: [MemoryPressure]. ").await;
}

#[tokio::test]
async fn a_shutdown_stops_critical_pods_last_each_within_its_period() {
    let machine = Machine::new();
    let agent = machine.start();
    for (name, priority) in [("critical", CRITICAL), ("ordinary", 0)] {
        let containers = json!([{"name": name, "image": "app:1"}]);
        agent
            .run(&pod(
                name,
                json!({"priority": priority, "terminationGracePeriodSeconds": 900, "containers": containers}),
            ))
            .await;
    }
    agent.kubelet.shut_down_in_stages(&Schedule::of_periods(Duration::from_secs(500), Duration::from_secs(100))).await;
    assert_eq!(machine.state.lock().stops, [("ordinary".to_owned(), 400), ("critical".to_owned(), 100)]);
    assert_eq!([agent.status("critical", "/phase"), agent.status("critical", "/reason")], ["Failed", "Terminated"]);
    agent.send(&pod("new", json!({})));
    agent.expect("new", "/reason", "NodeShutdown").await;
}

#[tokio::test]
async fn a_shutdown_by_priority_stops_each_stage_within_its_period() {
    let machine = Machine::new();
    let agent = machine.start();
    for (name, priority) in [("high", 5000), ("low", -1), ("middle", 10)] {
        let spec = json!({"priority": priority, "terminationGracePeriodSeconds": 900, "containers": [{"name": name}]});
        agent.run(&pod(name, spec)).await;
    }

    let schedule = Schedule::parse(&["0=300", "10=200", "1000=100"].map(String::from)).unwrap();
    agent.kubelet.shut_down_in_stages(&schedule).await;

    assert_eq!(json!(machine.state.lock().stops), json!([["low", 300], ["middle", 200], ["high", 100]]));
}

#[tokio::test]
async fn a_containers_back_off_has_the_nodes_maximum() {
    let machine = Machine::new();
    let restart_delay_max = jiff::SignedDuration::from_secs(7);
    let agent = machine.start_with(Settings { restart_delay_max, ..machine.settings() });

    agent.send(&pod("p", json!({"containers": [{"command": ["missing"]}]})));

    let message = "back-off 7s restarting failed container=c pod=p_d(p)";
    agent.expect("p", "/containerStatuses/0/state/waiting/message", message).await;
}

#[tokio::test]
async fn a_static_pod_follows_its_manifest_and_outlives_a_mistake_and_a_restart() {
    let machine = Machine::new();
    let dir = machine.path("manifests");
    fs::create_dir(&dir).unwrap();
    let write = |name: &str, image: &str| {
        let spec = format!("spec: {{containers: [{{name: c, image: '{image}'}}]}}");
        fs::write(
            dir.join(name),
            format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: d}}\n{spec}"),
        )
        .unwrap();
    };
    let settings = || Settings { static_pod_path: Some(dir.clone()), ..machine.settings() };
    write("web", "app:1");
    machine.start_with(settings()).expect("web-n", "/phase", "Running").await;

    let agent = machine.start_with(settings());
    agent.expect("web-n", "/phase", "Running").await;
    fs::write(dir.join("web"), "kind: [").unwrap();
    write("worker", "app:1");
    agent.expect("worker-n", "/phase", "Running").await;
    assert_eq!((machine.state.lock().created, agent.status("web-n", "/phase")), (2, json!("Running")));

    write("web", "app:2");
    agent.expect("web-n", "/containerStatuses/0/containerID", "mock://c3").await;
    assert_eq!(machine.state.lock().sandboxes.len(), 2, "the old pod is gone before the new one starts");
    fs::remove_dir_all(&dir).unwrap();
    wait("the pods are removed", || machine.state.lock().sandboxes.is_empty()).await;
}

#[tokio::test]
async fn readiness_is_probed_while_a_pod_terminates() {
    let machine = Machine::new();
    let agent = machine.start();
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    let mut pod = pod("p", json!({"containers": [{"name": "c", "image": "app:1", "readinessProbe": probe}]}));
    agent.send(&pod);
    agent.expect("p", "/containerStatuses/0/ready", true).await;
    machine.state.lock().stalled.push("StopContainer");
    pod.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
    agent.kubelet.update(PodUpdate { pod: pod.into(), gone: false });
    wait("the container is being stopped", || !machine.state.lock().waiting.is_empty()).await;
    machine.state.lock().exec_result = Some(Ok(1));
    agent.expect("p", "/containerStatuses/0/ready", false).await;
    assert_eq!(agent.status("p", "/phase"), "Running");
}
