//! The Node's Kubernetes versions, and the cluster's features.
//!
//! An annotation names the newest Kubernetes release that this agent supports. `kubeletVersion` follows the cluster's version, which
//! may be older and may change, since a kubelet must not be newer than its API server.

use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use xebec_api::{MINOR_VERSION_HEADER, NEWEST_RELEASE_ANNOTATION, Release};
use xebec_client::{ObjectKey, error_text::with_causes, features, jitter};
use xebec_node_core::declared_features;

use super::{CHECK_PERIOD, JITTER, NodeUpdater};
use crate::machine;

/// Time between two reads of the cluster's version.
pub(super) const VERSION_PERIOD: Duration = Duration::from_secs(600);
/// The same after a read that failed, and while the version drops the declared features: once it is raised, pods wait for those.
pub(super) const VERSION_RETRY: Duration = Duration::from_secs(30);

impl NodeUpdater {
    /// Restores the annotation if the watch shows the Node without it, or with another value.
    pub(super) async fn keep_newest_release(&self) {
        let key = ObjectKey::cluster(self.config.name.clone());
        let newest = Release::NEWEST.to_string();
        loop {
            tokio::time::sleep(jitter(CHECK_PERIOD, JITTER)).await;
            let Some(node) = self.nodes.get(&key) else { continue };
            let stored = node.metadata.annotations.as_ref().and_then(|all| all.get(NEWEST_RELEASE_ANNOTATION));
            if stored == Some(&newest) {
                continue;
            }

            let patch = json!({"metadata": {"annotations": {NEWEST_RELEASE_ANNOTATION: newest}}});
            if let Err(error) = self.api().patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await
            {
                tracing::warn!(error = with_causes(&error), "failed to update node annotations; retrying");
            }
        }
    }

    /// Runs beside the registration, so that it cannot delay it. A failed read keeps the release that was last read.
    pub(super) async fn follow_cluster_release(&self) {
        loop {
            let pause = match self.client.preferred().apiserver_version().await {
                Ok(version) => {
                    // Distributions report a minor version such as "36+".
                    let minor = version.minor.trim_end_matches('+').parse::<u32>().ok();
                    let release = minor.and_then(Release::of_minor);
                    *self.cluster_release.lock() = release;
                    if release.is_some_and(declared_features::are_dropped_in) { VERSION_RETRY } else { VERSION_PERIOD }
                }
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "failed to read the cluster's version; retrying");
                    VERSION_RETRY
                }
            };
            while tokio::time::timeout(jitter(pause, JITTER), self.release_reported.notified()).await.is_ok() {}
        }
    }

    /// Reads the published features every [`VERSION_PERIOD`], and soon after the cluster's version has changed. A failed read keeps
    /// the last state.
    pub(super) async fn follow_features(&self) {
        loop {
            let published = match features::read(&self.client.preferred()).await {
                Ok(published) => published,
                Err(error) => {
                    tracing::warn!(error = with_causes(&error), "failed to read the cluster's features; retrying");
                    tokio::time::sleep(jitter(VERSION_RETRY, JITTER)).await;
                    continue;
                }
            };
            let gate = published.as_ref().and_then(|published| published.gates.get(declared_features::GATE).copied());
            *self.keeps_declared_features.lock() = gate;

            let read_at = published.and_then(|published| published.version.parse::<Release>().ok());
            let until_outdated = async {
                loop {
                    tokio::time::sleep(jitter(CHECK_PERIOD, JITTER)).await;
                    let release = *self.cluster_release.lock();
                    if read_at.zip(release).is_some_and(|(read_at, release)| read_at != release) {
                        return;
                    }
                }
            };
            tokio::select! {
                () = tokio::time::sleep(jitter(VERSION_PERIOD, JITTER)) => {}
                () = until_outdated => {}
            }
        }
    }

    /// Takes the cluster's version from the response to a renewal, which saves the next read. Older and stock servers send none.
    pub(super) fn note_reported_release(&self, headers: &http::HeaderMap) {
        if let Some(minor) = headers.get(MINOR_VERSION_HEADER).and_then(|minor| minor.to_str().ok()?.parse().ok()) {
            *self.cluster_release.lock() = Release::of_minor(minor);
            self.release_reported.notify_one();
        }
    }

    pub(super) fn kubelet_version(&self) -> String {
        let release = *self.cluster_release.lock();
        release.map_or_else(|| machine::KUBELET_VERSION.to_owned(), |release| release.version())
    }
}
