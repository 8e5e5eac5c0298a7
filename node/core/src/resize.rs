//! Changing the resources of running containers (KEP-1287, upstream `pkg/kubelet/allocation`): in place where the
//! container allows it, by a restart where it does not, and not at all while the node has no room.

use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};

use crate::{
    actual::{Actual, Container, State},
    plan::WorkerState,
    pod, resources,
};

/// A container's resources as text, the same for the same resources; the runtime keeps it with the container.
pub fn text(spec: &Spec) -> String {
    let resources = spec.resources.clone().unwrap_or_default();
    serde_json::to_string(&ResourceRequirements { claims: None, ..resources }).unwrap_or_default()
}

/// The resources that a container runs with; `None` if its annotation is missing.
pub fn current(found: &Container, knowledge: &WorkerState) -> Option<ResourceRequirements> {
    let text = knowledge.resized.get(&found.id).unwrap_or(&found.resources);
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
pub fn step(spec: &Spec, found: &Container, knowledge: &WorkerState) -> Step {
    let (Some(has), wanted) = (current(found, knowledge), spec.resources.clone().unwrap_or_default()) else {
        return Step::Keep;
    };
    let amounts = |resources: &ResourceRequirements, name: &str| {
        [&resources.requests, &resources.limits].map(|list| list.as_ref().and_then(|list| list.get(name)).cloned())
    };
    let changed: Vec<&str> =
        ["cpu", "memory"].into_iter().filter(|name| amounts(&has, name) != amounts(&wanted, name)).collect();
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

/// Whether any running container of a pod is to get other resources.
pub fn is_due(pod: &Pod, actual: &Actual, knowledge: &WorkerState) -> bool {
    let specs = pod::long_running_containers(pod);
    let mut running = specs.filter_map(|spec| Some((spec, actual.newest(&spec.name)?)));
    running.any(|(spec, found)| found.state == State::Running && step(spec, found, knowledge) != Step::Keep)
}

/// The pod with the resources that its running containers have now, where its spec may ask for others.
pub fn as_running(pod: &Pod, actual: &Actual, knowledge: &WorkerState) -> Pod {
    let mut spec = pod::spec(pod).clone();
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        let running = actual.newest(&container.name).filter(|found| found.state == State::Running);
        if let Some(resources) = running.and_then(|found| current(found, knowledge)) {
            container.resources = Some(resources);
        }
    }
    Pod { spec: Some(spec), ..Pod::default() }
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

/// Rejects a resize that does not fit beside the other pods, given the node's allocatable CPU and memory.
pub fn refusal<'a>(pod: &Pod, others: impl IntoIterator<Item = &'a Pod>, node: [i64; 2]) -> Option<Refusal> {
    let wanted = requested(pod);
    let used = others
        .into_iter()
        .map(requested)
        .fold([0, 0], |sum, pod| [pod[0].saturating_add(sum[0]), pod[1].saturating_add(sum[1])]);
    let refusals = ["cpu", "memory"].into_iter().enumerate().filter_map(|(index, name)| {
        let (wanted, used, capacity) = (wanted[index], used[index], node[index]);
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
    use jiff::Timestamp;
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
        let mut knowledge = WorkerState::default();
        let check = |cpu: &str, memory: &str, expected: Step| {
            assert_eq!(step(&spec(cpu, memory, careful.clone()), &made, &knowledge), expected, "{cpu} {memory}");
        };
        check("1", "1Gi", Step::Keep);
        check("2", "1Gi", Step::Update);
        check("2", "2Gi", Step::Restart);
        knowledge.resized.insert("1".into(), text(&spec("2", "1Gi", json!([]))));
        assert_eq!(step(&spec("2", "1Gi", json!([])), &made, &knowledge), Step::Keep);
        let unknown = Container { id: "2".into(), resources: String::new(), ..made };
        assert_eq!(step(&spec("2", "1Gi", json!([])), &unknown, &knowledge), Step::Keep);
    }

    #[test]
    fn a_pod_grows_only_into_what_is_free() {
        let pod = |cpu: &str| -> Pod {
            let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
            serde_json::from_value(json!({"spec": {"containers": [container]}})).unwrap()
        };
        let other = pod("1500m");
        let reason = |cpu: &str| refusal(&pod(cpu), [&other], [4000, 0]).map(|refusal| refusal.reason);
        assert_eq!([reason("2500m"), reason("3"), reason("5")], [None, Some("Deferred"), Some("Infeasible")]);
        assert_eq!(refusal(&pod("3"), [&other], [4000, -1]).unwrap().reason, "Infeasible", "before a deferred CPU");
    }
}
