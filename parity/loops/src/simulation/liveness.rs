//! Once the faults stop, everything converges and the writes stop.
//!
//! Refusals do not stop. A refused object is not checked, and another is excused only in what follows from that very object.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use xebec_api::meta;

use super::{QUIET, settle};
use crate::{
    api::Refusals,
    driver::{Driver, Objects, has_condition, has_ended, is_deleting},
    scenario::Step,
};

/// Longer than the back-off of a Job's or a DaemonSet's failed pods, and than the wait for a scenario's last cron schedule.
const FINAL_QUIET: Duration = Duration::from_secs(1300);
/// Turns of the kubelets in which every rollout must end.
const TURNS_MAX: usize = 60;
/// The longest chain of owners in a scenario.
const OWNER_DEPTH_MAX: usize = 8;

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
                let checked = check(&driver.objects, &driver.refusals, object);
                checked.with_context(|| format!("{} {}", meta::kind(object), meta::name(object)))
            });
        }
    }
    bail!("pods are still being replaced after {TURNS_MAX} turns of the kubelets")
}

/// A new leader reconciles every key. If it writes, its predecessor missed an event, or it decided on a stale cache.
pub async fn new_leader_has_nothing_to_do(driver: &mut Driver) -> Result<()> {
    let known = driver.history.len();
    settle(driver, QUIET).await?;

    // An autoscaler's status reports the stabilization window, which begins again.
    match driver.history[known..].iter().find(|write| meta::kind(write.object()) != "HorizontalPodAutoscaler") {
        Some(write) => bail!("a new leader found work left: {write}"),
        None => Ok(()),
    }
}

fn check(objects: &Objects, refusals: &Refusals, object: &Value) -> Result<()> {
    if refusals.contains(object) {
        return Ok(());
    }
    if is_deleting(object) {
        return check_deletion(objects, refusals, object);
    }

    check_owners(objects, refusals, object)?;
    // A terminating namespace that waits for a refused pod keeps its workloads, and admits no pods.
    if !refusals.is_empty() && objects.of("Namespace").any(|namespace| is_deleting(namespace)) {
        return Ok(());
    }

    // A Deployment's status tells what its ReplicaSets have been set to.
    let waits_for_set = meta::kind(object) == "Deployment" && refusals.count("ReplicaSet") > 0;
    if let Some(observed) = meta::i64_at(object, &["status", "observedGeneration"]).filter(|_| !waits_for_set) {
        ensure!(observed == meta::generation(object), "its status is of generation {observed}");
    }

    let pods: Vec<_> =
        objects.controlled_by("Pod", object).filter(|pod| !has_ended(pod) && !is_deleting(pod)).collect();
    let all_ready = objects.of("Pod").all(|pod| has_ended(pod) || has_condition(pod, "Ready"));
    let refused_pods = refusals.count("Pod");
    let spec = &object["spec"];
    let status = |field| meta::i64_at(object, &["status", field]).unwrap_or(0);
    let can_finish = all_ready && meta::i64_at(spec, &["minReadySeconds"]).unwrap_or(0) < 60 && spec["paused"] != true;

    match meta::kind(object) {
        "ReplicaSet" | "ReplicationController" if !is_over_quota(object) => {
            // A refused pod may be one that cannot be deleted, adopted or released.
            ensure!(differs_by_at_most(&spec["replicas"], pods.len(), refused_pods), "it has {} pods", pods.len());
            ensure!(differs_by_at_most(&object["status"]["replicas"], pods.len(), refused_pods), "its status is stale");
        }
        "Deployment" if can_finish && !is_stuck_upstream(objects, object) && !rollout_is_refused(objects, refusals) => {
            let counts = ["replicas", "updatedReplicas", "readyReplicas"].map(status);
            ensure!(counts.iter().all(|count| spec["replicas"] == *count), "its rollout is stuck at {counts:?}");
        }
        "StatefulSet" if can_finish && !waits_for_refused_member(refusals, object) => {
            ensure!(differs_by_at_most(&spec["replicas"], pods.len(), refused_pods), "it has {} pods", pods.len());
        }
        "DaemonSet" if can_finish => {
            let lacking = status("desiredNumberScheduled") - status("numberReady");
            ensure!((0..=refused_pods as i64).contains(&lacking), "it lacks pods");
        }
        "Job" if refused_pods > 0 => {
            let is_stopped = has_condition(object, "FailureTarget") || spec["suspend"] == true;
            ensure!(!is_stopped || pods.iter().all(|pod| refusals.contains(pod)), "it has {} active pods", pods.len());
        }
        "Job" => {
            let is_finished = has_condition(object, "Complete") || has_condition(object, "Failed");
            let is_idle = is_finished || spec["suspend"] == true || spec["parallelism"] == 0;
            // After a work queue's first success, its pods run to their end whatever the parallelism.
            let is_draining =
                spec["completions"].is_null() && status("succeeded") > 0 && !is_finished && spec["suspend"] != true;
            ensure!((is_idle && !is_draining) == pods.is_empty(), "it has {} active pods", pods.len());
        }
        "EndpointSlice" => check_endpoints(objects, object)?,
        "CronJob" => {
            let succeeded = objects.controlled_by("Job", object).filter(|job| has_condition(job, "Complete"));
            let kept = succeeded.filter(|job| !refusals.contains(job)).count();
            ensure!(spec["successfulJobsHistoryLimit"].as_u64() >= Some(kept as u64), "it keeps {kept} Jobs");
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
                !meta::finalizers(object).contains(&super::safety::JOB_TRACKING)
                    || waits_for_index(objects, object)
                    || has_refused_controller(objects, refusals, object),
                "it is not counted"
            );
        }
        _ => {}
    }
    Ok(())
}

fn differs_by_at_most(wanted: &Value, found: usize, tolerance: usize) -> bool {
    wanted.as_u64().unwrap_or(0).abs_diff(found as u64) <= tolerance as u64
}

/// An object that is not being deleted has no owner that is gone or waits for it, and no namespace that does.
fn check_owners(objects: &Objects, refusals: &Refusals, object: &Value) -> Result<()> {
    for reference in meta::owner_references(object) {
        let owner = objects.owner(&reference).context("an owner is gone")?;
        let waits = meta::finalizers(owner).iter().any(|name| matches!(*name, "orphan" | "foregroundDeletion"));
        ensure!(!(waits && is_deleting(owner)), "its owner {} waits for it", reference.name);
    }

    // Pods go first, and all else only after them.
    let is_due = meta::kind(object) == "Pod" || (!refusals.is_empty() && objects.of("Pod").next().is_none());
    let namespace = objects.get("Namespace", meta::namespace(object));
    ensure!(!(is_due && namespace.is_some_and(|namespace| is_deleting(namespace))), "its namespace waits for it");
    Ok(())
}

/// Each endpoint of a Service with a selector is a pod, and serves if that is ready.
fn check_endpoints(objects: &Objects, slice: &Value) -> Result<()> {
    let service = meta::controller_of(slice).and_then(|owner| objects.owner(&owner));
    if service.is_none_or(|service| service["spec"]["selector"].is_null() || is_deleting(service)) {
        return Ok(());
    }

    for endpoint in meta::list_at(slice, &["endpoints"]) {
        let name = meta::str_at(endpoint, &["targetRef", "name"]);
        let pod = objects.get("Pod", name).with_context(|| format!("its pod {name} is gone"))?;
        ensure!(endpoint["conditions"]["serving"] == has_condition(pod, "Ready"), "its endpoint {name} is stale");
    }
    Ok(())
}

fn is_over_quota(set: &Value) -> bool {
    let mut conditions = meta::list_at(set, &["status", "conditions"]).iter();
    conditions.any(|condition| condition["type"] == "ReplicaFailure" && condition["reason"] == "FailedCreate")
}

/// A rollout cannot end without scaling each ReplicaSet, and deleting each old pod.
fn rollout_is_refused(objects: &Objects, refusals: &Refusals) -> bool {
    refusals.count("ReplicaSet") > 0 || objects.of("Pod").any(|pod| refusals.contains(pod))
}

/// An ordered set takes its members in turn, and each member needs its claim and its revision.
fn waits_for_refused_member(refusals: &Refusals, set: &Value) -> bool {
    let is_ordered = set["spec"]["podManagementPolicy"] != "Parallel";
    (is_ordered && refusals.count("Pod") > 0)
        || refusals.count("PersistentVolumeClaim") + refusals.count("ControllerRevision") > 0
}

/// A Job's status records a pod before the pod is released.
fn has_refused_controller(objects: &Objects, refusals: &Refusals, pod: &Value) -> bool {
    meta::controller_of(pod).and_then(|owner| objects.owner(&owner)).is_some_and(|owner| refusals.contains(owner))
}

/// Whether the object waits for a dependent that is refused, or that itself waits for one.
fn waits_for_refused_dependent(objects: &Objects, refusals: &Refusals, owner: &Value, depth_max: usize) -> bool {
    let is_dependent = |object: &Value| meta::owner_references(object).iter().any(|one| one.uid == meta::uid(owner));
    objects.all().filter(|object| is_dependent(object)).any(|dependent| {
        refusals.contains(dependent)
            || (depth_max > 0 && waits_for_refused_dependent(objects, refusals, dependent, depth_max - 1))
    })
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
fn check_deletion(objects: &Objects, refusals: &Refusals, object: &Value) -> Result<()> {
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
    let waits_for_refusal = match meta::kind(object) {
        "Namespace" => objects.all().any(|other| refusals.contains(other)),
        "Pod" if has_refused_controller(objects, refusals, object) => true,
        _ => waits_for_refused_dependent(objects, refusals, object, OWNER_DEPTH_MAX),
    };
    ensure!(is_held || is_in_use || waits_for_refusal, "its deletion is stuck at {:?}", meta::finalizers(object));
    Ok(())
}
