//! The bounds of rolling updates.
//!
//! A controller cannot know of a pod that has just turned unready, so the bounds count only what the controller did itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Result, ensure};
use serde_json::Value;
use tokio::time::Instant;
use xebec_api::meta;

use super::network::{LAG_MAX, LATENCY_MAX};
use crate::{
    api::Write,
    driver::{DRIVER, Objects, has_condition, has_ended, is_deleting},
};

/// How long a controller may still act on what an object was: the lag of a leader's cache, a relist, and the requests of one
/// reconcile. What a standby's cache has missed excuses nothing.
const STALE_MAX: Duration = LAG_MAX.saturating_add(LATENCY_MAX.saturating_mul(20));

/// A scenario has one workload at a time.
#[derive(Default)]
pub struct Rollouts {
    /// The last change of the workload's size, strategy or nodes.
    resized_at: Option<Instant>,
    /// By UID: when a kubelet last reported a pod.
    reported_at: BTreeMap<String, Instant>,
    /// The members, or the nodes, whose pod the rollout deleted and that have had no ready pod since.
    replacing: BTreeSet<String>,
}

/// What the bounds depend on.
fn shape(object: &Value) -> Option<Value> {
    let mut spec = object["spec"].clone();
    match meta::kind(object) {
        "Deployment" | "StatefulSet" | "DaemonSet" => {
            drop(meta::remove(&mut spec, &["template", "spec", "containers"]))
        }
        "Node" => spec["labels"] = object["metadata"]["labels"].clone(),
        _ => return None,
    }
    Some(spec)
}

/// A number, or a percentage of `total`.
fn resolve(bound: &Value, total: u64, rounds_up: bool) -> u64 {
    let percent = bound.as_str().and_then(|text| text.strip_suffix('%')?.parse::<u64>().ok());
    match percent {
        Some(percent) if rounds_up => (total * percent).div_ceil(100),
        Some(percent) => total * percent / 100,
        None => bound.as_u64().unwrap_or(0),
    }
}

fn replicas(object: &Value) -> u64 {
    object["spec"]["replicas"].as_u64().unwrap_or(0)
}

impl Rollouts {
    pub fn check(&mut self, objects: &Objects, write: &Write) -> Result<()> {
        let object = write.object();
        let is_users_set = write.writer == DRIVER && meta::kind(object) == "ReplicaSet";
        if is_users_set
            || (meta::kind(object) != "Pod"
                && write.old.as_deref().and_then(shape) != write.new.as_deref().and_then(shape))
        {
            self.resized_at = Some(write.at);
            self.replacing.clear();
        }
        if write.writer == DRIVER {
            self.reported_at.insert(meta::uid(object).to_owned(), write.at);
        }
        if has_condition(object, "Ready") && !is_deleting(object) && write.new.is_some() {
            self.replacing.remove(meta::name(object));
            self.replacing.remove(meta::str_at(object, &["spec", "nodeName"]));
        }

        let Some(owner) = meta::controller_of(object).and_then(|owner| objects.owner(&owner)) else { return Ok(()) };
        if self.resized_at.is_some_and(|at| write.at - at < STALE_MAX) {
            return Ok(());
        }

        let deletes_pod = meta::kind(object) == "Pod" && write.is_deletion() && !has_ended(object);
        match write.writer.as_str() {
            "deployment-controller" => check_deployment(objects, owner, write),
            "statefulset-controller" if deletes_pod => self.check_stateful_set(owner, write),
            "daemon-set-controller" if deletes_pod => self.check_daemon_set(objects, owner, write),
            _ => Ok(()),
        }
    }

    fn check_stateful_set(&mut self, set: &Value, write: &Write) -> Result<()> {
        let pod = write.object();
        let start = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        let name = meta::name(pod);
        if !(start..start + replicas(set)).any(|ordinal| name == format!("{}-{ordinal}", meta::name(set))) {
            return Ok(());
        }

        // With `maxUnavailable`, a parallel set replaces all its unavailable old pods at once.
        let has_limit = !set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"].is_null();
        if has_limit && set["spec"]["podManagementPolicy"] == "Parallel" && !self.was_available(set, write) {
            return Ok(());
        }

        let higher = self.replacing.iter().find(|other| other.as_str() > name);
        ensure!(higher.is_none(), "the rollout takes a second member while {higher:?} is being replaced");
        self.replacing.insert(name.to_owned());
        Ok(())
    }

    /// Whether every cache must have shown the deleted pod as available.
    fn was_available(&self, set: &Value, deletion: &Write) -> bool {
        let pod = deletion.object();
        has_condition(pod, "Ready")
            && set["spec"]["minReadySeconds"].is_null()
            && self.reported_at.get(meta::uid(pod)).is_some_and(|at| deletion.at - *at > STALE_MAX)
    }

    fn check_daemon_set(&mut self, objects: &Objects, set: &Value, write: &Write) -> Result<()> {
        let pod = write.object();
        let node = meta::str_at(pod, &["spec", "nodeName"]);
        let was_available = self.was_available(set, write);
        let has_another =
            objects.controlled_by("Pod", set).any(|other| other["spec"]["nodeName"] == node && !is_deleting(other));
        // A deleted, tainted or unselected node may get no replacement.
        let mut selector = set["spec"]["template"]["spec"]["nodeSelector"].as_object().into_iter().flatten();
        let takes_pods = objects.get("Node", node).is_some_and(|node| {
            meta::list_at(node, &["spec", "taints"]).iter().all(|taint| taint["effect"] != "NoSchedule")
                && selector.all(|(label, value)| node["metadata"]["labels"][label] == *value)
        });
        if !was_available || has_another || !takes_pods {
            return Ok(());
        }

        self.replacing.insert(node.to_owned());
        let limit = resolve(&set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"], 3, true).max(1);
        ensure!(self.replacing.len() as u64 <= limit, "the rollout takes the pods of {:?} at once", self.replacing);
        Ok(())
    }
}

fn check_deployment(objects: &Objects, deployment: &Value, write: &Write) -> Result<()> {
    let before = write.old.as_deref().map_or(0, replicas);
    let after = write.new.as_deref().map_or(0, replicas);
    let wanted = replicas(deployment);
    let total: u64 = objects.controlled_by("ReplicaSet", deployment).map(|set| replicas(set)).sum();
    let bounds = &deployment["spec"]["strategy"]["rollingUpdate"];
    let surge = resolve(&bounds["maxSurge"], wanted, true);

    if after > before {
        ensure!(total <= wanted + surge, "the rollout has {total} replicas, above {wanted} and a surge of {surge}");
    }
    if after < before && !bounds.is_null() {
        let unavailable = resolve(&bounds["maxUnavailable"], wanted, false).max(u64::from(surge == 0));
        ensure!(total + unavailable >= wanted, "the rollout leaves {total} of {wanted} replicas");
    }
    Ok(())
}
