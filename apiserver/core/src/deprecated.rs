//! Earlier names and forms of exported items.

use serde_json::Value;
use xebec_api::internal::Release;
use xebec_api::{GroupVersion, Status};

use crate::RequestContext;
use crate::admission::{Permission, Request, required_permissions};
use crate::openapi::document;
use crate::registry::ResourceDescriptor;
use crate::registry::write::WriteRules;
use crate::validate::OLDEST;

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
