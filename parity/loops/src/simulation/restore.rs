//! A settled namespace is created again in an empty cluster, object by object and in a seeded order, as backup tools do.
//!
//! The controllers meet every object before, or after, those that it refers to. They may delete only what the stock ones do.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time;
use xebec_api::meta;
use xebec_store_rng::SeededRng;

use super::{QUIET, settle};
use crate::{
    api::Write,
    driver::{DRIVER, Driver, Objects, has_ended, is_deleting},
    scenario::Step,
};

/// The pauses after an object.
const PAUSES_MILLISECONDS: [u64; 4] = [0, 10, 300, 6000];
/// The labels by which a Job selects its pods. They hold its UID, and the API server sets them again.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// The manifests of a backup, in the order of their restore. The namespace and its nodes come first.
pub fn backup(objects: &Objects, rng: &mut SeededRng) -> Vec<Value> {
    if objects.of("Namespace").all(|namespace| is_deleting(namespace)) {
        return Vec::new();
    }

    let kept = objects.all().filter(|object| !is_deleting(object) && !has_ended(object));
    let mut manifests: Vec<_> = kept.map(|object| manifest(object)).collect();
    rng.shuffle(&mut manifests);
    manifests.sort_by_key(|manifest| !matches!(meta::kind(manifest), "Namespace" | "Node"));
    manifests
}

/// An object without what belongs to its first life: UIDs, owners, its status, and a pod's node.
fn manifest(object: &Value) -> Value {
    let mut manifest = object.clone();
    let metadata = &object["metadata"];
    manifest["metadata"] =
        json!({"name": metadata["name"], "labels": metadata["labels"], "annotations": metadata["annotations"]});

    // A kubelet registers its Node with a status.
    if meta::kind(object) != "Node" {
        meta::remove(&mut manifest, &["status"]);
    }
    match meta::kind(object) {
        "Pod" => drop(meta::remove(&mut manifest, &["spec", "nodeName"])),
        "PersistentVolume" => {
            meta::remove(&mut manifest, &["spec", "claimRef", "uid"]);
            meta::remove(&mut manifest, &["spec", "claimRef", "resourceVersion"]);
        }
        "Job" => {
            meta::remove(&mut manifest, &["spec", "selector"]);
            for label in JOB_UID_LABELS {
                meta::remove(&mut manifest, &["metadata", "labels", label]);
                meta::remove(&mut manifest, &["spec", "template", "metadata", "labels", label]);
            }
        }
        _ => {}
    }
    manifest
}

/// Restores the manifests. One that is rejected is skipped: a controller may have created its object already.
pub async fn loses_nothing(driver: &mut Driver, manifests: Vec<Value>, rng: &mut SeededRng) -> Result<()> {
    for (number, manifest) in manifests.into_iter().enumerate() {
        driver.apply(number, &Step::Create(manifest))?;
        time::sleep(Duration::from_millis(*rng.pick(&PAUSES_MILLISECONDS))).await;
    }
    settle(driver, QUIET).await?;

    let creations = driver.history.iter().filter(|write| write.writer == DRIVER && write.old.is_none());
    let restored: Vec<_> = creations.map(|write| meta::uid(write.object())).collect();
    for write in driver.history.iter().filter(|write| restored.contains(&meta::uid(write.object()))) {
        ensure!(!write.is_deletion() || stock_deletes_too(write), "a restored object is lost: {write}");
    }
    Ok(())
}

fn stock_deletes_too(deletion: &Write) -> bool {
    let object = deletion.object();
    match (deletion.writer.as_str(), meta::kind(object)) {
        // A workload has adopted it, and may have made its replacement already.
        (_, "Pod" | "ReplicaSet" | "ControllerRevision") if meta::controller_of(object).is_some() => true,
        // Preemption, and a node's taint.
        ("scheduler" | "node-controller", "Pod") => true,
        // They are derived from a Service or its Endpoints.
        ("endpointslice-controller" | "endpointslicemirroring-controller", "EndpointSlice") => true,
        ("job-controller", "Job") => !object["spec"]["ttlSecondsAfterFinished"].is_null(),
        _ => false,
    }
}
