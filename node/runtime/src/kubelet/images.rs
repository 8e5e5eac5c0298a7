//! Images: from the archive directory first, then from registries.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use xebec_node_core::plan::WorkerState;

use super::Kubelet;
use crate::runtime::{ImageInfo, RuntimeError};

/// How long an imported image may take to be seen by the runtime's CRI side.
const VISIBLE_MAX: Duration = Duration::from_secs(5);
const VISIBLE_STEP: Duration = Duration::from_millis(50);

/// Why an image is not there.
#[derive(Debug)]
pub(super) enum ImageFailure {
    BackOff { message: String, until: Timestamp },
    Failed { reason: &'static str, message: String, until: Timestamp },
}

/// `pull:` keeps image keys apart from container names in the back-off's table.
fn back_off_key(image: &str) -> String {
    format!("pull:{image}")
}

/// The policy a container gets without one: `Always` for `:latest` (upstream's defaulting).
fn policy(spec: &Container, image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    let is_latest = !image.contains('@') && (name.ends_with(":latest") || !name.contains(':'));
    spec.image_pull_policy.clone().unwrap_or_else(|| if is_latest { "Always" } else { "IfNotPresent" }.to_owned())
}

impl Kubelet {
    pub(super) async fn ensure_image(
        &self,
        pod: &Pod,
        spec: &Container,
        knowledge: &Mutex<WorkerState>,
        now: Timestamp,
    ) -> Result<ImageInfo, ImageFailure> {
        let image = spec.image.as_deref().unwrap_or_default();
        let policy = policy(spec, image);
        let container = Some(spec.name.as_str());
        let present = self.present_or_import(image).await;
        let credentials = self.pod_credentials(pod, image).await;
        if let Ok(Some(found)) = &present
            && (policy != "Always" || self.is_ours(image))
            && (self.puller.allows(found, &credentials)
                || self.is_ours(image) && found.names.iter().any(|name| name == image))
        {
            let message = format!("Container image \"{image}\" already present on machine");
            self.event(pod, container, false, "Pulled", message);
            return Ok(found.clone());
        }
        let key = back_off_key(image);
        let last = knowledge.lock().backoff.last(&key);
        let waits = last.and_then(|last| knowledge.lock().backoff.wait(&key, last, now));
        if let Some((until, _)) = waits {
            return Err(ImageFailure::BackOff { message: format!("Back-off pulling image \"{image}\""), until });
        }
        let failure = |reason: &'static str, message: String| {
            let mut knowledge = knowledge.lock();
            knowledge.backoff.next(&key, now);
            // The next attempt says that it backs off, and until when.
            let until = now.checked_add(Duration::from_secs(1)).unwrap_or(now);
            ImageFailure::Failed { reason, message, until }
        };
        if policy == "Never" {
            let message = format!("Container image \"{image}\" is not present with pull policy of Never");
            return Err(failure("ErrImageNeverPull", message));
        }
        self.event(pod, container, false, "Pulling", format!("Pulling image \"{image}\""));
        match self.pull(image, credentials).await {
            Ok(found) => {
                knowledge.lock().backoff.reset(&key);
                self.event(pod, container, false, "Pulled", format!("Successfully pulled image \"{image}\""));
                Ok(found)
            }
            Err(error) => Err(failure("ErrImagePull", format!("Failed to pull image \"{image}\": {error}"))),
        }
    }

    /// Imports archives that are new: the sandbox's own image may be among them.
    pub(super) async fn import_images(&self) {
        if let Some(importer) = &self.parts.importer
            && let Err(error) = importer.import_new().await
        {
            tracing::warn!(%error, "failed to import image archives");
        }
    }

    /// Whether no registry can have the image: it is one the project builds itself.
    fn is_ours(&self, image: &str) -> bool {
        self.parts.importer.is_some() && image.starts_with("xebec.local/") || !self.parts.runtime.is_real()
    }

    async fn present_or_import(&self, image: &str) -> Result<Option<ImageInfo>, RuntimeError> {
        let runtime = &self.parts.runtime;
        if let Some(found) = runtime.image(image).await? {
            return Ok(Some(found));
        }
        let Some(importer) = &self.parts.importer else { return Ok(None) };
        let count = importer
            .import_new()
            .await
            .inspect_err(|error| tracing::warn!(%error, "failed to import image archives"))?;
        if count == 0 && !self.is_ours(image) {
            return Ok(None);
        }
        // The runtime's CRI side learns of imports from its own events, a moment later.
        let mut waited = Duration::ZERO;
        loop {
            match runtime.image(image).await? {
                None if waited < VISIBLE_MAX && self.is_ours(image) => {
                    tokio::time::sleep(VISIBLE_STEP).await;
                    waited += VISIBLE_STEP;
                }
                found => return Ok(found),
            }
        }
    }
}
