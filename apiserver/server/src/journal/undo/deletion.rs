//! The step that deletes: a created object, or one in the way of a restore.

use super::Undo;
use super::progress::Progress;
use crate::request::ResourceRequest;
use crate::storage::{Cause, delete_object};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use xebec_api::{Status, meta};
use xebec_apiserver_core::request::{DeleteOptions, Propagation, Verb};
use xebec_journal_core::documents::StepAction;
use xebec_journal_core::undo::{PlannedStep, is_container};

/// Time for the controllers to remove their finalizers from an object that is in the way.
const FINALIZING_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Undo<'_> {
    /// An ordinary deletion, with finalizers. Only the built-in plugins admit it, which protect the system's namespaces.
    pub(super) async fn delete(&mut self, step: &PlannedStep, progress: &mut Progress) -> Result<(), Status> {
        let pipeline = self.pipeline;
        let objects = &pipeline.objects;
        let stored = objects.store.get_encrypted(&[step.key.as_str()]).await?.pop().flatten();
        let revision = stored.as_ref().map_or(0, |kv| kv.mod_revision);

        // Only the journal tells whose a change since the plan is, of the object or inside it.
        if !self.gathered.has_read(revision) || is_container(&step.object) {
            let view = self.journal.catch_up().await?;
            self.gather(&view).await?;

            let has_gap = !self.terms.options.allow_gaps && !view.gaps(&self.bounds()).is_empty();
            if has_gap || !self.gathered.has_read(revision) {
                return Ok(());
            }
        }

        let uid = match self.case(&step.key, stored).await?.decision.write {
            Some(write) if write.action == StepAction::Delete => Some(meta::uid(&write.base).to_owned()),
            Some(write) => write.replaces,
            None => None,
        };
        let Some(uid) = uid else { return Ok(()) };

        let served = match self.built_in(&step.key) {
            Some(served) => Some(Arc::clone(served)),
            None => objects.current_crd_registry().await.stored(&step.object.qualified_resource()).cloned(),
        };
        let Some(served) = served else {
            progress.fail(step, "its CRD is not served");
            return Ok(());
        };

        let name = &step.object.name;
        let request = ResourceRequest {
            client: Some(Arc::clone(&self.author)),
            ..self.pipeline.own_request(&served, Verb::Delete, &step.object.namespace, name)
        };
        let orphans = self.gathered.selector.has_adopted(&uid);
        let options = DeleteOptions {
            uid: Some(uid),
            resource_version: Some(revision.to_string()),
            propagation: Some(if orphans { Propagation::Orphan } else { Propagation::Background }),
            ..DeleteOptions::default()
        };

        match Box::pin(delete_object(self.pipeline, &request, name, &options, &Cause::Request)).await {
            Ok(_) => {
                progress.done(step);
                if step.changes_plan {
                    self.wait_until_vacant(&step.key).await?;
                }
            }
            // The next plan shows what has become of it.
            Err(status) if matches!(status.code, 404 | 409) => {}
            Err(status) if matches!(status.code, 429 | 503 | 504) => return Err(status),
            Err(status) => progress.fail(step, &status.message),
        }
        Ok(())
    }

    /// The next plan reports a key that is still in use.
    async fn wait_until_vacant(&self, key: &str) -> Result<(), Status> {
        let deadline = Instant::now() + FINALIZING_MAX;
        let store = &self.pipeline.objects.store;
        while Instant::now() < deadline && store.get_encrypted(&[key]).await?.pop().flatten().is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
