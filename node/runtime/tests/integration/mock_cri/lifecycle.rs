//! Starts, probes, termination and eviction.

use serde_json::json;
use xebec_node::kubelet::{PodUpdate, Settings};
use xebec_proto::cri;

use crate::mock_cri::{Machine, pod, recorder, wait};

#[tokio::test]
async fn a_container_that_cannot_start_backs_off() {
    let machine = Machine::new();
    let agent = machine.start();
    agent.send(&pod("p", json!({"containers": [{"name": "c", "image": "app:1", "command": ["missing"]}]})));
    agent.expect("p", "/containerStatuses/0/state/waiting/reason", "CrashLoopBackOff").await;
    assert_eq!(machine.state.lock().created, 1);
}

#[tokio::test]
async fn a_pull_does_not_hold_up_its_pods_deletion() {
    let machine = Machine::new();
    machine.state.lock().stalled.push("PullImage");
    let agent = machine.start();
    let pod = pod("p", json!({}));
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
    let first = machine.start();
    first.send(&pod("p", json!({"containers": [container]})));
    first.expect("p", "/containerStatuses/0/ready", true).await;
    let stored = first.kubelet.pod("d", "p").unwrap();
    drop(first);
    machine.state.lock().exec_result = Some(Err(tonic::Status::unavailable("restarting")));
    machine.state.lock().execs.clear();
    let second = machine.start();
    second.send(&stored);
    wait("more probes", || machine.state.lock().execs.len() >= 6).await;
    assert_eq!(machine.state.lock().execs[0], ["check"]);
    assert_eq!((second.status("p", "/containerStatuses/0/ready"), machine.state.lock().stops.len()), (json!(true), 0));
    machine.state.lock().exec_result = Some(Err(tonic::Status::deadline_exceeded("too slow")));
    wait("a timeout is a failure", || !machine.state.lock().stops.is_empty()).await;
}

#[tokio::test]
async fn a_container_whose_start_took_longer_than_a_period_is_probed_at_once() {
    // The mock's containers have all started in 1970.
    let machine = Machine::new();
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1_000_000});
    let containers =
        json!([{"name": "a", "readinessProbe": probe}, {"name": "b", "startupProbe": probe, "readinessProbe": probe}]);

    let agent = machine.start();
    agent.send(&pod("p", json!({"containers": containers})));
    agent.expect("p", "/containerStatuses/0/ready", true).await;
    agent.expect("p", "/containerStatuses/1/ready", true).await;
}

#[tokio::test]
async fn sidecars_stop_last_in_reverse_order() {
    let machine = Machine::new();
    let sidecars = ["a", "b"].map(|name| json!({"name": name, "image": "app:1", "restartPolicy": "Always"}));
    let agent = machine.start();
    let pod = pod("p", json!({"initContainers": sidecars}));
    agent.run(&pod).await;
    agent.delete(&pod).await;
    assert_eq!(machine.state.lock().stops.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>(), ["c", "b", "a"]);
}

#[tokio::test]
async fn a_pod_over_a_limit_of_local_storage_is_evicted() {
    let machine = Machine::new();
    machine.state.lock().writable_layer_bytes = 2 << 20;
    let agent = machine.start();
    let limited = json!({"name": "c", "image": "app:1", "resources": {"limits": {"ephemeral-storage": "1Mi"}}});
    agent.send(&pod("layer", json!({"containers": [limited]})));
    let mounting = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    agent
        .run(&pod(
            "volume",
            json!({"containers": [mounting], "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}]}),
        ))
        .await;
    std::fs::write(machine.path("kubelet/pods/volume/volumes/kubernetes.io~empty-dir/v/file"), [1; 8192]).unwrap();
    for name in ["layer", "volume"] {
        agent.expect(name, "/phase", "Failed").await;
        assert_eq!(agent.status(name, "/reason"), "Evicted");
    }
    wait("their containers are removed", || machine.state.lock().containers.is_empty()).await;
}

fn exec(command: &str) -> serde_json::Value {
    json!({"exec": {"command": [command]}})
}

#[tokio::test]
async fn a_hung_container_is_unready_while_it_is_killed_and_restarts_although_it_exits_with_0() {
    let machine = Machine::new();
    let probe = |failures| json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": failures});
    let container = json!({"livenessProbe": probe(1), "readinessProbe": probe(3)});
    let agent = machine.start();
    agent.send(&pod("p", json!({"restartPolicy": "OnFailure", "containers": [container]})));
    agent.expect("p", "/containerStatuses/0/ready", true).await;

    machine.state.lock().stalled.push("StopContainer");
    machine.state.lock().exec_result = Some(Ok(1));
    machine.stalls_in("StopContainer").await;
    agent.expect("p", "/containerStatuses/0/ready", false).await;

    machine.state.lock().exec_result = None;
    machine.state.lock().stalled.clear();
    agent.expect("p", "/containerStatuses/0/restartCount", 1).await;
}

#[tokio::test]
async fn socket_probes_dial_their_host_and_port() {
    let machine = Machine::new();
    let agent = machine.start();
    for (kind, host, sent) in [("tcpSocket", "127.0.0.3", ""), ("grpc", "127.0.0.1", "the.service")] {
        let listener = tokio::net::TcpListener::bind((host, 0)).await.unwrap();
        let target = json!({"host": host, "port": listener.local_addr().unwrap().port(), "service": sent});
        agent.send(&pod(kind, json!({"containers": [{"readinessProbe": {kind: target, "timeoutSeconds": 60}}]})));

        let (stream, _) = tokio::time::timeout(super::WAIT_MAX, listener.accept()).await.unwrap().unwrap();
        let received = std::cell::RefCell::new(Vec::new());
        wait("the probe names its service", || {
            stream.try_read_buf(&mut *received.borrow_mut()).ok();
            String::from_utf8_lossy(&received.borrow()).contains(sent)
        })
        .await;
    }
}

#[tokio::test]
async fn a_lost_container_counts_as_a_run() {
    let machine = Machine::new();
    let agent = machine.start();
    agent.run(&pod("once", json!({"restartPolicy": "Never"}))).await;
    agent.run(&pod("always", json!({}))).await;
    machine.state.lock().containers.clear();
    for name in ["once", "always"] {
        agent.send(&agent.kubelet.pod("d", name).unwrap());
    }

    agent.expect("once", "/phase", "Failed").await;
    agent.expect("always", "/containerStatuses/0/restartCount", 1).await;
    assert_eq!(agent.status("always", "/containerStatuses/0/lastState/terminated/reason"), "ContainerStatusUnknown");
    assert_eq!(machine.state.lock().created, 3);
}

#[tokio::test]
async fn a_sidecar_drains_at_once_and_a_replacement_waits_for_the_host_port() {
    let machine = Machine::new();
    let sidecar =
        json!({"name": "s", "image": "app:1", "restartPolicy": "Always", "lifecycle": {"preStop": exec("drain")}});
    let spec = json!({"initContainers": [sidecar], "containers": [{"ports": [{"hostPort": 80}]}]});
    let agent = machine.start();
    agent.run(&pod("old", spec.clone())).await;

    machine.state.lock().stalled.push("StopContainer");
    agent.kubelet.update(PodUpdate { pod: pod("old", spec.clone()).into(), gone: true });
    wait("the hook runs before any container has stopped", || machine.state.lock().execs == [["drain"]]).await;
    agent.send(&pod("new", spec));
    agent.expect("new", "/phase", "Pending").await;

    machine.state.lock().stalled.clear();
    agent.expect("new", "/phase", "Running").await;
    let state = machine.state.lock();
    let last = |method| state.requests.iter().rposition(|(name, _)| name == method).unwrap();
    assert!(last("StopPodSandbox") < last("RunPodSandbox"));
    assert_eq!(state.execs.len(), 1);
}

#[tokio::test]
async fn a_force_deletion_interrupts_a_post_start_hook_and_leaves_two_seconds() {
    let machine = Machine::new();
    let agent = machine.start();
    let pods = xebec_client::Cache::fixed([pod(
        "p",
        json!({"containers": [{"lifecycle": {"postStart": {"sleep": {"seconds": 9999}}}}]}),
    )]);
    agent.kubelet.follow(&pods);
    wait("the container starts", || machine.state.lock().created == 1).await;

    pods.remove(&pods.keys()[0]);
    wait("the pod is gone", || agent.kubelet.pods().is_empty()).await;
    assert_eq!(machine.state.lock().stops, [("c".into(), 2)]);
}

#[tokio::test]
async fn a_failed_post_start_hook_stops_its_container_by_the_ordinary_path() {
    let machine = Machine::new();
    machine.state.lock().exec_result = Some(Ok(1));
    let agent = machine.start();
    agent
        .send(&pod("p", json!({"containers": [{"lifecycle": {"postStart": exec("start"), "preStop": exec("stop")}}]})));

    agent.expect("p", "/containerStatuses/0/state/waiting/reason", "CrashLoopBackOff").await;
    assert_eq!(machine.state.lock().execs[..2], [["start"], ["stop"]]);
}

#[tokio::test]
async fn a_tcp_socket_hook_fails_when_it_is_due_and_its_pod_runs_until_then() {
    let machine = Machine::new();
    let (recorder, events) = recorder();
    let agent = machine.start_with(Settings { recorder: Some(recorder), ..machine.settings() });
    let pod = pod("p", json!({"containers": [{"lifecycle": {"preStop": {"tcpSocket": {"port": 80}}}}]}));

    agent.run(&pod).await;
    agent.delete(&pod).await;

    wait("the hook is reported", || events.lock().iter().any(|event| event["reason"] == "FailedPreStopHook")).await;
    assert_eq!(machine.state.lock().stops.len(), 1);
}

#[tokio::test]
async fn a_pod_that_another_client_has_failed_is_stopped() {
    let machine = Machine::new();
    let agent = machine.start();
    let mut pod = pod("p", json!({}));
    agent.run(&pod).await;

    pod.status.get_or_insert_default().phase = Some("Failed".into());
    agent.send(&pod);
    agent.expect("p", "/containerStatuses/0/state/terminated/exitCode", 0).await;
    assert_eq!(agent.status("p", "/phase"), "Failed");
}

#[tokio::test]
async fn orphans_get_their_own_hook_and_grace_and_leave_no_files() {
    let mut machine = Machine::new();
    let first = machine.start();
    let spec = json!({"terminationGracePeriodSeconds": 900, "containers": [{"lifecycle": {"preStop": exec("drain")}}]});
    first.run(&pod("running", spec)).await;
    drop(first);
    let left =
        ["data/pods/lost", "kubelet/pods/lost", "data/pods-logs/d_p_lost", "memory/lost"].map(|dir| machine.path(dir));
    let foreign = machine.path("kubelet/pods/of-another-kubelet");
    left.iter().chain([&foreign]).try_for_each(std::fs::create_dir_all).unwrap();

    machine.knows_other_pods = Some(false);
    let _second = machine.start();
    wait("both are gone", || machine.state.lock().sandboxes.is_empty() && !left.iter().any(|dir| dir.exists())).await;
    let state = machine.state.lock();
    assert_eq!(state.execs, [["drain"]]);
    assert!(state.stops[0].1 > 800 && foreign.exists());
}

#[tokio::test]
async fn a_missing_log_is_reopened() {
    let machine = Machine::new();
    let agent = machine.start();
    agent.run(&pod("p", json!({}))).await;
    tokio::spawn(xebec_node::kubelet::rotate_logs(agent.kubelet.clone(), 1024, 2));
    wait("the reopening", || {
        !machine.state.lock().sent::<cri::ReopenContainerLogRequest>("ReopenContainerLog").is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_restart_of_all_containers_outlasts_a_restart_of_the_agent() {
    let machine = Machine::new();
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let source = json!({"name": "a", "restartPolicy": "Never", "restartPolicyRules": rules});
    let other = json!({"name": "b", "lifecycle": {"preStop": exec("drain")}});
    let init = json!({"name": "i", "image": "app:1"});
    let pod = pod("p", json!({"restartPolicy": "Never", "initContainers": [init], "containers": [source, other]}));

    let first = machine.start();
    first.send(&pod);
    first.expect("p", "/initContainerStatuses/0/started", true).await;
    machine.exit("c1");
    first.expect("p", "/phase", "Running").await;

    machine.state.lock().containers.get_mut("c2").unwrap().2 = 42;
    machine.exit("c2");
    first.expect("p", "/initContainerStatuses/0/restartCount", 1).await;
    let stored = first.kubelet.pod("d", "p").unwrap();
    drop(first);

    let second = machine.start();
    second.send(&stored);
    machine.exit("c4");
    for index in [0, 1] {
        second.expect("p", &format!("/containerStatuses/{index}/restartCount"), 1).await;
    }

    assert_eq!(second.status("p", "/initContainerStatuses/0/restartCount"), 1);
    assert_eq!(second.status("p", "/containerStatuses/0/lastState/terminated/exitCode"), 42);
    let state = machine.state.lock();
    assert_eq!(state.stops, [("b".into(), 2)]);
    assert_eq!(state.sent::<cri::RunPodSandboxRequest>("RunPodSandbox").len(), 1);
    assert!(state.execs.is_empty());
}
