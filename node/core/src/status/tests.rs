use serde_json::json;

use super::*;
use crate::{
    actual::{Container, Sandbox, State},
    plan::intent,
    probe::Kind,
};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn test_pod(policy: &str, status: serde_json::Value) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u"},
        "spec": {"restartPolicy": policy, "containers": [
            {"name": "a", "image": "i", "readinessProbe": {"exec": {"command": ["x"]}}}]},
        "status": status,
    }))
    .unwrap()
}

fn found(id: &str, count: u32, state: State, exit_code: i32, reason: &str) -> Container {
    Container {
        id: id.into(),
        name: "a".into(),
        sandbox_id: "s".into(),
        restart_count: count,
        hash: String::new(),
        resources: String::new(),
        state,
        created_at: at(1),
        started_at: Some(at(2)),
        finished_at: (state == State::Exited).then(|| at(99)),
        exit_code,
        reason: reason.into(),
        message: String::new(),
        image: "i".into(),
        image_id: "sha".into(),
    }
}

fn compute(pod: &Pod, ready: bool, containers: Vec<Container>, worker_state: &WorkerState) -> PodStatus {
    let sandbox = Sandbox { id: "s".into(), attempt: 0, ready, created_at: at(0), ips: vec!["10.0.0.9".into()] };
    let actual = Actual::new(vec![sandbox], containers);
    let host = Host { ip: "10.77.0.21".into(), runtime_name: "containerd".into() };
    let intent = intent(pod, &actual, worker_state, at(100));
    let details = &Details { resize_pending: worker_state.resize_refused.clone(), ..Details::default() };
    pod_status(&Inputs { pod, intent, actual: &actual, worker_state, details, host: &host, now: at(100) })
}

fn summary(status: &PodStatus) -> String {
    let container = &status.container_statuses.as_ref().unwrap()[0];
    let state = container.state.as_ref().unwrap();
    let word = state
        .running
        .as_ref()
        .map(|_| "running".to_owned())
        .or(state.waiting.as_ref().and_then(|w| w.reason.clone()))
        .or(state.terminated.as_ref().and_then(|t| t.reason.clone()));
    let holding: Vec<&str> =
        status.conditions.iter().flatten().filter(|c| c.status == "True").map(|c| c.type_.as_str()).collect();
    format!("{} {} x{} {}", status.phase.as_ref().unwrap(), word.unwrap(), container.restart_count, holding.join(","))
}

#[test]
fn statuses_follow_the_container() {
    let none = WorkerState::default();
    let mut ready = WorkerState::default();
    ready.verdicts.insert(("c".into(), Kind::Readiness), true);
    let mut pull = WorkerState::default();
    pull.waiting.insert("a".into(), ("ImagePullBackOff".into(), "m".into()));
    let mut crash = WorkerState::default();
    crash.backoff.next_after("a", at(95), at(95));
    let running = || vec![found("c", 1, State::Running, 0, "")];
    let ended = |code, reason: &str| vec![found("c", 2, State::Exited, code, reason)];
    let up = "PodReadyToStartContainers,Initialized";
    for (policy, sandbox, containers, worker_state, expected) in [
        ("Always", true, vec![], &none, format!("Pending ContainerCreating x0 {up},PodScheduled")),
        ("Always", true, vec![], &pull, format!("Pending ImagePullBackOff x0 {up},PodScheduled")),
        ("Always", true, running(), &none, format!("Running running x1 {up},PodScheduled")),
        ("Always", true, running(), &ready, format!("Running running x1 {up},Ready,ContainersReady,PodScheduled")),
        ("Always", true, ended(1, ""), &crash, format!("Running CrashLoopBackOff x2 {up},PodScheduled")),
        ("Always", true, ended(137, "OOMKilled"), &none, format!("Running OOMKilled x2 {up},PodScheduled")),
        ("Never", false, ended(0, "Completed"), &none, "Succeeded Completed x2 Initialized,PodScheduled".into()),
        ("Never", false, ended(2, "Error"), &none, "Failed Error x2 Initialized,PodScheduled".into()),
    ] {
        assert_eq!(summary(&compute(&test_pod(policy, json!({})), sandbox, containers, worker_state)), expected);
    }
}

#[test]
fn an_unchanged_pod_has_an_unchanged_status() {
    let none = WorkerState::default();
    let mut pod = test_pod("Always", json!({"startTime": "1970-01-01T00:00:07Z"}));
    let first = compute(&pod, true, vec![found("c", 0, State::Running, 0, "")], &none);
    pod.status = Some(first.clone());
    pod.status.as_mut().unwrap().conditions.as_mut().unwrap().iter_mut().for_each(|condition| {
        condition.last_transition_time = Some(Time(at(50)));
    });
    let second = compute(&pod, true, vec![found("c", 0, State::Running, 0, "")], &none);
    assert_eq!(Some(&second), pod.status.as_ref());
    assert_eq!(second.pod_ip.as_deref(), Some("10.0.0.9"));
}

#[test]
fn a_restarted_container_shows_its_last_end() {
    let containers = vec![found("d", 1, State::Running, 0, ""), found("c", 0, State::Exited, 3, "Error")];
    let status = compute(&test_pod("Always", json!({})), true, containers, &WorkerState::default());
    let container = &status.container_statuses.unwrap()[0];
    assert_eq!(container.last_state.as_ref().unwrap().terminated.as_ref().unwrap().exit_code, 3);
    assert_eq!(container.container_id.as_deref(), Some("containerd://d"));
}

#[test]
fn a_container_that_restarts_against_its_policy_is_never_shown_as_terminated() {
    let mut killed = WorkerState::default();
    killed.history.restarts_due.insert("c".into());

    for (policy, exit_code) in [("OnFailure", 0), ("Never", 143)] {
        let exited = vec![found("c", 0, State::Exited, exit_code, "")];
        let status = compute(&test_pod(policy, json!({})), true, exited, &killed);

        assert!(summary(&status).starts_with("Running ContainerCreating x0"), "{}", summary(&status));
        assert_eq!(json!(status)["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], exit_code);
    }
}

#[test]
fn containers_behind_a_failed_init_container_stay_waiting() {
    let mut pod = test_pod("Never", json!({}));
    let init = json!([{"name": "first", "image": "i"}, {"name": "second", "image": "i"}]);
    pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(init).unwrap();
    let failed = Container { name: "first".into(), ..found("c", 0, State::Exited, 1, "Error") };
    let status = compute(&pod, false, vec![failed], &WorkerState::default());
    assert_eq!(summary(&status), "Failed PodInitializing x0 PodScheduled");
    assert!(status.init_container_statuses.unwrap()[1].state.as_ref().unwrap().waiting.is_some());
}

#[test]
fn a_removed_init_container_has_completed_unless_its_sandbox_is_initialized_again() {
    let mut pod = test_pod("Always", json!({}));
    pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(json!([{"name": "init"}])).unwrap();
    let state = |main: Container| {
        json!(compute(&pod, true, vec![main], &WorkerState::default()))["initContainerStatuses"][0]["state"].take()
    };

    assert_eq!(state(found("c", 0, State::Running, 0, ""))["terminated"]["exitCode"], 0);

    let of_former_sandbox = Container { sandbox_id: "former".into(), ..found("c", 0, State::Exited, 137, "") };
    assert_eq!(state(of_former_sandbox)["waiting"]["reason"], "PodInitializing");
}

#[test]
fn an_init_container_that_succeeded_at_its_second_attempt_is_not_in_back_off() {
    let mut pod = test_pod("Always", json!({}));
    pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(json!([{"name": "init"}])).unwrap();
    let mut worker_state = WorkerState::default();
    worker_state.backoff.next_after("init", at(98), at(98));
    let done = Container { name: "init".into(), ..found("c", 1, State::Exited, 0, "") };
    assert_eq!(
        json!(compute(&pod, true, vec![done], &worker_state))["initContainerStatuses"][0]["state"]["terminated"]["exitCode"],
        0
    );
}

#[test]
fn containers_are_sorted_and_show_their_mounts_resources_and_part_of_the_messages() {
    let mut pod = test_pod("Never", json!({}));
    let own = json!({"name": "a", "image": "newer", "resources": {"requests": {"cpu": "1"}},
        "volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "IfPossible"}]});
    pod.spec.as_mut().unwrap().containers =
        serde_json::from_value(json!([{"name": "z"}, {"name": "y"}, {"name": "x"}, own])).unwrap();
    let exited = Container { message: "m".repeat(4096), ..found("c", 0, State::Exited, 1, "") };

    let shown = json!(compute(&pod, true, vec![exited], &WorkerState::default()))["containerStatuses"][0].take();
    assert_eq!(
        [&shown["image"], &shown["allocatedResources"]["cpu"], &shown["volumeMounts"][0]["recursiveReadOnly"]],
        ["i", "1", "Disabled"]
    );
    assert_eq!(shown["state"]["terminated"]["message"].as_str().unwrap().len(), 3072);
}

#[test]
fn a_pod_that_is_deleted_after_its_deadline_has_failed() {
    let mut pod = test_pod("Never", json!({"reason": DEADLINE_EXCEEDED}));
    pod.metadata.deletion_timestamp = Some(Time(at(99)));
    assert_eq!(
        compute(&pod, false, vec![found("c", 0, State::Exited, 0, "")], &WorkerState::default()).phase.unwrap(),
        "Failed"
    );
}

#[test]
fn a_pod_that_is_deleted_during_its_initialization_shows_how_far_it_got() {
    let mut pod = test_pod("Always", json!({}));
    pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(json!([{"name": "first"}])).unwrap();
    pod.metadata.deletion_timestamp = Some(Time(at(99)));
    let status = compute(&pod, false, Vec::new(), &WorkerState::default());

    assert_eq!(summary(&status), "Failed PodInitializing x0 PodScheduled");
    assert_eq!(json!(status)["initContainerStatuses"][0]["state"]["terminated"]["exitCode"], 137);
    assert_eq!(json!(status)["conditions"][2]["reason"], "ContainersNotReady");
}

/// A pod with the init container `first`, whose container `a` has restarted all by exiting with 0.
fn restarted_all() -> (Pod, Vec<Container>, WorkerState) {
    let mut pod = test_pod("Never", json!({}));
    let spec = pod.spec.as_mut().unwrap();
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [0]}}]);
    spec.containers[0].restart_policy_rules = serde_json::from_value(rules).unwrap();
    spec.init_containers = serde_json::from_value(json!([{"name": "first"}])).unwrap();

    let init = Container { name: "first".into(), ..found("i", 0, State::Exited, 0, "") };
    let worker_state = WorkerState { superseded: ["i".into(), "c".into()].into(), ..WorkerState::default() };
    (pod, vec![init, found("c", 0, State::Exited, 0, "")], worker_state)
}

#[test]
fn a_pod_shows_the_restart_of_all_containers_until_the_first_is_created() {
    let (pod, mut containers, worker_state) = restarted_all();
    let up = "PodReadyToStartContainers,Initialized,PodScheduled";

    let status = compute(&pod, true, containers.clone(), &worker_state);
    assert_eq!(summary(&status), format!("Running RestartingAllContainers x0 {up},AllContainersRestarting"));
    assert_eq!(json!(status)["initContainerStatuses"][0]["lastState"]["terminated"]["reason"], "Completed");

    containers.push(Container { name: "first".into(), ..found("j", 1, State::Running, 0, "") });
    let status = compute(&pod, true, containers, &worker_state);
    assert_eq!(summary(&status), format!("Pending RestartingAllContainers x0 {up}"));
}

#[test]
fn a_pod_whose_second_initialization_fails_has_failed() {
    let (pod, mut containers, worker_state) = restarted_all();
    containers.push(Container { name: "first".into(), ..found("j", 1, State::Exited, 1, "") });

    assert_eq!(compute(&pod, false, containers, &worker_state).phase.unwrap(), "Failed");
}

#[test]
fn a_pod_shows_its_applied_resources_until_its_cgroup_has_the_allocated_ones() {
    let sized = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
    let mut pod = test_pod("Always", json!({}));
    let spec = pod.spec.as_mut().unwrap();
    spec.resources = serde_json::from_value(sized("2")).unwrap();
    spec.containers[0].resources = serde_json::from_value(json!({"requests": {"memory": "1Mi"}})).unwrap();

    for (applied, is_resizing) in [("1", true), ("2", false)] {
        let pod_resources = serde_json::from_value(sized(applied)).unwrap();
        let worker_state = WorkerState { pod_resources, ..WorkerState::default() };
        let status = compute(&pod, true, vec![found("c", 0, State::Running, 0, "")], &worker_state);

        let shown = json!({"requests": {"cpu": applied, "memory": "1Mi"}, "limits": {"cpu": applied}});
        assert_eq!(json!(status.resources), shown);
        assert_eq!(json!(status.allocated_resources), json!({"cpu": "2", "memory": "1Mi"}));
        assert_eq!(summary(&status).contains(RESIZE_IN_PROGRESS), is_resizing);
    }
}

#[test]
fn a_running_pod_shows_what_its_cgroup_can_hold_and_any_other_its_totals() {
    let own = json!({"requests": {"cpu": "1m", "memory": "1M"}, "limits": {"cpu": "5m", "memory": "100M"}});
    let mut pod = test_pod("Always", json!({}));
    pod.spec.as_mut().unwrap().containers[0].resources = serde_json::from_value(own.clone()).unwrap();
    let shown = |containers| json!(compute(&pod, true, containers, &WorkerState::default()).resources);

    assert_eq!(shown(Vec::new()), own);
    assert_eq!(
        shown(vec![found("c", 0, State::Running, 0, "")]),
        json!({"requests": {"memory": "1M"}, "limits": {"memory": "97656Ki"}})
    );
}

#[test]
fn a_pod_says_why_its_sandbox_is_not_ready() {
    let pod = test_pod("Always", json!({}));
    let sandbox = |ready: bool| Sandbox { id: "s".into(), attempt: 0, ready, created_at: at(0), ips: Vec::new() };
    for (sandboxes, message) in [
        (vec![], "no pod sandbox exists"),
        (vec![sandbox(false)], "pod sandbox is not ready"),
        (vec![sandbox(true)], "pod sandbox has no IP address"),
        (vec![sandbox(true), sandbox(true)], "multiple pod sandboxes are ready and need to be reconciled"),
    ] {
        let status = pod_status(&Inputs {
            pod: &pod,
            intent: Intent::Run,
            actual: &Actual::new(sandboxes, Vec::new()),
            worker_state: &WorkerState::default(),
            details: &Details::default(),
            host: &Host::default(),
            now: at(100),
        });

        let condition = json!(status)["conditions"][0].take();
        assert_eq!(
            [&condition["status"], &condition["reason"], &condition["message"]],
            ["False", "PodSandboxNotReady", message]
        );
    }
}

#[test]
fn a_pod_stays_initialized_when_its_sidecar_exits() {
    let mut pod = test_pod("Always", json!({"conditions": [{"type": "Initialized", "status": "True"}]}));
    let sidecars = json!([{"name": "side", "restartPolicy": "Always"}]);
    pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(sidecars).unwrap();
    let exited = Container { name: "side".into(), ..found("c", 0, State::Exited, 1, "") };

    let status = compute(&pod, true, vec![exited], &WorkerState::default());
    assert_eq!(summary(&status), "Pending PodInitializing x0 PodReadyToStartContainers,Initialized,PodScheduled");
}

#[test]
fn a_removed_container_leaves_its_restart_count_and_its_last_state() {
    let old = json!({"name": "a", "restartCount": 3, "lastState": {"terminated": {"exitCode": 7}}});
    let pod = test_pod("Always", json!({"containerStatuses": [old]}));
    let shown =
        |containers| json!(compute(&pod, true, containers, &WorkerState::default()))["containerStatuses"][0].take();

    let without_any = shown(Vec::new());
    assert_eq!(without_any["restartCount"], 3);
    assert_eq!(without_any["lastState"]["terminated"]["exitCode"], 7);
    assert_eq!(shown(vec![found("c", 2, State::Exited, 7, "")])["restartCount"], 3);
}

#[test]
fn the_qos_class_in_a_pods_status_wins_over_its_resources() {
    let class = |status| pod::qos_class(&test_pod("Always", status));
    assert_eq!([class(json!({})), class(json!({"qosClass": "Burstable"}))], ["BestEffort", "Burstable"]);
}

#[test]
fn a_restart_of_a_hollow_node_takes_no_running_pod_back_to_pending() {
    let hollow = Details { is_hollow: true, ..Details::default() };
    let is_skipped = |phase: &str, details: &Details, containers: Vec<Container>| {
        let pod = test_pod("Always", json!({"phase": phase}));
        is_hollow_restart(&pod, details, &compute(&pod, true, containers, &WorkerState::default()))
    };

    assert!(is_skipped("Running", &hollow, Vec::new()));
    assert!(is_skipped("Running", &hollow, vec![found("1", 0, State::Created, 0, "")]));
    assert!(!is_skipped("Running", &hollow, vec![found("1", 0, State::Running, 0, "")]));
    assert!(!is_skipped("Pending", &hollow, Vec::new()));
    assert!(!is_skipped("Running", &Details::default(), Vec::new()));
}
