//! All that is compared of a pod: its status, its OCI specs, what its containers see, and the order of starts and stops.

mod process;

use std::fs;

use anyhow::Result;
use serde_json::Value;

use crate::{
    api::{items, text},
    events::Event,
    known,
    node::{Instance, Node, SANDBOX},
    snapshot::Snapshot,
};

/// Fails if a container exits meanwhile.
pub(crate) async fn pod(node: &Node, seed: u64, pod: &Value, event: &Event) -> Result<Snapshot> {
    let mut snapshot = Snapshot::default();
    add_status(&mut snapshot, pod);
    add_journal(&mut snapshot, &fs::read_to_string(node.pod_dir(seed).join("journal/log"))?, event);

    let mut instances = node.instances(seed).await?;
    let replacements = replacements(node, pod, &instances);
    if matches!(event, Event::Create) {
        for instance in &instances {
            snapshot.add("order.starts".into(), &instance.name);
        }
    } else {
        // Exited containers are garbage, which each node collects in its own time.
        instances.retain(|instance| instance.pid.is_some());
    }

    for instance in &instances {
        add_oci_spec(&mut snapshot, instance);
        if let Some(pid) = instance.pid
            && instance.name != SANDBOX
        {
            process::add_view(&mut snapshot, &format!("view[{}]", instance.name), pid)?;
        }
    }
    snapshot.replace(&replacements);
    Ok(snapshot)
}

/// Whether a status shows no work in progress.
pub(crate) fn is_settled(pod: &Value) -> bool {
    let status = &pod["status"];
    if has_ended(status) {
        return true;
    }

    let containers = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"]
        .map(|list| items(&status[list]))
        .concat();
    let waiting: Vec<&str> =
        containers.iter().filter_map(|container| container["state"]["waiting"]["reason"].as_str()).collect();
    let has_started = status["phase"] == "Running" && waiting.is_empty();
    pod["metadata"]["deletionTimestamp"].is_null() && (has_started || waiting.contains(&"CreateContainerConfigError"))
}

fn has_ended(status: &Value) -> bool {
    ["Succeeded", "Failed"].contains(&text(&status["phase"]))
}

/// The parts of `resources` that may differ get paths of their own, since a known difference sees only a path.
fn add_status(snapshot: &mut Snapshot, pod: &Value) {
    let mut status = pod["status"].clone();
    if has_ended(&status) {
        snapshot.add_json(known::ENDED_RESOURCES.into(), &status["resources"].take());
    } else if status["phase"] == "Running" {
        let containers = ["initContainers", "containers"].map(|list| items(&pod["spec"][list])).concat();
        for name in ["cpu", "memory"] {
            if containers.iter().any(|container| container["resources"]["limits"][name].is_null()) {
                let limit = status["resources"]["limits"][name].take();
                snapshot.add_json(format!("{}.{name}", known::PARTIAL_LIMITS), &limit);
            }
        }
    }
    snapshot.add_json("status".into(), &status);
}

fn add_journal(snapshot: &mut Snapshot, journal: &str, event: &Event) {
    for (container, entry) in journal.lines().filter_map(|line| line.split_once(' ')) {
        snapshot.add(format!("journal[{container}]"), entry);
    }

    if matches!(event, Event::Delete | Event::ExceedDeadline) {
        let since_last_start = journal.rsplit(" start\n").next().unwrap_or_default();
        for container in since_last_start.lines().filter_map(|line| line.strip_suffix(" stop")) {
            // Main containers stop concurrently.
            snapshot.add("order.stops".into(), if container.starts_with("main") { "main" } else { container });
        }
    }
}

fn add_oci_spec(snapshot: &mut Snapshot, instance: &Instance) {
    let path = format!("oci[{}]", instance.name);
    let mut spec = instance.oci_spec.clone();

    // The kubelet's variables are in the order of a Go map.
    for (name, value) in items(&spec["process"]["env"].take()).iter().filter_map(|entry| text(entry).split_once('=')) {
        snapshot.add(format!("{path}.env.{name}"), value);
    }

    // The profile is containerd's own, and long.
    let seccomp = spec["linux"]["seccomp"].take();
    snapshot.add_json(format!("{path}.linux.seccomp"), &seccomp["defaultAction"]);

    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        // The kubelet gives this file a random name.
        if mount["destination"] == "/dev/termination-log" {
            mount["source"] = text(&mount["source"]).rsplit_once('/').unwrap_or_default().0.into();
        }
    }
    snapshot.add_json(path, &spec);
}

fn replacements(node: &Node, pod: &Value, instances: &[Instance]) -> Vec<(String, String)> {
    let mut all = Vec::new();
    let mut add = |text: &str, placeholder: &str| all.push((text.to_owned(), placeholder.to_owned()));

    for Instance { name, id, pid, oci_spec } in instances {
        add(id, &format!("ID({name})"));
        if let Some(pid) = pid {
            add(&format!("/proc/{pid}/"), &format!("/proc/PID({name})/"));
        }
        for namespace in items(&oci_spec["linux"]["namespaces"]) {
            if name == SANDBOX && namespace["type"] == "network" {
                add(text(&namespace["path"]), "NETNS");
            }
        }
    }
    for volume in items(&pod["spec"]["volumes"]).iter().map(|volume| text(&volume["name"])) {
        if volume.starts_with("kube-api-access-") {
            add(volume, "kube-api-access");
        }
    }

    add(text(&pod["metadata"]["uid"]), "UID");
    add(text(&pod["metadata"]["name"]), "POD");
    add(&node.host.address.to_string(), "HOST_IP");
    add(text(&pod["status"]["podIP"]), "POD_IP");
    add(&node.host.dir.to_string_lossy(), "HOST_DIR");
    // Our `--cgroup-root` names the cgroup of all pods, and the kubelet's its parent.
    add(&format!("-{}/kubepods/", node.host.name), "-NODE/");
    add(&format!("-{}/", node.host.name), "-NODE/");
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_running_pod_may_lack_only_the_limit_that_a_container_lacks() {
        let spec = json!({"containers": [{"resources": {"limits": {"cpu": "1"}}}]});
        let [ours, stock] =
            [json!({}), json!({"limits": {"cpu": "1", "memory": "9007199254740988Ki"}})].map(|resources| {
                let mut snapshot = Snapshot::default();
                add_status(
                    &mut snapshot,
                    &json!({"spec": spec, "status": {"phase": "Running", "resources": resources}}),
                );
                snapshot
            });

        let mut differences = ours.differences(&stock);
        differences.retain(|difference| known::explain(difference).is_none());
        let paths: Vec<String> = differences.into_iter().map(|difference| difference.path).collect();
        assert_eq!(paths, ["status.resources.limits.cpu"]);
    }
}
