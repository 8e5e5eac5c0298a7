//! Container states that a status update may not take back.
//!
//! The API server rejects a whole status if it shows a container as waiting or running that is stored as terminated, and whose
//! restart policy does not restart it after that exit. Yet such a container can run again: an init container that has succeeded
//! does in a new sandbox. And a runtime may lose track of one that has exited. The node then goes on reporting the container's
//! last end, so that the rest of the status, such as the pod's readiness and its new address, is still written.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, Pod, PodStatus};

use crate::{pod, restart_all};

/// The `wanted` status, in which each container that has ended for good in the `stored` one is still terminated.
pub fn keep(pod: &Pod, stored: &PodStatus, mut wanted: PodStatus) -> PodStatus {
    let lists = [
        (&stored.init_container_statuses, &mut wanted.init_container_statuses),
        (&stored.container_statuses, &mut wanted.container_statuses),
        (&stored.ephemeral_container_statuses, &mut wanted.ephemeral_container_statuses),
    ];
    for (stored, wanted) in lists {
        for status in wanted.iter_mut().flatten().filter(|status| end_in(&status.state).is_none()) {
            if let Some(old) = stored.iter().flatten().find(|old| old.name == status.name)
                && is_final(pod, old)
            {
                *status = later_end(old, status).unwrap_or_else(|| old.clone());
            }
        }
    }
    wanted
}

fn end_in(state: &Option<ContainerState>) -> Option<&ContainerStateTerminated> {
    state.as_ref()?.terminated.as_ref()
}

fn is_final(pod: &Pod, status: &ContainerStatus) -> bool {
    let Some(end) = end_in(&status.state) else { return false };
    // An ephemeral container never restarts.
    let Some(spec) = pod::container(pod, &status.name) else { return true };
    !pod::restarts(pod, spec, end.exit_code) && !restart_all::is_possible(pod)
}

/// The end of a run that came after the stored one. If that run has failed, the next update may show the restart.
fn later_end(stored: &ContainerStatus, wanted: &ContainerStatus) -> Option<ContainerStatus> {
    let end = end_in(&wanted.last_state)?;
    if wanted.restart_count <= stored.restart_count || end.container_id == stored.container_id {
        return None;
    }

    Some(ContainerStatus {
        container_id: end.container_id.clone(),
        state: wanted.last_state.clone(),
        last_state: stored.state.clone(),
        ready: stored.ready && end.exit_code == 0,
        started: Some(false),
        ..wanted.clone()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A pod with the init container `i`, the container `c`, and the ephemeral container `e`.
    fn pod_with(policy: &str, container: Value) -> Pod {
        let spec = json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [container],
            "ephemeralContainers": [{"name": "e"}]});
        from_value(json!({"spec": spec})).unwrap()
    }

    fn ended(id: &str, exit_code: i32) -> Value {
        json!({"terminated": {"containerID": id, "exitCode": exit_code}})
    }

    /// All three containers have this status.
    fn all(status: Value) -> PodStatus {
        let named = |name: &str| {
            let mut status = status.clone();
            status["name"] = json!(name);
            json!([status])
        };
        let lists = json!({"initContainerStatuses": named("i"), "containerStatuses": named("c"),
            "ephemeralContainerStatuses": named("e")});
        from_value(lists).unwrap()
    }

    /// The names of the containers that are shown as running.
    fn running(status: PodStatus) -> String {
        let pod = Pod { status: Some(status), ..Pod::default() };
        let mut names: Vec<&str> = pod::container_statuses(&pod)
            .filter(|status| end_in(&status.state).is_none())
            .map(|status| status.name.as_str())
            .collect();
        names.sort_unstable();
        names.join(" ")
    }

    #[test]
    fn only_a_container_that_may_restart_leaves_its_terminated_state() {
        let on_42 = |action: &str| {
            let rules = json!([{"action": action, "exitCodes": {"operator": "In", "values": [42]}}]);
            json!({"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules})
        };

        for (policy, container, exit_code, expected) in [
            ("Always", json!({"name": "c"}), 0, "c i"),
            ("OnFailure", json!({"name": "c"}), 1, "c i"),
            ("OnFailure", json!({"name": "c"}), 0, ""),
            ("Never", json!({"name": "c"}), 1, ""),
            ("Always", on_42("Restart"), 1, "i"),
            ("Never", on_42("Restart"), 42, "c"),
            ("Never", on_42("RestartAllContainers"), 0, "c i"),
        ] {
            let stored = all(json!({"containerID": "0", "state": ended("0", exit_code)}));
            let wanted = all(json!({"containerID": "1", "restartCount": 1, "state": {"running": {}},
                "lastState": ended("0", exit_code)}));

            assert_eq!(running(keep(&pod_with(policy, container), &stored, wanted)), expected, "{policy} {exit_code}");
        }
    }

    #[test]
    fn a_second_initialization_that_fails_is_shown_in_two_updates() {
        let pod = pod_with("OnFailure", json!({"name": "c"}));
        let succeeded = all(json!({"containerID": "0", "ready": true, "state": ended("0", 0)}));
        let backs_off = all(json!({"containerID": "1", "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": ended("1", 7)}));

        let first = keep(&pod, &succeeded, backs_off.clone());
        let shown = json!(first)["initContainerStatuses"][0].take();
        assert_eq!([&shown["state"], &shown["ready"]], [&ended("1", 7), &json!(false)]);

        assert_eq!(keep(&pod, &first, backs_off.clone()).init_container_statuses, backs_off.init_container_statuses);
    }

    #[test]
    fn a_container_that_the_runtime_no_longer_knows_keeps_its_end() {
        let stored = all(json!({"containerID": "1", "restartCount": 1, "state": ended("1", 0)}));
        let unknown = all(json!({"containerID": "1", "restartCount": 1, "state": {"waiting": {}},
            "lastState": ended("0", 1)}));

        assert_eq!(keep(&pod_with("OnFailure", json!({"name": "c"})), &stored, unknown), stored);
    }
}
