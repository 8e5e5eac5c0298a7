//! Update: compute the new object from the stored one, admit and validate it, commit by compare-and-set.

use super::commit::{Commit, commit};
use super::create_object;
use super::quota::Charges;
use crate::admission::{Admission, announce_change};
use crate::handlers::ResourceRequest;
use crate::objects::Stored;
use crate::services::Allocations;
use crate::store::{Compare, Txn};
use serde_json::Value;
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::registry::{ResourceDescriptor, check_update_preconditions, deletion, stamp_volume_phase};
use xebec_apiserver_core::request::WriteOptions;
use xebec_apiserver_core::subresource;
use xebec_failpoints::{Failpoint, is_enabled};

/// Attempts of a write that is bound to no resourceVersion, while others write the same object.
const CONFLICT_ATTEMPTS_MAX: usize = 16;

/// The outcome of a write.
#[derive(Debug)]
pub struct Written {
    /// The object as stored, with its resourceVersion.
    pub object: Value,
    /// Whether it is new.
    pub created: bool,
}

/// How an update makes the new object from the stored one; called again after a conflict.
pub trait ObjectUpdater: Send {
    /// The new object. It may carry a resourceVersion, which then has to be the stored one.
    fn apply(&mut self, stored: &Value) -> Result<Value, Status>;

    /// The object to create where there is none; `None`: that is a 404.
    fn absent(&mut self) -> Result<Option<Value>, Status> {
        Ok(None)
    }

    /// Whether it is applied again after a conflict although its result has a resourceVersion, as a patch's has.
    fn retries_on_conflict(&self) -> bool;
}

/// Stores a new version of an object, or deletes it if the change removed the last thing that kept it.
pub async fn update_object(
    request: &ResourceRequest,
    name: &str,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Written, Status> {
    let descriptor = &request.served.descriptor;
    for _ in 0..CONFLICT_ATTEMPTS_MAX {
        let Some(stored) = super::read_for_write(request, name).await? else {
            return match change.absent()? {
                Some(object) => {
                    request.authorize_create().await?;
                    create_object(request, object, options).await
                }
                None => Err(Status::not_found(&descriptor.resource, name)),
            };
        };
        let new = change.apply(&stored.object)?;
        let conditional = !meta::resource_version(&new).is_empty() && !change.retries_on_conflict();
        check_update_preconditions(descriptor, &new, &stored.object)?;
        match try_update(request, &stored, new, options).await? {
            Ok(written) => return Ok(written),
            Err(0) if conditional => return Err(Status::modified(&descriptor.resource, name)),
            Err(_) => {}
        }
    }
    Err(Status::modified(&descriptor.resource, name))
}

/// One attempt. The inner error is the index of the compare that failed; 0 is the object's own.
async fn try_update(
    request: &ResourceRequest,
    stored: &Stored,
    mut new: Value,
    options: &WriteOptions,
) -> Result<Result<Written, usize>, Status> {
    let descriptor = &request.served.descriptor;
    let old = &stored.object;
    let old_scale = scale_of(request, old);
    let admission =
        Admission::new(request, Operation::Update, Options::Write(options), old_scale.as_ref().or(Some(old)));
    admit(request, &admission, &mut new, old).await?;
    let removes = deletion::completes_deletion(descriptor, &new);
    let attributes = admission.attributes(meta::name(old));
    let charges = if removes { Charges::default() } else { Charges::of(request, &attributes, &new).await? };
    let allocations = if removes {
        Allocations::of_deleted(request, old).await?
    } else {
        Allocations::for_update(request, &mut new, old).await?
    };
    meta::metadata_mut(&mut new).insert("resourceVersion".into(), Value::from(meta::resource_version(old)));
    let (objects, served) = (&request.app.objects, &request.served);
    let encoded = objects.encode(served, &new).await?;
    // Two forms of the same object (an empty field there or absent) are one and the same at rest.
    // Key rotation and storage migration rely on an update without changes rewriting a stale object.
    let is_unchanged = !stored.is_stale
        && (ResourceDescriptor::is_unchanged(&new, old) || encoded == objects.encode(served, old).await?);
    if is_unchanged || options.dry_run {
        return Ok(Ok(Written { object: new, created: false }));
    }
    let key = stored.key.clone();
    let mut txn =
        Txn { checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: stored.revision }], ..Txn::default() };
    if is_enabled(Failpoint::ForgetBindingPrecondition) && request.info.subresource == "binding" {
        txn.checks.clear();
    }
    if removes {
        txn.deletes.push(key);
    } else {
        // The nonce tells this write from another client's identical one, if the store's response is lost.
        txn.puts.push((key, codec::append_write_nonce(&encoded, rand::random()).into()));
    }
    allocations.join(&mut txn)?;
    charges.join(&mut txn);
    announce_change(&request.served, &mut txn);
    match commit(&request.app, txn, request.fence.as_ref()).await? {
        Commit::Done(revision) => {
            meta::set_resource_version(&mut new, revision.unsigned_abs());
            Ok(Ok(Written { object: new, created: false }))
        }
        Commit::Refused(index) => {
            allocations.refused(request, meta::name(&new), index)?;
            Ok(Err(index))
        }
    }
}

/// Defaults, mutating admission, the strategy's preparation and validation, validating admission.
async fn admit(
    request: &ResourceRequest,
    admission: &Admission<'_>,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let (descriptor, name) = (&request.served.descriptor, request.info.subresource.as_str());
    descriptor.check_namespace(new, meta::namespace(old))?;
    if name.is_empty() {
        descriptor.default(new);
    }
    request.check_limits(new, Some(old))?;
    match scale_of(request, new) {
        Some(mut scale) => {
            admission.mutate(&mut scale).await?;
            *new = subresource::apply_scale(new, &scale, &descriptor.resource, &descriptor.replicas_path())?;
        }
        None => admission.mutate(new).await?,
    }
    if name == "status" && descriptor.is("", "PersistentVolume") {
        stamp_volume_phase(new, old, &request.ctx);
    }
    descriptor.before_update(new, old, name)?;
    if name.is_empty() {
        request.recorder.warn_all((descriptor.strategy.warnings)(new, Some(old)));
    }
    admission.validate(scale_of(request, new).as_ref().unwrap_or(new)).await
}

/// The Scale that admission sees in place of the object, for a request to `scale`.
fn scale_of(request: &ResourceRequest, object: &Value) -> Option<Value> {
    (request.info.subresource == "scale").then(|| request.served.descriptor.scale_of(object)).flatten()
}
