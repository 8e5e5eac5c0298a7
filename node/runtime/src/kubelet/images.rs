//! Images: from the archive directory first, then from registries.

use std::time::Duration;

use tokio::time::Instant;
use xebec_api::typed::enums::PullPolicy;
use xebec_client::EventType;
use xebec_node_core::image_reference;
use xebec_proto::cri::PodSandboxConfig;

use super::{
    Kubelet,
    pull::PullSecrets,
    start::NotStarted,
    worker::{Step, Worker},
};
use crate::runtime::{ImageInfo, RuntimeError};

/// How long a status shows a failed pull before it shows the back-off.
const ERROR_SHOWN: Duration = Duration::from_secs(2);
/// How long an imported image may take to be seen by the runtime's CRI side.
const VISIBLE_MAX: Duration = Duration::from_secs(5);
const VISIBLE_STEP: Duration = Duration::from_millis(50);

/// A failure with upstream's two Events: `event` with the detail, then the reason.
fn failure(reason: &'static str, event: &'static str, message: String) -> NotStarted {
    NotStarted {
        reason,
        events: vec![(event, message.clone()), ("Failed", format!("Error: {reason}"))],
        message,
        retry_at: None,
    }
}

/// The image of a container, or of one of its volumes.
#[derive(Clone, Copy)]
pub(super) struct ImageRequest<'a> {
    pub(super) step: &'a Step,
    pub(super) sandbox: &'a PodSandboxConfig,
    pub(super) container: &'a str,
    pub(super) name: &'a str,
    pub(super) policy: Option<&'a str>,
}

impl ImageRequest<'_> {
    pub(super) fn report_present(self, kubelet: &Kubelet) {
        let Self { step, container, name, .. } = self;
        let message = format!("Container image {name:?} already present on machine and can be accessed by the pod");
        kubelet.event(&step.pod, Some(container), EventType::Normal, "Pulled", message);
    }
}

impl Worker {
    /// Pulls the image as its policy says.
    pub(super) async fn ensure_image(&self, request: ImageRequest<'_>) -> Result<ImageInfo, NotStarted> {
        let ImageRequest { step, sandbox, container, name, policy } = request;
        let kubelet = &self.kubelet;
        let image = image_reference::with_default_tag(name)
            .map_err(|error| failure("InvalidImageName", "InspectFailed", error.to_string()))?;
        let policy = match policy {
            Some(text) => PullPolicy::parse(text).unwrap_or(PullPolicy::IfNotPresent),
            None if image.ends_with(":latest") => PullPolicy::Always,
            None => PullPolicy::IfNotPresent,
        };

        let present = kubelet.present_or_import(&image).await;
        let present = present.map_err(|error| {
            failure("ImageInspectError", "InspectFailed", format!("Failed to inspect image {name:?}: {error}"))
        })?;

        let secrets = kubelet.pull_secrets(&step.pod, &image).await;
        let is_ours = kubelet.is_ours(&image);
        if let Some(found) = present
            && (policy != PullPolicy::Always || is_ours)
            && (is_ours && found.names.contains(&image) || kubelet.may_use(&step.pod, &image, &found, &secrets).await)
        {
            request.report_present(kubelet);
            return Ok(found);
        }

        if policy == PullPolicy::Never {
            let message = format!("Container image {name:?} is not present with pull policy of Never");
            return Err(failure("ErrImageNeverPull", "ErrImageNeverPull", message));
        }
        self.pull(step, sandbox, container, name, &image, secrets).await
    }

    /// Pulls `image`, which the pod calls `name`, unless its last failure is too recent.
    async fn pull(
        &self,
        step: &Step,
        sandbox: &PodSandboxConfig,
        container: &str,
        name: &str,
        image: &str,
        mut secrets: PullSecrets,
    ) -> Result<ImageInfo, NotStarted> {
        // The prefix keeps images apart from container names.
        let key = format!("pull:{image}");
        let backoff = self.state.lock().backoff.clone();
        if let Some(failed) = backoff.last(&key)
            && let Some((until, _)) = backoff.wait(&key, failed, step.now)
        {
            let cause = self.starts.lock().pull_errors.get(image).cloned().unwrap_or_default();
            if step.now.duration_since(failed).unsigned_abs() < ERROR_SHOWN {
                return Err(NotStarted { reason: "ErrImagePull", message: cause, events: Vec::new(), retry_at: None });
            }

            let waiting = failure("ImagePullBackOff", "BackOff", format!("Back-off pulling image {name:?}"));
            return Err(NotStarted {
                message: format!("{}: ErrImagePull: {cause}", waiting.message),
                retry_at: Some(until),
                ..waiting
            });
        }

        let event =
            |reason, message| self.kubelet.event(&step.pod, Some(container), EventType::Normal, reason, message);
        event("Pulling", format!("Pulling image {name:?}"));

        let warnings = std::mem::take(&mut secrets.warnings);
        let began = Instant::now();
        match self.kubelet.pull(&step.pod, image, secrets, sandbox).await {
            Ok(found) => {
                self.state.lock().backoff.reset(&key);
                event(
                    "Pulled",
                    format!(
                        "Successfully pulled image {name:?} in {:.3?}. Image size: {} bytes.",
                        began.elapsed(),
                        found.size_bytes
                    ),
                );
                Ok(found)
            }
            Err(error) => {
                // Only now: many pods name a secret that none of their images needs.
                for message in warnings {
                    self.kubelet.event(&step.pod, None, EventType::Warning, "FailedToRetrieveImagePullSecret", message);
                }

                let now = self.now();
                self.state.lock().backoff.next_after(&key, now, now);
                self.starts.lock().pull_errors.insert(image.to_owned(), error.to_string());
                Err(NotStarted {
                    message: error.to_string(),
                    ..failure("ErrImagePull", "Failed", format!("Failed to pull image {name:?}: {error}"))
                })
            }
        }
    }
}

impl Kubelet {
    /// Imports archives that are new: the sandbox's own image may be among them.
    pub(super) async fn import_images(&self) {
        if let Some(importer) = &self.settings.importer
            && let Err(error) = importer.import_new().await
        {
            tracing::warn!(%error, "failed to import image archives");
        }
    }

    /// Whether no registry can have the image: it is one the project builds itself.
    fn is_ours(&self, image: &str) -> bool {
        self.settings.importer.is_some() && image.starts_with("xebec.local/")
    }

    async fn present_or_import(&self, image: &str) -> Result<Option<ImageInfo>, RuntimeError> {
        let runtime = &self.settings.runtime;
        if let Some(found) = runtime.image(image).await? {
            return Ok(Some(found));
        }

        let Some(importer) = &self.settings.importer else { return Ok(None) };
        let count = importer
            .import_new()
            .await
            .inspect_err(|error| tracing::warn!(%error, "failed to import image archives"))
            .unwrap_or(0);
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
