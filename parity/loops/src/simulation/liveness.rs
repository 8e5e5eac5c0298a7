//! Once the faults stop, everything converges and the writes stop.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use xebec_api::meta;

use super::{QUIET, settle};
use crate::{
    driver::{Driver, Objects, has_condition, has_ended, is_deleting},
    scenario::Step,
};

/// Longer than the back-off of a Job's or a DaemonSet's failed pods, and than the wait for a scenario's last cron schedule.
const FINAL_QUIET: Duration = Duration::from_secs(1300);
/// Turns of the kubelets in which every rollout must end.
const TURNS_MAX: usize = 60;

pub async fn converges(driver: &mut Driver) -> Result<()> {
    driver.heal_pods();

    let first = driver.history.last().map_or(0, |write| write.step + 1);
    for number in first..first + TURNS_MAX {
        settle(driver, Duration::from_secs(5)).await?;
        if driver.apply(number, &Step::Agents)? {
            continue;
        }

        settle(driver, FINAL_QUIET).await?;
        if !driver.apply(number, &Step::Agents)? {
            return driver.objects.all().try_for_each(|object| {
                check(&driver.objects, object).with_context(|| format!("{} {}", meta::kind(object), meta::name(object)))
            });
        }
    }
    bail!("pods are still being replaced after {TURNS_MAX} turns of the kubelets")
}

/// A new leader reconciles every key. If it writes, its predecessor missed an event.
pub async fn new_leader_has_nothing_to_do(driver: &mut Driver) -> Result<()> {
    let known = driver.history.len();
    settle(driver, QUIET).await?;

    // An autoscaler's status reports the stabilization window, which begins again.
    match driver.history[known..].iter().find(|write| meta::kind(write.object()) != "HorizontalPodAutoscaler") {
        Some(write) => bail!("a new leader found work left: {write}"),
        None => Ok(()),
    }
}

fn check(objects: &Objects, object: &Value) -> Result<()> {
    if is_deleting(object) {
        return check_deletion(objects, object);
    }

    let owners = meta::owner_references(object);
    ensure!(owners.iter().all(|owner| objects.owner(owner).is_some()), "an owner is gone");
    if let Some(observed) = meta::i64_at(object, &["status", "observedGeneration"]) {
        ensure!(observed == meta::generation(object), "its status is of generation {observed}");
    }

    let pods: Vec<_> =
        objects.controlled_by("Pod", object).filter(|pod| !has_ended(pod) && !is_deleting(pod)).collect();
    let all_ready = objects.of("Pod").all(|pod| has_ended(pod) || has_condition(pod, "Ready"));
    let spec = &object["spec"];
    let status = |field| meta::i64_at(object, &["status", field]).unwrap_or(0);
    let can_finish = all_ready && meta::i64_at(spec, &["minReadySeconds"]).unwrap_or(0) < 60 && spec["paused"] != true;

    match meta::kind(object) {
        "ReplicaSet" | "ReplicationController" if !has_condition(object, "ReplicaFailure") => {
            ensure!(
                spec["replicas"] == pods.len() && spec["replicas"] == status("replicas"),
                "it has {} pods",
                pods.len()
            );
        }
        "Deployment" if can_finish && !is_stuck_upstream(objects, object) => {
            let counts = ["replicas", "updatedReplicas", "readyReplicas"].map(status);
            ensure!(counts.iter().all(|count| spec["replicas"] == *count), "its rollout is stuck at {counts:?}");
        }
        "StatefulSet" if can_finish => ensure!(spec["replicas"] == pods.len(), "it has {} pods", pods.len()),
        "DaemonSet" if can_finish => {
            ensure!(status("desiredNumberScheduled") == status("numberReady"), "it lacks pods")
        }
        "Job" => {
            let is_finished = has_condition(object, "Complete") || has_condition(object, "Failed");
            let is_idle = is_finished || spec["suspend"] == true || spec["parallelism"] == 0;
            // After a work queue's first success, its pods run to their end whatever the parallelism.
            let is_draining =
                spec["completions"].is_null() && status("succeeded") > 0 && !is_finished && spec["suspend"] != true;
            ensure!((is_idle && !is_draining) == pods.is_empty(), "it has {} active pods", pods.len());
        }
        "ResourceClaim" => {
            let consumers = meta::list_at(object, &["status", "reservedFor"]);
            let lives =
                |consumer: &Value| objects.of("Pod").any(|pod| consumer["uid"] == meta::uid(pod) && !has_ended(pod));
            ensure!(consumers.iter().all(lives), "it is reserved for a pod that has ended");
            ensure!(consumers.is_empty() == object["status"]["allocation"].is_null(), "its devices are not freed");
        }
        "Pod" if has_ended(object) => {
            ensure!(
                !meta::finalizers(object).contains(&super::safety::JOB_TRACKING) || waits_for_index(objects, object),
                "it is not counted"
            );
        }
        _ => {}
    }
    Ok(())
}

/// A Deployment that becomes `Recreate` and is resized in the middle of a rollout scales none of its ReplicaSets, as upstream.
fn is_stuck_upstream(objects: &Objects, deployment: &Value) -> bool {
    let spec = &deployment["spec"];
    let replicas = spec["replicas"].to_string();
    let active: Vec<_> =
        objects.controlled_by("ReplicaSet", deployment).filter(|set| set["spec"]["replicas"] != 0).collect();
    let is_resized = active
        .iter()
        .any(|set| meta::annotation(set, "deployment.kubernetes.io/desired-replicas") != Some(replicas.as_str()));

    spec["strategy"]["type"] == "Recreate" && active.len() > 1 && is_resized
}

/// A failed pod carries its index's failure count until the next pod of that index exists.
fn waits_for_index(objects: &Objects, pod: &Value) -> bool {
    let job = meta::controller_of(pod).and_then(|owner| objects.owner(&owner));
    job.is_some_and(|job| !job["spec"]["backoffLimitPerIndex"].is_null() && !is_deleting(job))
}

/// As upstream, the foreground deletion of a scaled-down StatefulSet pod waits for the claim that it owns, and protects.
fn waits_for_own_claim(objects: &Objects, pod: &Value) -> bool {
    let is_mounted = |claim: &Value| {
        let mut volumes = meta::list_at(pod, &["spec", "volumes"]).iter();
        volumes.any(|volume| volume["persistentVolumeClaim"]["claimName"] == meta::name(claim))
    };
    meta::finalizers(pod).contains(&"foregroundDeletion")
        && objects.controlled_by("PersistentVolumeClaim", pod).any(|claim| is_mounted(claim))
}

/// An object stays only for a user's finalizer, or while it is in use.
fn check_deletion(objects: &Objects, object: &Value) -> Result<()> {
    let is_held =
        objects.all().any(|other| is_deleting(other) && meta::finalizers(other).contains(&"example.com/hold"));
    let is_in_use = match meta::kind(object) {
        "PersistentVolume" => object["status"]["phase"] == "Bound",
        "PersistentVolumeClaim" => objects.of("Pod").any(|pod| !pod["spec"]["nodeName"].is_null()),
        "ResourceClaim" => !meta::list_at(object, &["status", "reservedFor"]).is_empty(),
        "Pod" => waits_for_index(objects, object) || waits_for_own_claim(objects, object),
        "StatefulSet" | "Namespace" => objects.of("Pod").any(|pod| waits_for_own_claim(objects, pod)),
        _ => false,
    };
    ensure!(is_held || is_in_use, "its deletion is stuck at {:?}", meta::finalizers(object));
    Ok(())
}
