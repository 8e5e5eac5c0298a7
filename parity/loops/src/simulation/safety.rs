//! What no write may do, whatever the faults.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xebec_api::meta;

use super::{rollbacks::Rollbacks, rollouts::Rollouts};
use crate::{
    api::Write,
    driver::{DRIVER, Objects, has_condition, has_ended, is_deleting},
};

pub const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";

pub fn check(history: &[Write], elections: &[u64]) -> Result<()> {
    let mut objects = Objects::default();
    let mut rollouts = Rollouts::default();
    let mut rollbacks = Rollbacks::new(elections);
    let mut completions = Completions::default();

    for write in history {
        objects.apply(write);
        let checks = [
            rollouts.check(&objects, write),
            rollbacks.check(&objects, write),
            completions.check(&objects, write),
            volume_keeps_its_claim(&objects, write),
            device_has_one_claim(&objects, write),
            running_pod_keeps_its_devices(&objects, write),
            collected_object_has_no_owner(&objects, write),
        ];

        let seconds = (write.at - history[0].at).as_secs_f64();
        checks.into_iter().collect::<Result<()>>().with_context(|| format!("at {seconds:.3} {write}"))?;
    }
    Ok(())
}

fn collected_object_has_no_owner(objects: &Objects, write: &Write) -> Result<()> {
    if write.writer != "generic-garbage-collector" || !write.is_deletion() {
        return Ok(());
    }

    for owner in meta::owner_references(write.object()).iter().filter_map(|owner| objects.owner(owner)) {
        // An owner that is deleted in the foreground outlives its dependents.
        ensure!(is_deleting(owner), "collected although its owner {} lives", meta::name(owner));
    }
    Ok(())
}

fn volume_keeps_its_claim(objects: &Objects, write: &Write) -> Result<()> {
    let (Some(old), Some(new)) = (&write.old, &write.new) else { return Ok(()) };
    if meta::kind(new) != "PersistentVolume" || write.writer == DRIVER {
        return Ok(());
    }

    let claim_uid = |volume| meta::str_at(volume, &["spec", "claimRef", "uid"]);
    if claim_uid(new) != claim_uid(old) && !claim_uid(new).is_empty() {
        ensure!(claim_uid(old).is_empty(), "the volume passes to another claim");
        for claim in objects.of("PersistentVolumeClaim").filter(|claim| meta::uid(claim) != claim_uid(new)) {
            let holds_it = claim["spec"]["volumeName"] == meta::name(new) && claim["status"]["phase"] != "Pending";
            ensure!(!holds_it, "the volume of {} passes to another claim", meta::name(claim));
        }
    }

    if new["status"]["phase"] == "Released" && old["status"]["phase"] != "Released" {
        let claim = objects.of("PersistentVolumeClaim").find(|claim| meta::uid(claim) == claim_uid(new));
        ensure!(claim.is_none_or(|claim| claim["spec"]["volumeName"] != meta::name(new)), "released under its claim");
    }
    Ok(())
}

fn device_has_one_claim(objects: &Objects, write: &Write) -> Result<()> {
    if meta::kind(write.object()) != "ResourceClaim" {
        return Ok(());
    }

    let mut taken = BTreeSet::new();
    let results = objects
        .of("ResourceClaim")
        .flat_map(|claim| meta::list_at(claim, &["status", "allocation", "devices", "results"]));
    for result in results.filter(|result| result["adminAccess"] != true) {
        let device = ["driver", "pool", "device"].map(|field| meta::str_at(result, &[field]));
        ensure!(taken.insert(device), "{} is allocated twice", device.join("/"));
    }
    Ok(())
}

fn running_pod_keeps_its_devices(objects: &Objects, write: &Write) -> Result<()> {
    if !matches!(meta::kind(write.object()), "ResourceClaim" | "Pod") {
        return Ok(());
    }

    for pod in objects.of("Pod").filter(|pod| !pod["spec"]["nodeName"].is_null() && !has_ended(pod)) {
        let entries = meta::list_at(pod, &["spec", "resourceClaims"])
            .iter()
            .chain(meta::list_at(pod, &["status", "resourceClaimStatuses"]));
        for name in entries.filter_map(|entry| entry["resourceClaimName"].as_str()) {
            let consumers =
                objects.get("ResourceClaim", name).map(|claim| meta::list_at(claim, &["status", "reservedFor"]));
            let is_reserved = consumers.into_iter().flatten().any(|consumer| consumer["uid"] == meta::uid(pod));
            ensure!(is_reserved, "{} runs, and {name} is not reserved for it", meta::name(pod));
        }
    }
    Ok(())
}

/// By the UID of a Job: what its status may count.
#[derive(Default)]
struct Completions(BTreeMap<String, Ended>);

#[derive(Default)]
struct Ended {
    /// The UIDs of all its pods.
    all: BTreeSet<String>,
    /// Completion indexes, or else the UIDs of pods.
    succeeded: BTreeSet<String>,
    /// The UIDs of pods that failed or were deleted.
    failed: BTreeSet<String>,
    /// The UIDs of pods that the status has listed as uncounted.
    listed: BTreeSet<String>,
}

impl Completions {
    fn check(&mut self, objects: &Objects, write: &Write) -> Result<()> {
        let object = write.object();
        match meta::kind(object) {
            "Pod" => self.note_pod(objects, object, write.new.is_none()),
            "Job" => return self.check_job(object),
            _ => {}
        }
        Ok(())
    }

    fn note_pod(&mut self, objects: &Objects, pod: &Value, is_removed: bool) {
        let Some(job) = meta::controller_of(pod).and_then(|owner| objects.owner(&owner)) else { return };
        let ended = self.0.entry(meta::uid(job).to_owned()).or_default();
        ended.all.insert(meta::uid(pod).to_owned());

        if pod["status"]["phase"] == "Succeeded" {
            let index = meta::annotation(pod, "batch.kubernetes.io/job-completion-index");
            ended.succeeded.insert(index.unwrap_or(meta::uid(pod)).to_owned());
        }
        if pod["status"]["phase"] == "Failed" || is_deleting(pod) || is_removed {
            ended.failed.insert(meta::uid(pod).to_owned());
        }
    }

    fn check_job(&mut self, job: &Value) -> Result<()> {
        let ended = self.0.entry(meta::uid(job).to_owned()).or_default();
        let counted = |field| job["status"][field].as_u64().unwrap_or(0) as usize;
        let uncounted = meta::list_at(job, &["status", "uncountedTerminatedPods", "succeeded"]);
        ended.listed.extend(uncounted.iter().map(Value::to_string));

        ensure!(counted("succeeded") <= ended.succeeded.len(), "a completion is counted twice");
        ensure!(counted("succeeded") + uncounted.len() >= ended.listed.len(), "a completion is lost");
        // A Job that fails counts its running pods before it deletes them.
        let failures_max = if has_condition(job, "FailureTarget") { ended.all.len() } else { ended.failed.len() };
        ensure!(counted("failed") <= failures_max, "a failure is counted twice");
        Ok(())
    }
}
