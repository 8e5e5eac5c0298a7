//! DELETE of an object that cannot be decrypted or decoded (KEP-3926).
//!
//! Admission, finalizers and the release of a Service's allocations all need the object, and are skipped. So the request needs a
//! verb of its own, and must not become a way around them:
//!
//! - The value is read from the store, and must fail for a reason that lies in it or in this server's keys. A KMS plugin or a
//!   conversion webhook that fails proves nothing.
//! - The transaction deletes only the revision that was found unreadable.

use crate::authz::Authorizer;
use crate::freshness::announce_change;
use crate::objects::decode_stored;
use crate::request::ResourceRequest;
use crate::storage::commit::{Commit, commit};
use crate::store::{Compare, Txn};
use xebec_api::{GroupResource, Status};
use xebec_apiserver_core::authz::AccessRequest;
use xebec_apiserver_core::rbac::Attributes;

const VERB: &str = "unsafe-delete-ignore-read-errors";
const AUDIT_ANNOTATION: &str = "apiserver.k8s.io/unsafe-delete-ignore-read-error";

/// Deletes the request's object if it is unreadable; the Status of success.
pub(super) async fn delete_unreadable(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    is_dry_run: bool,
) -> Result<Status, Status> {
    request.recorder.annotate(AUDIT_ANNOTATION, "");
    authorize(authorizer, request).await?;

    let descriptor = &request.served.descriptor;
    let name = request.info.name.as_str();
    let key = request.objects.key(&request.served, &request.info.namespace, name);
    let mod_revision = unreadable_revision(request, &key).await?;

    if !is_dry_run {
        let checks = vec![Compare::Unchanged { key: key.clone(), mod_revision }];
        let mut txn = Txn { checks, deletes: vec![key.clone()], author: Some(request.author()), ..Txn::default() };
        announce_change(&request.served, &mut txn);
        if let Commit::Refused(_) = commit(&request.objects, txn, request.fence.as_ref()).await? {
            return Err(Status::modified(&descriptor.resource, name));
        }
        tracing::warn!(key, revision = mod_revision, user = request.ctx.user.name, "deleted an unreadable object");
    }

    // Upstream names the kind here, and no group.
    Ok(Status::deleted(&GroupResource::new("", &*descriptor.gvk.kind), name, ""))
}

async fn authorize(authorizer: &Authorizer, request: &ResourceRequest) -> Result<(), Status> {
    let attributes = Attributes { verb: VERB, ..Attributes::of_request(&request.ctx.user, &request.info) };
    let access = AccessRequest { api_version: &request.info.api_version, ..AccessRequest::from(attributes) };
    let verdict = authorizer.authorize(&access).await;
    if verdict.is_allowed() {
        return Ok(());
    }

    let why = match verdict.error.as_str() {
        "" => format!("not permitted to do {VERB:?}, reason: {}", verdict.reason),
        error => format!("error while checking permission for {VERB:?}, {error}"),
    };
    Err(Status::forbidden(&request.served.descriptor.resource, &request.info.name, &why))
}

async fn unreadable_revision(request: &ResourceRequest, key: &str) -> Result<i64, Status> {
    let resource = &request.served.descriptor.resource;
    let name = request.info.name.as_str();
    let store = &request.objects.store;
    let found = store.get_encrypted(&[key]).await?.pop().flatten();
    let kv = found.ok_or_else(|| Status::not_found(resource, name))?;

    match store.encryption.decrypt(&kv.key, &kv.value).await {
        Ok(plaintext) if decode_stored(&request.served, &plaintext.value).is_ok() => {
            let why = format!(
                "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: unsafe deletion is not allowed because the object is decodable from storage"
            );
            Err(Status::conflict(resource, name, &why))
        }
        Err(error) if !error.is_permanent() => {
            Err(Status::service_unavailable(format!("the object may be intact, and is not deleted: {error}")))
        }
        Ok(_) | Err(_) => Ok(kv.mod_revision),
    }
}
