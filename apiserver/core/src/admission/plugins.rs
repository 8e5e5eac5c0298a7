//! The order of the built-in plugins, and those that flags turn on or off.

use serde_json::Value;
use xebec_api::{Features, Status};

use super::{
    Request, Snapshot, always_pull, bound_pod, devices, external_ips, limits, namespace, node, permissions, pod,
    runtime_class, service_account, storage,
};

/// The built-in plugins. The default is upstream's.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Plugins {
    /// Turns AlwaysPullImages on.
    pub always_pull_images: bool,
    /// Turns DenyServiceExternalIPs on.
    pub deny_external_ips: bool,
    /// Turns ServiceAccount off, for tests without the controller that creates the default accounts.
    pub skip_service_account: bool,
    /// Turns NodeDeclaredFeatureValidator off.
    pub skip_declared_features: bool,
    /// Turns PodResizeValidator off.
    pub skip_pod_resize: bool,
}

impl Plugins {
    /// As [`super::mutate`].
    ///
    /// # Errors
    /// The Status that rejects the request.
    pub fn mutate(self, snapshot: &dyn Snapshot, request: &Request<'_>, object: &mut Value) -> Result<(), Status> {
        namespace::lifecycle(snapshot, request)?;
        devices::stamp_taints(request, object);
        node::taint_new(request, object);
        limits::default_limits(snapshot, request, object);
        if !self.skip_service_account {
            service_account::admit(snapshot, request, object)?;
        }
        node::restrict(snapshot, request, object)?;
        if self.always_pull_images {
            always_pull::admit(request, object);
        }
        pod::priority(snapshot, request, object)?;
        pod::toleration_seconds(request, object);
        storage::default_storage_class(snapshot, request, object);
        storage::protect_in_use(request, object);
        runtime_class::admit(snapshot, request, object)?;
        storage::default_ingress_class(snapshot, request, object);
        pod::topology_labels(snapshot, request, object);
        Ok(())
    }

    /// Runs the plugins that only reject, as far as `features` has them.
    ///
    /// # Errors
    /// The Status that rejects the request.
    pub fn run_validating(
        self,
        features: Features,
        snapshot: &dyn Snapshot,
        request: &Request<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        if self.deny_external_ips {
            external_ips::deny_service_external_ips(request, object)?;
        }
        limits::check_limits(snapshot, request, object)?;
        if !self.skip_service_account {
            service_account::validate(snapshot, request, object)?;
        }
        if self.always_pull_images {
            always_pull::validate(request, object)?;
        }
        pod::single_default_priority(snapshot, request, object)?;
        storage::check_resize(snapshot, request, object)?;
        runtime_class::validate(snapshot, request, object)?;
        permissions::restrict_subject(request, object)?;
        devices::check_admin_access(snapshot, request, object)?;

        if !self.skip_declared_features && features.is_on("NodeDeclaredFeatures") {
            bound_pod::check_declared_features(snapshot, request, object)?;
        }
        if !self.skip_pod_resize && features.release.is_at_least(36) {
            bound_pod::check_resize(snapshot, request, object)?;
        }
        Ok(())
    }
}
