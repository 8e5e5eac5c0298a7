//! Removing unused images: after a time, and before they fill the disk.
//!
//! An image is kept if the runtime uses or pins it, if a pod that has not ended names it, or if it is the sandbox's or
//! one of the importer's. All others are unused. A collection removes those beyond the maximum age, and then those that
//! [`xebec_node_core::image_gc`] chooses for the disk's thresholds. Under disk pressure, the eviction loop removes all
//! unused images, whatever their age.
//!
//! Ages are kept in memory, so they start again with the agent. A failed removal does not stop the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use xebec_node_core::{
    image_gc::{self, Policy, Unused},
    pod,
};

use super::Kubelet;
use crate::{machine, runtime::RuntimeError};

/// Time between two checks of the disk (upstream's `ImageGCPeriod`).
const PERIOD: Duration = Duration::from_secs(300);

/// When an image was first seen, and last in use.
type Seen = BTreeMap<String, (Timestamp, Option<Timestamp>)>;

/// The garbage collector of images, with what it has seen of them since the agent started.
#[derive(Clone, Debug)]
pub struct ImageCollector {
    thresholds: Option<Policy>,
    age_max: Option<Duration>,
    sandbox_image: String,
    seen: Seen,
}

impl ImageCollector {
    /// Images go when the disk's usage crosses the `thresholds`, or when they have been unused for `age_max`. The
    /// `sandbox_image` always stays.
    pub fn new(thresholds: Option<Policy>, age_max: Option<Duration>, sandbox_image: String) -> Self {
        Self { thresholds, age_max, sandbox_image, seen: Seen::new() }
    }

    /// Collects images until the agent ends.
    pub async fn run(mut self, kubelet: Arc<Kubelet>) {
        loop {
            if let Err(error) = self.collect(&kubelet).await {
                tracing::warn!(%error, "failed to garbage-collect images");
                kubelet.node_warning("ImageGCFailed", error.to_string());
            }

            tokio::select! {
                () = kubelet.stop.cancelled() => return,
                () = tokio::time::sleep(PERIOD) => {}
            }
        }
    }

    /// One collection. Expired images go first, since that may free enough.
    ///
    /// # Errors
    /// The runtime failed to list the images, or to remove one.
    pub async fn collect(&mut self, kubelet: &Kubelet) -> Result<(), RuntimeError> {
        let unused = unused(kubelet, &self.sandbox_image, &mut self.seen).await?;
        let now = kubelet.settings.clock.now();
        let (expired, others): (Vec<Unused>, Vec<Unused>) =
            unused.into_iter().partition(|image| self.age_max.is_some_and(|age_max| image.is_expired(age_max, now)));

        let removed = remove(kubelet, expired.into_iter().map(|image| image.id).collect(), "age").await;
        let Some(thresholds) = self.thresholds else { return removed };
        removed.and(free_space(kubelet, thresholds, others).await)
    }
}

/// Removes the containers and logs of the pods that have ended, to relieve disk pressure.
pub(super) async fn remove_ended_containers(kubelet: &Kubelet) -> Result<(), RuntimeError> {
    for ended in kubelet.pods().into_iter().filter(|found| pod::has_ended(found)) {
        let actual = kubelet.settings.runtime.observe(pod::uid(&ended)).await?;
        if actual.is_stopped() {
            for container in &actual.containers {
                kubelet.remove_container(&ended, container).await?;
            }
        }
    }
    Ok(())
}

/// Removes every image that no pod uses, to relieve disk pressure.
pub(super) async fn remove_all_unused(kubelet: &Kubelet) -> Result<(), RuntimeError> {
    let kept = kubelet.settings.sandbox_image.as_deref().unwrap_or_default();
    let ids = unused(kubelet, kept, &mut Seen::new()).await?.into_iter().map(|image| image.id).collect();
    remove(kubelet, ids, "space").await
}

async fn free_space(kubelet: &Kubelet, policy: Policy, unused: Vec<Unused>) -> Result<(), RuntimeError> {
    let Some(path) = kubelet.settings.runtime.image_dir().await? else { return Ok(()) };
    let (size, free) = machine::disk(&path);
    let ids = image_gc::collect(policy, size, free, unused.clone(), kubelet.settings.clock.now());

    let freed: u64 = unused.iter().filter(|image| ids.contains(&image.id)).map(|image| image.size_bytes).sum();
    if let Some(message) = image_gc::shortage(policy, size, free, freed) {
        kubelet.node_warning("FreeDiskSpaceFailed", message);
    }

    remove(kubelet, ids, "space").await
}

/// Removes all that it can, and returns the first error. The `reason` is upstream's label: `age` or `space`.
async fn remove(kubelet: &Kubelet, ids: Vec<String>, reason: &str) -> Result<(), RuntimeError> {
    let mut result = Ok(());
    for id in ids {
        tracing::info!(image = id, reason, "removing an unused image");
        let removed = kubelet.settings.runtime.remove_image(&id).await;
        if removed.is_ok() {
            kubelet.counters.count("kubelet_image_garbage_collected_total", &[("reason", reason)]);
        }
        result = result.and(removed.and_then(|()| kubelet.puller.update(|records| records.forget(&id))));
    }
    result
}

async fn unused(kubelet: &Kubelet, kept: &str, seen: &mut Seen) -> Result<Vec<Unused>, RuntimeError> {
    let runtime = &kubelet.settings.runtime;
    let mut names: BTreeSet<String> = BTreeSet::from([kept.to_owned()]);
    names.extend(kubelet.detected().await?.info.sandbox_image.clone());
    if let Some(importer) = &kubelet.settings.importer {
        names.extend(importer.names().await?);
    }

    // The runtime knows of pods before the kubelet does, and of images whose tag has moved.
    names.extend(runtime.images_in_use().await?);
    for found in kubelet.pods().into_iter().filter(|found| !pod::has_ended(found)) {
        let volumes = pod::spec(&found).volumes.iter().flatten();
        names.extend(volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone()));
        let containers = pod::spec(&found).containers.iter().chain(pod::init_containers(&found)).cloned();
        names.extend(containers.chain(pod::ephemeral_containers(&found)).filter_map(|container| container.image));
    }

    // Several names may mean one image, so IDs are compared.
    let mut used = BTreeSet::new();
    for name in names {
        match runtime.image(&name).await {
            // A pod may name an image that the runtime cannot parse.
            Err(RuntimeError::Failed(error)) => tracing::debug!(image = name, error, "failed to look up an image"),
            found => used.extend(found?.map(|image| image.id)),
        }
    }

    let now = kubelet.settings.clock.now();
    let images = runtime.images().await?;
    seen.retain(|id, _| images.iter().any(|image| image.id == *id));

    let mut unused = Vec::new();
    for image in images {
        let (first_seen, last_used) = seen.entry(image.id.clone()).or_insert((now, None));
        if used.contains(&image.id) || image.pinned {
            *last_used = Some(now);
        } else {
            unused.push(Unused { id: image.id, size_bytes: image.size_bytes, since: *first_seen, used: *last_used });
        }
    }
    Ok(unused)
}
