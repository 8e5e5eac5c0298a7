//! What writes to `resource.k8s.io` depend on besides their object: the cluster's features, and the authorizer.

use crate::authz::Authorizer;
use crate::request::ResourceRequest;
use serde_json::Value;
use xebec_api::{GroupKind, Status};
use xebec_apiserver_core::admission::Request;
use xebec_apiserver_core::admission::claim_status::{StatusPermission, claim_status_permissions};

/// Checks who changes a claim's status.
pub(super) async fn validate(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    admitted: &Request<'_>,
    object: &Value,
) -> Result<(), Status> {
    if !request.objects.registry.features().is_on("DRAResourceClaimGranularStatusAuthorization") {
        return Ok(());
    }

    let mut errors = Vec::new();
    for needed in claim_status_permissions(admitted, request.info.verb.as_str(), object) {
        if let Some(denial) = denial(authorizer, request, &needed).await {
            errors.push(needed.error(&denial.message));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(&GroupKind::new("resource.k8s.io", "ResourceClaim"), admitted.name, &errors))
}

/// The authorizer's response to the first question, unless it allows one of them.
async fn denial(authorizer: &Authorizer, request: &ResourceRequest, needed: &StatusPermission) -> Option<Status> {
    let mut first = None;
    for asked in needed.questions(&request.ctx.user, &request.info.namespace) {
        let denial = authorizer.check_attributes(&asked).await.err()?;
        first = first.or(Some(denial));
    }
    first
}
