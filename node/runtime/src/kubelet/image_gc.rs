//! Removing unused images before they fill the disk.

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

/// Collects images until the agent ends. `sandbox_image` always stays.
pub async fn collect_images(kubelet: Arc<Kubelet>, policy: Policy, sandbox_image: String) {
    let mut seen = Seen::new();
    loop {
        if let Err(error) = collect(&kubelet, policy, &sandbox_image, &mut seen).await {
            tracing::warn!(%error, "failed to garbage-collect images");
        }
        tokio::select! {
            () = kubelet.stop.cancelled() => return,
            () = tokio::time::sleep(PERIOD) => {}
        }
    }
}

/// Removes every image that no pod uses, to relieve disk pressure.
pub(super) async fn remove_all_unused(kubelet: &Kubelet) -> Result<(), RuntimeError> {
    let kept = kubelet.options.sandbox_image.as_deref().unwrap_or_default();
    remove(kubelet, unused(kubelet, kept, &mut Seen::new()).await?.into_iter().map(|image| image.id).collect()).await
}

async fn collect(kubelet: &Kubelet, policy: Policy, kept: &str, seen: &mut Seen) -> Result<(), RuntimeError> {
    let unused = unused(kubelet, kept, seen).await?;
    let Some(path) = kubelet.parts.runtime.image_dir().await? else { return Ok(()) };
    let (size, free) = machine::disk(&path);
    remove(kubelet, image_gc::collect(policy, size, free, unused, kubelet.parts.clock.now())).await
}

async fn remove(kubelet: &Kubelet, ids: Vec<String>) -> Result<(), RuntimeError> {
    for id in ids {
        tracing::info!(image = id, "removing an unused image: disk usage is above the threshold");
        kubelet.parts.runtime.remove_image(&id).await?;
        kubelet.puller.update(|records| records.forget(&id))?;
    }
    Ok(())
}

async fn unused(kubelet: &Kubelet, kept: &str, seen: &mut Seen) -> Result<Vec<Unused>, RuntimeError> {
    let runtime = &kubelet.parts.runtime;
    let mut names: BTreeSet<String> = BTreeSet::from([kept.to_owned()]);
    names.extend(kubelet.detected().await?.info.sandbox_image.clone());
    if let Some(importer) = &kubelet.parts.importer {
        names.extend(importer.names().await?);
    }
    for found in kubelet.pods() {
        let containers = pod::spec(&found).containers.iter().chain(pod::init_containers(&found)).cloned();
        names.extend(containers.chain(pod::ephemeral_containers(&found)).filter_map(|container| container.image));
    }
    let mut used = BTreeSet::new();
    for name in names {
        match runtime.image(&name).await {
            // A pod may name an image that the runtime cannot parse.
            Err(RuntimeError::Failed(error)) => tracing::debug!(image = name, error, "failed to look up an image"),
            found => used.extend(found?.map(|image| image.id)),
        }
    }
    let now = kubelet.parts.clock.now();
    let images = runtime.images().await?;
    seen.retain(|id, _| images.iter().any(|image| image.id == *id));
    let mut unused = Vec::new();
    for image in images {
        let entry = seen.entry(image.id.clone()).or_insert((now, None));
        if used.contains(&image.id) || image.pinned {
            entry.1 = Some(now);
        } else {
            unused.push(Unused { id: image.id, size_bytes: image.size_bytes, since: entry.0, used: entry.1 });
        }
    }
    Ok(unused)
}
