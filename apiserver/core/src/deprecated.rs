//! Earlier names of exported items.

use serde_json::Value;

use crate::admission::{Permission, Request, required_permissions};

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
