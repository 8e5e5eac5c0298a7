//! Earlier names and forms of exported items.

pub(crate) mod string_errors;

use serde_json::Value;
use xebec_api::internal::{Accounting, Release};
use xebec_api::selector::FieldSelector;
use xebec_api::{GroupVersion, Status};

use crate::admission::{Permission, Plugins, Request, Snapshot, quota, required_permissions};
use crate::openapi::document;
use crate::rbac::{
    Attributes, Decision, NodeGraph, RbacIndex, Rule, authorize, authorize_node_selecting, bootstrap, find_escalation,
};
use crate::registry::ResourceDescriptor;
use crate::registry::write::WriteRules;
use crate::validate::OLDEST;
use crate::{RequestContext, User};

impl ResourceDescriptor {
    /// Makes a decoded, defaulted and admitted object ready to be stored for the first time. `attempt` numbers the tries at a
    /// generated name.
    ///
    /// # Errors
    /// 400 where the namespace contradicts the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_create(
        &self,
        object: &mut Value,
        namespace: &str,
        ctx: &RequestContext,
        attempt: u64,
    ) -> Result<(), Status> {
        WriteRules::new(self, OLDEST).before_create(object, namespace, ctx, attempt)
    }

    /// Makes a new version of an object ready to be stored. The preconditions are the caller's.
    ///
    /// # Errors
    /// 400 where names contradict the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_update(&self, new: &mut Value, old: &Value, subresource: &str) -> Result<(), Status> {
        WriteRules::new(self, OLDEST).before_update(new, old, subresource)
    }

    /// The stored object with those fields of `sent` that a write to `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine(&self, subresource: &str, sent: Value, stored: &Value) -> Value {
        WriteRules::new(self, OLDEST).confine(subresource, sent, stored)
    }

    /// The part of an applied configuration that `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine_configuration(&self, subresource: &str, configuration: &Value) -> Value {
        WriteRules::new(self, OLDEST).confine_configuration(subresource, configuration)
    }
}

impl Plugins {
    /// Runs the plugins that only reject.
    ///
    /// # Errors
    /// The Status that rejects the request.
    #[deprecated(note = "knows only the plugins of Kubernetes 1.35")]
    pub fn validate(self, snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
        self.run_validating(OLDEST, snapshot, request, object)
    }
}

/// Runs the default plugins that only reject.
///
/// # Errors
/// The Status that rejects the request.
#[deprecated(note = "use `run_validating`")]
pub fn validate(snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
    Plugins::default().run_validating(OLDEST, snapshot, request, object)
}

/// The quotas that a write changes, as they are to be stored with it.
///
/// # Errors
/// 403 where a quota has too little left, is not counted yet, or wants containers to say more.
#[deprecated(note = "knows only the rules of Kubernetes 1.35")]
pub fn charge(request: &Request<'_>, object: &Value, quotas: &[Value]) -> Result<Vec<Value>, Status> {
    quota::charged_quotas(&Accounting::default(), request, object, quotas)
}

/// Every bootstrap role and binding, in the order of creation.
#[deprecated(note = "knows only Kubernetes 1.35")]
pub fn objects() -> Vec<Value> {
    bootstrap::objects_of(Release::OLDEST)
}

/// Asks the node authorizer about a request without a field selector.
#[deprecated(note = "use `authorize_node_selecting`")]
pub fn authorize_node(graph: &NodeGraph, node_rules: &[Rule], asked: &Attributes<'_>) -> Decision {
    authorize_node_selecting(graph, node_rules, asked, &FieldSelector::default())
}

/// Checks a create or update of a Role, ClusterRole, RoleBinding or ClusterRoleBinding, with RBAC as the only authorizer.
/// The error is the text after `... is forbidden: `.
#[deprecated(note = "use `find_escalation`")]
pub fn escalation_check(index: &RbacIndex, user: &User, new: &Value, old: Option<&Value>) -> Result<(), String> {
    match find_escalation(index, user, new, old) {
        Some(found) if !authorize(index, &found.overriding_permission(user)).is_allowed() => Err(found.message),
        _ => Ok(()),
    }
}

/// The paths of the v3 documents: `api/v1`, `apis/apps/v1`, and those of defined resources.
#[deprecated(note = "knows only Kubernetes 1.35")]
pub fn v3_paths(defined: impl IntoIterator<Item = GroupVersion>) -> Vec<String> {
    document::v3_paths(Release::OLDEST, defined)
}

/// The v3 document at `/openapi/v3/<path>`; `None` if no group version is there.
#[deprecated(note = "knows only Kubernetes 1.35")]
pub fn v3_document(path: &str, definitions: &[Value]) -> Option<Value> {
    document::v3_document(Release::OLDEST, path, definitions)
}

/// The one document of v2.
#[deprecated(note = "knows only Kubernetes 1.35")]
pub fn v2_document(definitions: &[Value]) -> Value {
    document::v2_document(Release::OLDEST, definitions)
}

/// Renamed to [`crate::registry::ResourceDescriptor`].
#[deprecated(note = "use `ResourceDescriptor`")]
pub type Row = crate::registry::ResourceDescriptor;

/// Renamed to [`Permission`].
#[deprecated(note = "use `Permission`")]
pub type Right = Permission;

/// Renamed to [`required_permissions`].
#[deprecated(note = "use `required_permissions`")]
pub fn required_rights(request: &Request<'_>, object: &Value) -> Vec<Permission> {
    required_permissions(request, object)
}

/// Renamed to [`crate::failure_detector`].
#[deprecated(note = "use `xebec_apiserver_core::failure_detector`")]
pub mod vigil {
    pub use crate::failure_detector::*;
    pub use crate::failure_detector::{FailureDetector as Vigil, ProbeResult as Sign};
}
