//! Changing the resources of running containers (KEP-1287, upstream `pkg/kubelet/allocation`): in place where the
//! container allows it, by a restart where it does not, and not at all while the node has no room.

use std::cmp::Reverse;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod, PodStatus, ResourceRequirements};
use xebec_api::typed::enums::QosClass;

use crate::{
    actual::{Actual, Container, State},
    plan::WorkerState,
    pod, pod_level, resources,
    status::RESIZE_PENDING,
};

/// A container's resources as text, the same for the same resources; the runtime keeps it with the container.
pub fn text(spec: &Spec) -> String {
    let resources = spec.resources.clone().unwrap_or_default();
    serde_json::to_string(&ResourceRequirements { claims: None, ..resources }).unwrap_or_default()
}

/// The resources that a container runs with; `None` if its annotation is missing.
pub fn current(found: &Container, worker_state: &WorkerState) -> Option<ResourceRequirements> {
    let text = worker_state.resized.get(&found.id).unwrap_or(&found.resources);
    serde_json::from_str(text).ok()
}

/// What a running container needs to get the resources that its pod now asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Keep,
    /// Other limits.
    Update,
    /// To start again.
    Restart,
}

/// The step for one container.
pub fn step(pod: &Pod, spec: &Spec, found: &Container, worker_state: &WorkerState) -> Step {
    let Some(has) = current(found, worker_state) else { return Step::Keep };
    let wanted = spec.resources.clone().unwrap_or_default();

    let amounts = |resources: &ResourceRequirements, name: &str| {
        [&resources.requests, &resources.limits].map(|list| list.as_ref().and_then(|list| list.get(name)).cloned())
    };
    let is_changed = |name: &&str| {
        amounts(&has, name) != amounts(&wanted, name) || pod_level::changes_limit(pod, spec, found, worker_state, name)
    };
    let changed: Vec<&str> = ["cpu", "memory"].into_iter().filter(is_changed).collect();

    let restarts = |name: &&str| {
        let mut policies = spec.resize_policy.iter().flatten();
        policies.any(|policy| policy.resource_name == **name && policy.restart_policy == "RestartContainer")
    };
    match changed.as_slice() {
        [] => Step::Keep,
        changed if changed.iter().any(restarts) => Step::Restart,
        _ => Step::Update,
    }
}

/// Whether a pod's cgroup or any of its running containers is to get other resources.
pub fn is_due(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> bool {
    pod_level::is_due(pod, worker_state) || is_due_for_containers(pod, actual, worker_state)
}

/// Whether any running container of a pod is to get other resources.
pub fn is_due_for_containers(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> bool {
    let mut running = pod::containers(pod).filter_map(|spec| Some((spec, actual.newest(&spec.name)?)));
    running.any(|(spec, found)| found.state == State::Running && step(pod, spec, found, worker_state) != Step::Keep)
}

/// The pod with the resources that its cgroup and its running containers have now, where its spec may ask for others.
pub fn as_running(pod: &Pod, actual: &Actual, worker_state: &WorkerState) -> Pod {
    let mut spec = pod::spec(pod).clone();
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        let running = actual.newest(&container.name).filter(|found| found.state == State::Running);
        if let Some(resources) = running.and_then(|found| current(found, worker_state)) {
            container.resources = Some(resources);
        }
    }

    let qos_class = pod.status.as_ref().and_then(|status| status.qos_class.clone());
    let status = qos_class.map(|class| PodStatus { qos_class: Some(class), ..PodStatus::default() });
    let mut running = Pod { spec: Some(spec), status, ..Pod::default() };
    if let Some(applied) = &worker_state.pod_resources {
        pod_level::set(&mut running, applied);
    }
    running
}

/// Why resources are not changed for now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// `Infeasible`: the node never has so much. `Deferred`: other pods have it.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

/// Processor in thousandths, memory in bytes.
fn requested(pod: &Pod) -> [i64; 2] {
    let requests = resources::pod_requests(pod);
    ["cpu", "memory"].map(|name| requests.get(name).copied().unwrap_or(0))
}

/// Rejects a resize that does not fit beside the other pods, given the node's allocatable CPU and memory. The deferred resizes
/// that precede this one and fit have their part first. `others` have their allocated resources;
/// `latest` has the node's pods with their desired resources and their status.
pub fn refusal(desired: &Pod, allocated: &Pod, others: &[&Pod], latest: &[&Pod], node: [i64; 2]) -> Option<Refusal> {
    let wanted = requested(desired);
    let mut used = others.iter().copied().map(requested).fold([0, 0], sum);
    if let Some(refusal) = shortage(wanted, used, node) {
        return Some(refusal);
    }

    let mut ahead = latest.to_vec();
    ahead.retain(|other| {
        deferred_since(other).is_some() && other.metadata.deletion_timestamp.is_none() && rank(other) < rank(desired)
    });
    ahead.sort_by_cached_key(|other| rank(other));

    // They must fit beside what this pod has, so a resize that raises no request never waits for them.
    let held = requested(allocated);
    for other in ahead {
        let Some(current) = others.iter().find(|current| pod::uid(current) == pod::uid(other)) else { continue };
        let grown = sum(used, growth(requested(current), requested(other)));
        if shortage(held, grown, node).is_none() {
            used = grown;
        }
    }
    shortage(wanted, used, node)
}

/// Upstream's order of pending resizes: by priority, then Guaranteed pods, then the longest wait.
fn rank(pod: &Pod) -> (Reverse<i32>, bool, Timestamp) {
    let priority = pod::spec(pod).priority.unwrap_or(0);
    (Reverse(priority), !QosClass::Guaranteed.is(pod::qos_class(pod)), deferred_since(pod).unwrap_or(Timestamp::MAX))
}

fn deferred_since(pod: &Pod) -> Option<Timestamp> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    let deferred =
        conditions.find(|each| each.type_ == RESIZE_PENDING && each.reason.as_deref() == Some("Deferred"))?;
    Some(deferred.last_transition_time.as_ref()?.0)
}

fn sum(a: [i64; 2], b: [i64; 2]) -> [i64; 2] {
    [a[0].saturating_add(b[0]), a[1].saturating_add(b[1])]
}

/// Never negative: what a resize gives back is free only once it is granted.
fn growth(from: [i64; 2], to: [i64; 2]) -> [i64; 2] {
    [to[0].saturating_sub(from[0]).max(0), to[1].saturating_sub(from[1]).max(0)]
}

fn shortage(wanted: [i64; 2], used: [i64; 2], node: [i64; 2]) -> Option<Refusal> {
    let refusals = ["cpu", "memory"].into_iter().enumerate().filter_map(|(index, name)| {
        let wanted = wanted[index];
        let used = used[index];
        let capacity = node[index];
        if wanted > capacity {
            let message =
                format!("Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {capacity}");
            return Some(Refusal { reason: "Infeasible", message });
        }
        (wanted.saturating_add(used) > capacity).then(|| Refusal {
            reason: "Deferred",
            message: format!(
                "Node didn't have enough resource: {name}, requested: {wanted}, used: {used}, capacity: {capacity}"
            ),
        })
    });

    refusals.min_by_key(|refusal| refusal.reason != "Infeasible")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(cpu: &str, memory: &str, policy: Value) -> Spec {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        serde_json::from_value(json!({"name": "c", "resources": resources, "resizePolicy": policy})).unwrap()
    }

    #[test]
    fn containers_are_changed_as_they_allow() {
        let made = Container {
            id: "1".into(),
            name: "c".into(),
            sandbox_id: "s".into(),
            restart_count: 0,
            hash: String::new(),
            resources: text(&spec("1", "1Gi", json!([]))),
            state: State::Running,
            created_at: Timestamp::UNIX_EPOCH,
            started_at: None,
            finished_at: None,
            exit_code: 0,
            reason: String::new(),
            message: String::new(),
            image: String::new(),
            image_id: String::new(),
        };
        let careful = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let mut worker_state = WorkerState::default();
        let check = |cpu: &str, memory: &str, expected: Step| {
            assert_eq!(
                step(&Pod::default(), &spec(cpu, memory, careful.clone()), &made, &worker_state),
                expected,
                "{cpu} {memory}"
            );
        };

        check("1", "1Gi", Step::Keep);
        check("2", "1Gi", Step::Update);
        check("2", "2Gi", Step::Restart);

        worker_state.resized.insert("1".into(), text(&spec("2", "1Gi", json!([]))));
        assert_eq!(step(&Pod::default(), &spec("2", "1Gi", json!([])), &made, &worker_state), Step::Keep);

        let unknown = Container { id: "2".into(), resources: String::new(), ..made };
        assert_eq!(step(&Pod::default(), &spec("2", "1Gi", json!([])), &unknown, &worker_state), Step::Keep);
    }

    #[test]
    fn a_pod_grows_only_into_what_is_free() {
        let pod = |cpu: &str| -> Pod {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
            serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap()
        };
        let other = pod("1500m");
        let reason = |cpu: &str| refusal(&pod(cpu), &pod("1"), &[&other], &[], [4000, 0]).map(|refusal| refusal.reason);
        assert_eq!([reason("2500m"), reason("3"), reason("5")], [None, Some("Deferred"), Some("Infeasible")]);
        assert_eq!(
            refusal(&pod("3"), &pod("1"), &[&other], &[], [4000, -1]).unwrap().reason,
            "Infeasible",
            "before a deferred CPU"
        );
    }

    fn deferred(uid: &str, cpu: &str, priority: i32, second: u8) -> Pod {
        let since = format!("2026-01-01T00:00:{second:02}Z");
        let condition = json!({"type": RESIZE_PENDING, "reason": "Deferred", "lastTransitionTime": since});
        let spec = json!({"priority": priority, "containers": [spec(cpu, "1", json!([]))]});
        let pod = json!({"metadata": {"uid": uid}, "spec": spec, "status": {"conditions": [condition]}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn deferred_resizes_are_granted_by_priority_then_class_then_age() {
        // Each pod has one of the node's three CPUs.
        let [own, other] = ["own", "other"].map(|uid| deferred(uid, "1", 0, 5));
        let mut guaranteed = deferred("other", "2", 0, 9);
        let resources = guaranteed.spec.as_mut().unwrap().containers[0].resources.as_mut().unwrap();
        resources.limits = resources.requests.clone();

        for (case, cpu, rival, waits) in [
            ("higher priority", "2", deferred("other", "2", 1, 9), true),
            ("lower priority", "2", deferred("other", "2", -1, 1), false),
            ("guaranteed", "2", guaranteed, true),
            ("older", "2", deferred("other", "2", 0, 1), true),
            ("newer", "2", deferred("other", "2", 0, 9), false),
            ("the rival does not fit", "2", deferred("other", "3", 1, 1), false),
            ("both fit", "1500m", deferred("other", "1500m", 1, 1), false),
            ("a decrease", "500m", deferred("other", "2", 1, 1), false),
        ] {
            let desired = deferred("own", cpu, 0, 5);
            let refusal = refusal(&desired, &own, &[&other], &[&desired, &rival], [3000, 100]);
            assert_eq!(refusal.is_some(), waits, "{case}");
        }
    }
}
