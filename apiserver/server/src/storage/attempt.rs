//! One attempt at an update: compute the new object from the stored one, admit and validate it, and commit it.

use super::autoscaler::encode_keeping;
use super::commit::{Commit, commit};
use super::partial::{self, Undecoded};
use super::quota::Charges;
use super::space;
use super::{ObjectUpdater, Pipeline, WrittenObject};
use crate::admission::Admission;
use crate::freshness::{Speculation, announce_change};
use crate::objects::Stored;
use crate::request::ResourceRequest;
use crate::services::Allocations;
use crate::store::{Compare, Txn};
use serde_json::Value;
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::registry::{ResourceDescriptor, check_update_preconditions, deletion};
use xebec_apiserver_core::request::WriteOptions;
use xebec_apiserver_core::subresource;
use xebec_failpoints::{Failpoint, is_enabled};

/// What a write's nonce, or the watch cache's resourceVersion, adds to a stored object.
const ADDED_BYTES_MAX: usize = 24;

pub(super) enum Outcome {
    Committed(WrittenObject),
    /// The update is rejected, changes nothing, or is a dry run. That holds only if the stored object was current.
    NotStored(Result<WrittenObject, Status>),
    /// A compare failed. A write that is bound to a resourceVersion is rejected at its next attempt.
    Conflict,
}

/// What an attempt on a part of the object adds to its transaction.
pub(super) struct Partial<'a> {
    pub undecoded: Undecoded,
    pub speculation: Speculation<'a>,
}

enum Decision {
    Commit(Box<Write>),
    NothingToStore(Value),
    /// Another write has taken a node port.
    Conflict,
}

/// A transaction, with what must be held until its commit.
struct Write {
    txn: Txn,
    name: String,
    object: WrittenObject,
    /// The revision of an object that the transaction deletes. As upstream, ending a deletion makes no new version.
    last_revision: Option<i64>,
    admitted: space::Admitted,
    allocations: Allocations,
    _charges: Charges,
}

/// # Errors
/// The commit has failed, and may have been applied; or its fencing token is not current.
pub(super) async fn attempt(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    stored: Stored,
    partial: Option<Partial<'_>>,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Outcome, Status> {
    // The stored object is freed here, while it is still in the CPU's cache.
    let write = match decide(pipeline, request, stored, partial, options, change).await {
        Ok(Decision::Commit(write)) => write,
        Ok(Decision::NothingToStore(object)) => return Ok(Outcome::NotStored(Ok(WrittenObject::Decoded(object)))),
        Ok(Decision::Conflict) => return Ok(Outcome::Conflict),
        Err(rejection) => return Ok(Outcome::NotStored(Err(rejection))),
    };

    Ok(match commit(&request.objects, write.txn, request.fence.as_ref()).await? {
        Commit::Done(revision) => {
            pipeline.space.record(request, &write.admitted);
            Outcome::Committed(write.object.committed_at(write.last_revision.unwrap_or(revision))?)
        }
        Commit::Refused(index) => match write.allocations.refused(request, &write.name, index) {
            Ok(()) => Outcome::Conflict,
            Err(rejection) => Outcome::NotStored(Err(rejection)),
        },
    })
}

async fn decide(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    stored: Stored,
    partial: Option<Partial<'_>>,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Decision, Status> {
    let served = &request.served;
    let old = &stored.object;
    let mut new = request.with_conversions(|| change.apply(old)).await?;
    check_update_preconditions(&served.descriptor, &new, old)?;

    let old_scale = scale_of(request, old);
    let admitted_old = old_scale.as_ref().or(Some(old));
    let admission =
        Admission::new(&pipeline.admission, request, Operation::Update, Options::Write(options), admitted_old);
    prepare(request, &admission, &mut new, old).await?;

    let removes = deletion::completes_deletion(&served.descriptor, &new);
    let mut allocations = match Allocations::for_update(&pipeline.allocator, request, &mut new, old).await {
        // A full range must not keep a Service from going away.
        Err(_) if removes => Allocations::default(),
        chosen => chosen?,
    };
    admission.validate(scale_of(request, &new).as_ref().unwrap_or(&new)).await?;

    let attributes = admission.attributes(meta::name(old));
    let charges = if removes {
        Charges::default()
    } else {
        Charges::of(&pipeline.quota_locks, request, &attributes, &new).await?
    };
    if removes {
        allocations = Allocations::of_deleted(&pipeline.allocator, request, old).await?;
    } else if !allocations.claim_ports(&pipeline.allocator, request, &new).await? {
        return Ok(Decision::Conflict);
    }

    meta::metadata_mut(&mut new).insert("resourceVersion".into(), Value::from(meta::resource_version(old)));
    let kept = if request.info.subresource.is_empty() { "status" } else { "spec" };
    let mut encoded = encode_keeping(request, &stored, &mut new, &[kept]).await?;
    let is_unchanged = is_unchanged(request, &stored, &new, &encoded, partial.is_some()).await?;
    if !removes {
        new = request.objects.as_read(served, new, &encoded).await?;
    }
    if is_unchanged || options.dry_run {
        return Ok(Decision::NothingToStore(new));
    }

    if let Some(partial) = &partial {
        let Some(whole) = partial.undecoded.join(&encoded) else { return Ok(Decision::NothingToStore(new)) };
        encoded = whole;
    }

    let is_pod_status = served.descriptor.is("", "Pod") && request.info.subresource == "status";
    let is_deletion_step = change.is_deletion_step() || space::is_deletion_step(old, &new, is_pod_status);
    let replacement = if removes { &[][..] } else { &encoded };
    let admitted = pipeline.space.admit(request, &stored.bytes, replacement, is_deletion_step).await?;

    let mut txn = compare_and_set(request, &stored, (!removes).then_some(&encoded[..]));
    allocations.join(&mut txn)?;
    charges.join(&mut txn);
    announce_change(served, &mut txn);
    txn.checks.extend(partial.and_then(|partial| partial.speculation.check.clone()));

    Ok(Decision::Commit(Box::new(Write {
        txn,
        name: meta::name(old).to_owned(),
        object: WrittenObject::new(served, new, &encoded),
        last_revision: removes.then_some(stored.revision),
        admitted,
        allocations,
        _charges: charges,
    })))
}

/// Replaces the stored object, or without a new one deletes it, if it has not changed.
fn compare_and_set(request: &ResourceRequest, stored: &Stored, encoded: Option<&[u8]>) -> Txn {
    let key = stored.key.clone();
    let checks = vec![Compare::Unchanged { key: key.clone(), mod_revision: stored.revision }];
    let mut txn = Txn { checks, author: Some(request.author()), ..Txn::default() };
    if is_enabled(Failpoint::ForgetBindingPrecondition) && request.info.subresource == "binding" {
        txn.checks.clear();
    }

    match encoded {
        // The nonce tells this write from another client's identical one, if the store's response is lost.
        Some(encoded) => txn.puts.push((key, codec::append_write_nonce(encoded, rand::random()).into())),
        None => txn.deletes.push(key),
    }
    txn
}

/// Whether `new`, which is stored as `encoded`, is what the store has already.
pub(super) async fn is_unchanged(
    request: &ResourceRequest,
    stored: &Stored,
    new: &Value,
    encoded: &[u8],
    is_partial: bool,
) -> Result<bool, Status> {
    // Key rotation and storage migration rely on an update without changes rewriting a stale object.
    if stored.is_stale {
        return Ok(false);
    }

    let served = &request.served;
    let is_near_in_size = stored.bytes.len().abs_diff(encoded.len()) <= ADDED_BYTES_MAX;
    // What a changed schema defaults or prunes on each read is stored by the next write.
    if served.descriptor.custom.is_some() {
        return Ok(is_near_in_size && codec::decode_any(encoded).ok() == codec::decode_any(&stored.bytes).ok());
    }

    if ResourceDescriptor::is_unchanged(new, &stored.object) {
        return Ok(true);
    }
    if !served.converts() && !is_near_in_size {
        return Ok(false);
    }

    // Two forms of the same object (an empty field there or absent) are one and the same at rest.
    let old = request.objects.encode(served, &stored.object).await?;
    Ok(old == encoded || (is_partial && partial::is_same_where_decoded(encoded, &old)))
}

/// Defaults, mutating admission, and the strategy's preparation and validation.
async fn prepare(
    request: &ResourceRequest,
    admission: &Admission<'_>,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let descriptor = &request.served.descriptor;
    let name = request.info.subresource.as_str();
    descriptor.check_namespace(new, meta::namespace(old))?;
    if name.is_empty() {
        request.rules().default(new);
    }
    request.check_limits(new, Some(old))?;

    match scale_of(request, new) {
        Some(mut scale) => {
            admission.mutate(&mut scale).await?;
            *new = subresource::apply_scale(new, &scale, &descriptor.resource, &descriptor.replicas_path())?;
        }
        None => admission.mutate(new).await?,
    }

    if name == "status" {
        (descriptor.strategy.stamp_status)(new, old, &request.ctx);
    }
    request.rules().before_update(new, old, name)?;
    if matches!(name, "" | "scale") {
        request.recorder.warn_all(request.rules().warnings(new, Some(old)));
    }
    Ok(())
}

/// The Scale that admission sees in place of the object, for a request to `scale`.
fn scale_of(request: &ResourceRequest, object: &Value) -> Option<Value> {
    (request.info.subresource == "scale").then(|| scale_to_update(&request.served.descriptor, object, 0)).flatten()
}

/// The Scale of an object that is being scaled. A custom resource may lack its replicas, and then has `unset`.
pub fn scale_to_update(descriptor: &ResourceDescriptor, object: &Value, unset: i32) -> Option<Value> {
    descriptor.scale_of(object).or_else(|| {
        let mut object = object.clone();
        meta::set(&mut object, &descriptor.replicas_path(), unset.into());
        descriptor.scale_of(&object)
    })
}
