//! Earlier names and forms of exported items.

pub(crate) mod limits;
pub(crate) mod registry;
pub(crate) mod string_errors;
pub(crate) mod validate;

use serde_json::Value;
use xebec_api::selector::FieldSelector;
use xebec_api::{Accounting, GroupVersion, Release, Status};

use live::User;
use live::admission::{Permission, Plugins, Request, Snapshot, quota, required_permissions};
use live::openapi::document;
use live::rbac::{
    Attributes, Decision, NodeGraph, RbacIndex, Rule, authorize, authorize_node_selecting, bootstrap, find_escalation,
};
use live::validate::OLDEST;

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

/// Renamed to [`registry::ResourceDescriptor`].
#[deprecated(note = "use `ResourceDescriptor`")]
pub type Row = registry::ResourceDescriptor;

/// Renamed to [`Permission`].
#[deprecated(note = "use `Permission`")]
pub type Right = Permission;

/// Renamed to [`required_permissions`].
#[deprecated(note = "use `required_permissions`")]
pub fn required_rights(request: &Request<'_>, object: &Value) -> Vec<Permission> {
    required_permissions(request, object)
}

/// Renamed to [`live::failure_detector`].
#[deprecated(note = "use `xebec_apiserver_core::failure_detector`")]
pub mod vigil {
    pub use live::failure_detector::{FailureDetector as Vigil, ProbeResult as Sign, *};
}
