//! A status update may not revive a container that has ended for good (upstream's `ValidateContainerStateTransition`). A Job
//! counts on that: a pod's work is done once.

use std::collections::HashMap;

use serde_json::Value;

use super::cursor::{Cursor, list, text};

checks!(container_restarts);

/// Each list of statuses, and the containers that it is about.
const LISTS: [(&str, &str); 3] = [
    ("status.containerStatuses", "containers"),
    ("status.initContainerStatuses", "initContainers"),
    ("status.ephemeralContainerStatuses", "ephemeralContainers"),
];

fn container_restarts(pod: &Cursor<'_>) {
    let spec = &pod.old["spec"];
    for (statuses, containers) in LISTS {
        let revived = revived(list(pod.old, statuses), pod.list(statuses));
        if revived.is_empty() {
            continue;
        }

        let specs = by_name(list(spec, containers));
        let restarts_all = restarts_all(spec);
        for (index, before, now) in revived {
            // A partial update has no containers. Its rejection makes the server try again on the whole pod.
            let can_restart = containers != "ephemeralContainers" && !list(spec, "containers").is_empty();
            let container = specs.get(text(before, "name")).copied().unwrap_or(&Value::Null);

            if !(can_restart && (restarts_all || may_restart(spec, container, before, now))) {
                pod.at(statuses).index(index).at("state").forbidden("may not be transitioned to non-terminated state");
            }
        }
    }
}

fn by_name(items: &[Value]) -> HashMap<&str, &Value> {
    items.iter().map(|item| (text(item, "name"), item)).collect()
}

/// The old index, and the old and the new status, of each container that is no longer terminated.
fn revived<'a>(old: &'a [Value], new: &'a [Value]) -> Vec<(usize, &'a Value, &'a Value)> {
    let is_terminated = |status: &Value| status["state"]["terminated"].is_object();
    if !old.iter().any(is_terminated) {
        return Vec::new();
    }

    let new = by_name(new);
    let mut revived = Vec::new();
    for (index, before) in old.iter().enumerate() {
        if let Some(&now) = new.get(text(before, "name"))
            && is_terminated(before)
            && !is_terminated(now)
        {
            revived.push((index, before, now));
        }
    }
    revived
}

fn restarts_all(spec: &Value) -> bool {
    let containers = list(spec, "containers").iter().chain(list(spec, "initContainers"));
    let mut rules = containers.flat_map(|container| list(container, "restartPolicyRules"));
    rules.any(|rule| rule["action"] == "RestartAllContainers")
}

fn may_restart(spec: &Value, container: &Value, before: &Value, now: &Value) -> bool {
    let exit_code = before["state"]["terminated"]["exitCode"].as_i64().unwrap_or(0);
    let has_rule = list(container, "restartPolicyRules").iter().any(|rule| {
        let is_listed = list(rule, "exitCodes.values").iter().any(|code| code.as_i64() == Some(exit_code));
        is_listed == (text(rule, "exitCodes.operator") == "In")
    });

    // A node starts some containers again whatever their exit code: after a failed liveness probe, with a new image, and init
    // containers in a new sandbox. Upstream rejects these reports too, and the status of such a pod then stays stale.
    let runs = |status: &Value| status["restartCount"].as_i64().unwrap_or(0);
    let is_new_run = runs(now) > runs(before);

    match container["restartPolicy"].as_str().unwrap_or(text(spec, "restartPolicy")) {
        "Never" => has_rule || (is_new_run && now["image"] != before["image"]),
        "OnFailure" => has_rule || exit_code != 0 || is_new_run,
        _ => true,
    }
}
