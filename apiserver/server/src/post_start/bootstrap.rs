//! Objects every cluster begins with. Idempotent; several masters may start at once.

use super::{authentication_trust, endpoints, rbac};
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::bootstrapped::Bootstrapped;
use crate::cluster_version::ClusterVersion;
use crate::storage::{Pipeline, ensure};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use xebec_api::{Features, Status};
use xebec_apiserver_core::rbac::bootstrap::objects_of as bootstrap_policy;

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const NAMESPACES: [&str; 5] =
    ["default", "kube-system", "kube-public", "kube-node-lease", xebec_api::typed::network_policy::NAMESPACE];
/// Pause between two attempts while the store is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Poll interval and time limit of the wait for the authorizer to see the policy. Part of it may have been deleted since.
const READ_PAUSE: Duration = Duration::from_millis(10);
const READ_MAX: Duration = Duration::from_secs(5);
/// Annotation that keeps a bootstrap object from being repaired.
pub(super) const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// The task that makes a server ready, and then keeps the roles and the published CAs current.
pub struct Bootstrap {
    pub pipeline: Arc<Pipeline>,
    pub cluster_version: Arc<ClusterVersion>,
    /// Its CAs and request-header settings are published.
    pub authenticator: Arc<Authenticator>,
    /// The server is ready once this has read the roles.
    pub authorizer: Arc<Authorizer>,
    pub bootstrapped: Bootstrapped,
    /// The target port of the `kubernetes` Service.
    pub port: u16,
}

impl Bootstrap {
    /// Creates and repairs everything, trying until it succeeds.
    pub async fn run(self) {
        let features = loop {
            match self.attempt().await {
                Ok(features) => break features,
                Err(status) => tracing::warn!(
                    code = status.code,
                    message = status.message,
                    "failed to create bootstrap objects; retrying"
                ),
            }

            // A full store refuses every repair, and only a server that serves lets its users make room.
            if !self.bootstrapped.is_set()
                && self.pipeline.objects.store.usage().await.is_ok_and(|(usage, _)| usage.is_full)
            {
                self.serve_once_policy_is_read(&[]).await;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        self.serve_once_policy_is_read(&bootstrap_policy(features.release)).await;
        tracing::info!("bootstrap objects are in place");
        let trust = authentication_trust::resync(&self.pipeline, &self.authenticator);
        tokio::join!(trust, rbac::follow(&self.pipeline, features));
    }

    /// Waits until the authorizer has the stored roles and bindings, `expected` among them.
    async fn serve_once_policy_is_read(&self, expected: &[Value]) {
        let deadline = Instant::now() + READ_MAX;
        while !self.authorizer.has_read(expected) && Instant::now() < deadline {
            tokio::time::sleep(READ_PAUSE).await;
        }
        self.bootstrapped.set();
    }

    /// Returns the features that the objects are for.
    async fn attempt(&self) -> Result<Features, Status> {
        let pipeline = &self.pipeline;
        self.cluster_version.refresh().await?;
        let features = pipeline.objects.registry.features();

        for name in NAMESPACES {
            let namespace = json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}});
            ensure(pipeline, "", "namespaces", &namespace).await?;
        }

        // Tells the legacy token cleaner since when a token without a last-used label has not been used (KEP-2799).
        let tracking = json!({"metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking", "namespace": "kube-system"},
            "data": {"since": jiff::Timestamp::now().strftime("%F").to_string()}});
        ensure(pipeline, "", "configmaps", &tracking).await?;

        rbac::repair_all(pipeline, features).await?;

        for (name, value, description) in [
            (
                "system-node-critical",
                2_000_001_000,
                "Used for system critical pods that must not be moved from their current node.",
            ),
            (
                "system-cluster-critical",
                2_000_000_000,
                "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
            ),
        ] {
            let class = json!({"metadata": {"name": name}, "value": value, "description": description, "globalDefault": false, "preemptionPolicy": "PreemptLowerPriority"});
            ensure(pipeline, "scheduling.k8s.io", "priorityclasses", &class).await?;
        }

        authentication_trust::publish(pipeline, &self.authenticator).await?;

        // Clients expect it of a ready server. Only a server that serves lets its users remove what refuses it, such as a webhook.
        if let Err(status) = endpoints::ensure_service(pipeline, self.port).await {
            tracing::debug!(message = status.message, "leaving the kubernetes Service to the endpoint reconciler");
        }
        Ok(features)
    }
}
