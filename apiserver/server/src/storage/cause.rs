//! Why an object is deleted, as compares of the deletion's transaction.
//!
//! The namespace controller, the clean-up of a CRD and the garbage collector delete because something else was deleted. An undo
//! can take that back at any moment, so only the transaction can prove that it still holds.

use crate::objects::{Objects, decode_stored};
use crate::request::ResourceRequest;
use crate::store::Compare;
use serde_json::Value;
use xebec_api::deletion_cause::{NAMESPACE, OWNERS, PARAMETER, REASON_CHANGED};
use xebec_api::{Status, meta};

/// Owners of one object that are compared. A transaction has at most 128 compares.
const OWNERS_MAX: usize = 64;

/// What a deletion rests on.
pub enum Cause {
    /// Only its request.
    Request,
    /// The deletion of its Namespace or its CRD, which was read at the revision of this compare.
    Container(Compare),
    /// The deletion of all its owners.
    Owners,
}

impl Cause {
    /// The cause that a client names.
    ///
    /// # Errors
    /// 400 if it is unknown; 409 if the namespace is not terminating.
    pub async fn of(request: &ResourceRequest) -> Result<Self, Status> {
        match request.query.get(PARAMETER) {
            None => Ok(Self::Request),
            Some(OWNERS) => Ok(Self::Owners),
            Some(NAMESPACE) => {
                let objects = &request.objects;
                let name = &request.info.namespace;
                let stored = objects.get_for_admission(objects.served("", "namespaces")?, "", name).await?;

                let terminating = stored.filter(|stored| meta::deletion_timestamp(&stored.object).is_some());
                let stored =
                    terminating.ok_or_else(|| changed(format!("the namespace {name:?} is not terminating")))?;
                Ok(Self::Container(Compare::Unchanged { key: stored.key, mod_revision: stored.revision }))
            }
            Some(other) => {
                Err(Status::bad_request(format!("invalid {PARAMETER} {other:?}; use {NAMESPACE} or {OWNERS}")))
            }
        }
    }

    /// The compares that prove it for `object`.
    ///
    /// # Errors
    /// 409 if an owner exists, and is not being deleted.
    pub(super) async fn compares(&self, objects: &Objects, object: &Value) -> Result<Vec<Compare>, Status> {
        match self {
            Self::Request => Ok(Vec::new()),
            Self::Container(compare) => Ok(vec![compare.clone()]),
            Self::Owners => Box::pin(owners_gone(objects, object)).await,
        }
    }

    /// The meaning of a failed compare. Owners are read again by the next attempt, and a container by the next request.
    pub(super) fn refused(&self) -> Result<(), Status> {
        match self {
            Self::Request | Self::Owners => Ok(()),
            Self::Container(_) => Err(changed("the object's Namespace or CRD has changed since it was read".into())),
        }
    }
}

async fn owners_gone(objects: &Objects, dependent: &Value) -> Result<Vec<Compare>, Status> {
    let mut compares = Vec::new();
    for owner in meta::owner_references(dependent).into_iter().take(OWNERS_MAX) {
        // An undo brings back only what this store holds.
        let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
        let Some(served) = objects.stored_kind(group, owner.kind) else { continue };

        let key = objects.key(&served, meta::namespace(dependent), owner.name);
        let found = objects.admission_reads.get(&key).await?;
        if let Some(kv) = &found {
            let (stored, _) = decode_stored(&served, &kv.value)?;
            if meta::uid(&stored) == owner.uid && meta::deletion_timestamp(&stored).is_none() {
                return Err(changed(format!("its owner, the {} {:?}, is not deleted", owner.kind, owner.name)));
            }
        }
        compares.push(Compare::Unchanged { key, mod_revision: found.map_or(0, |kv| kv.mod_revision) });
    }
    Ok(compares)
}

fn changed(message: String) -> Status {
    Status::failure(409, REASON_CHANGED, message)
}
