//! Who may read the journal, and who may undo and purge.

use crate::authz::Authorizer;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::rbac::Attributes;
use xebec_journal_core::ObjectRef;
use xebec_journal_core::documents::{CHANGES_RESOURCE, GROUP};

/// Checks that a user may read the history of a namespace, or with `None` that of the whole cluster.
///
/// # Errors
/// 403, or 500 if an authorizer failed.
pub async fn check_reader(authorizer: &Authorizer, user: &User, namespace: Option<&str>) -> Result<(), Status> {
    let attributes = Attributes::of_resource(user, "list", GROUP, CHANGES_RESOURCE, namespace.unwrap_or_default(), "");
    authorizer.check_attributes(&attributes).await
}

/// Whether a reader may see an object's changes. The answer is the same for all objects of its resource and namespace.
///
/// # Errors
/// 500 if an authorizer failed: the change must not be left out in silence.
pub async fn may_list(authorizer: &Authorizer, user: &User, object: &ObjectRef) -> Result<bool, Status> {
    let attributes = Attributes::of_resource(user, "list", &object.group, &object.resource, &object.namespace, "");
    match authorizer.check_attributes(&attributes).await {
        Ok(()) => Ok(true),
        Err(status) if status.code == 403 => Ok(false),
        Err(status) => Err(status),
    }
}

/// Checks that a user may do everything. An undo passes no admission, and raw blocks hold Secrets.
///
/// # Errors
/// 403, or 500 if an authorizer failed.
pub async fn check_administrator(authorizer: &Authorizer, user: &User) -> Result<(), Status> {
    authorizer.check_attributes(&Attributes::of_resource(user, "*", "*", "*", "", "")).await
}
