//! Starts, probes, termination and eviction.

use serde_json::json;
use xebec_node::kubelet::Options;

use crate::mock_cri::{Machine, pod, wait};

#[tokio::test]
async fn a_container_that_cannot_start_backs_off() {
    let machine = Machine::new();
    let agent = machine.start(Options::default());
    agent.send(&pod("p", json!({"containers": [{"name": "c", "image": "app:1", "command": ["missing"]}]})));
    agent.expect("p", "/containerStatuses/0/state/waiting/reason", "CrashLoopBackOff").await;
    assert_eq!(machine.state.lock().created, 1);
}

#[tokio::test]
async fn a_pull_does_not_hold_up_its_pods_deletion() {
    let machine = Machine::new();
    machine.state.lock().stalled.push("PullImage");
    let (agent, pod) = (machine.start(Options::default()), pod("p", json!({})));
    agent.send(&pod);
    wait("the pull begins", || !machine.state.lock().waiting.is_empty()).await;
    agent.delete(&pod).await;
    assert!(machine.state.lock().sandboxes.is_empty());
}

#[tokio::test]
async fn probes_that_cannot_run_change_nothing_even_across_a_restart_of_the_agent() {
    let machine = Machine::new();
    let probe = json!({"exec": {"command": ["$(A)"]}, "periodSeconds": 1, "failureThreshold": 1});
    let container = json!({"name": "c", "image": "app:1", "env": [{"name": "A", "value": "check"}],
        "livenessProbe": probe, "readinessProbe": probe});
    let first = machine.start(Options::default());
    first.send(&pod("p", json!({"containers": [container]})));
    first.expect("p", "/containerStatuses/0/ready", true).await;
    let stored = first.kubelet.pod("d", "p").unwrap();
    drop(first);
    machine.state.lock().exec_result = Some(Err(tonic::Status::unavailable("restarting")));
    machine.state.lock().execs.clear();
    let second = machine.start(Options::default());
    second.send(&stored);
    wait("more probes", || machine.state.lock().execs.len() >= 6).await;
    assert_eq!(machine.state.lock().execs[0], ["check"]);
    assert_eq!((second.status("p", "/containerStatuses/0/ready"), machine.state.lock().stops.len()), (json!(true), 0));
    machine.state.lock().exec_result = Some(Err(tonic::Status::deadline_exceeded("too slow")));
    wait("a timeout is a failure", || !machine.state.lock().stops.is_empty()).await;
}

#[tokio::test]
async fn sidecars_stop_last_in_reverse_order() {
    let machine = Machine::new();
    let sidecars = ["a", "b"].map(|name| json!({"name": name, "image": "app:1", "restartPolicy": "Always"}));
    let (agent, pod) = (machine.start(Options::default()), pod("p", json!({"initContainers": sidecars})));
    agent.run(&pod).await;
    agent.delete(&pod).await;
    assert_eq!(machine.state.lock().stops.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>(), ["c", "b", "a"]);
}

#[tokio::test]
async fn a_pod_over_a_limit_of_local_storage_is_evicted() {
    let machine = Machine::new();
    machine.state.lock().writable_layer_bytes = 2 << 20;
    let agent = machine.start(Options::default());
    let limited = json!({"name": "c", "image": "app:1", "resources": {"limits": {"ephemeral-storage": "1Mi"}}});
    agent.send(&pod("layer", json!({"containers": [limited]})));
    agent.run(&pod("volume", json!({"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}]}))).await;
    std::fs::write(machine.path("data/pods/volume/volumes/empty-dir/v/file"), [1; 8192]).unwrap();
    for name in ["layer", "volume"] {
        agent.expect(name, "/phase", "Failed").await;
        assert_eq!(agent.status(name, "/reason"), "Evicted");
    }
    wait("their containers are removed", || machine.state.lock().containers.is_empty()).await;
}
