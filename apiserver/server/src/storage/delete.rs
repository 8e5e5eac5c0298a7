//! Delete and deletecollection.

use super::attempt::is_unchanged;
use super::autoscaler::encode_keeping;
use super::commit::{Commit, commit};
use super::{Cause, Pipeline};
use crate::admission::Admission;
use crate::freshness::announce_change;
use crate::objects::Stored;
use crate::request::ResourceRequest;
use crate::services::Allocations;
use crate::store::{Compare, Txn};
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::registry::deletion::{self, Deletion};
use xebec_apiserver_core::request::DeleteOptions;

/// Tries of a delete without a resourceVersion, while others write the same object.
const CONFLICT_ATTEMPTS_MAX: usize = 16;

/// The outcome of a delete.
pub enum Deleted {
    /// It was deleted; its last state.
    Gone(Value),
    /// It is marked and goes later; as it is.
    Marked(Value),
}

enum Attempt {
    Done(Deleted),
    Conflict,
    /// One of the compares of its [`Cause`] has failed.
    CauseChanged,
}

/// Deletes one object.
pub async fn delete_object(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    name: &str,
    options: &DeleteOptions,
    cause: &Cause,
) -> Result<Deleted, Status> {
    let descriptor = &request.served.descriptor;
    for _ in 0..CONFLICT_ATTEMPTS_MAX {
        let stored = super::read_for_write(request, name).await?;
        let Some(stored) = stored else { return Err(Status::not_found(&descriptor.resource, name)) };
        Admission::new(&pipeline.admission, request, Operation::Delete, Options::Delete(options), Some(&stored.object))
            .admit(&mut Value::Null)
            .await?;

        let proof = cause.compares(&request.objects, &stored.object).await?;
        match try_delete(pipeline, request, stored, options, proof).await? {
            Attempt::Done(deleted) => return Ok(deleted),
            Attempt::Conflict if options.resource_version.is_some() => break,
            Attempt::Conflict => {}
            Attempt::CauseChanged => cause.refused()?,
        }
    }
    Err(Status::modified(&descriptor.resource, name))
}

/// Whether a custom resource is stored in another form than its CRD now gives it. Any write stores the new one.
async fn is_outdated(request: &ResourceRequest, stored: &Stored) -> Result<bool, Status> {
    if request.served.descriptor.custom.is_none() {
        return Ok(false);
    }
    let encoded = request.objects.encode(&request.served, &stored.object).await?;
    Ok(!is_unchanged(request, stored, &stored.object, &encoded, false).await?)
}

/// One attempt, which commits only if the compares of `proof` hold.
async fn try_delete(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    stored: Stored,
    options: &DeleteOptions,
    proof: Vec<Compare>,
) -> Result<Attempt, Status> {
    let mut decision = deletion::decide(&request.served.descriptor, &stored.object, options, &request.ctx)?;
    if decision == Deletion::Pending && is_outdated(request, &stored).await? {
        decision = Deletion::MarkAndUpdate(stored.object.clone());
    }

    let check = Compare::Unchanged { key: stored.key.clone(), mod_revision: stored.revision };
    let mut txn = Txn { checks: vec![check], author: Some(request.author()), ..Txn::default() };

    // Held until the transaction is committed: writes that change the claimed node ports take turns.
    let allocations = match decision {
        Deletion::DeleteNow => Allocations::of_deleted(&pipeline.allocator, request, &stored.object).await?,
        _ => Allocations::default(),
    };

    let (mut object, gone) = match decision {
        Deletion::Pending => return Ok(Attempt::Done(Deleted::Marked(stored.object))),
        Deletion::DeleteNow => {
            txn.deletes.push(stored.key.clone());
            allocations.join(&mut txn)?;
            (stored.object, true)
        }
        Deletion::MarkAndUpdate(mut marked) => {
            let encoded = encode_keeping(request, &stored, &mut marked, &["spec", "status"]).await?;
            let marked = request.objects.as_read(&request.served, marked, &encoded).await?;
            txn.puts.push((stored.key.clone(), encoded));
            (marked, false)
        }
    };

    if !options.dry_run {
        // Marking stores a whole new copy of the object.
        let marked = txn.puts.iter().find(|(key, _)| *key == stored.key).map_or(&[][..], |(_, encoded)| encoded);
        let admitted = pipeline.space.admit(request, &stored.bytes, marked, true).await?;

        announce_change(&request.served, &mut txn);
        let first_of_proof = txn.checks.len();
        txn.checks.extend(proof);
        match commit(&request.objects, txn, request.fence.as_ref()).await? {
            Commit::Done(revision) => meta::set_resource_version(&mut object, revision.unsigned_abs()),
            Commit::Refused(index) if index >= first_of_proof => return Ok(Attempt::CauseChanged),
            Commit::Refused(_) => return Ok(Attempt::Conflict),
        }
        pipeline.space.record(request, &admitted);
    }
    Ok(Attempt::Done(if gone { Deleted::Gone(object) } else { Deleted::Marked(object) }))
}
