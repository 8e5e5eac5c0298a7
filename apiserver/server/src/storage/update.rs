//! Update: compute the new object from the stored one, admit and validate it, commit by compare-and-set.

use super::autoscaler::encode_keeping;
use super::commit::{Commit, commit};
use super::partial::{self, Undecoded};
use super::quota::Charges;
use super::{Written, WrittenObject, create_object};
use crate::admission::{Admission, Speculation, announce_change};
use crate::handlers::ResourceRequest;
use crate::objects::Stored;
use crate::services::Allocations;
use crate::store::{Compare, Kv, Txn};
use serde_json::Value;
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::registry::{ResourceDescriptor, check_update_preconditions, deletion, stamp_volume_phase};
use xebec_apiserver_core::request::WriteOptions;
use xebec_apiserver_core::subresource;
use xebec_failpoints::{Failpoint, is_enabled};

/// Attempts of a write that is bound to no resourceVersion, while others write the same object.
const CONFLICT_ATTEMPTS_MAX: usize = 16;
/// What a write's nonce, or the watch cache's resourceVersion, adds to a stored object.
const ADDED_BYTES_MAX: usize = 24;

/// How an update makes the new object from the stored one; called again after a conflict.
pub trait ObjectUpdater: Send {
    /// The new object. It may carry a resourceVersion, which then has to be the stored one.
    fn apply(&mut self, stored: &Value) -> Result<Value, Status>;

    /// Whether [`Self::apply`] gives the same result without the fields that its request cannot change.
    fn accepts_partial_object(&self) -> bool {
        false
    }

    /// The object to create where there is none; `None`: that is a 404.
    fn absent(&mut self) -> Result<Option<Value>, Status> {
        Ok(None)
    }
}

/// Stores a new version of an object, or deletes it if the change removed the last thing that kept it.
pub async fn update_object(
    request: &ResourceRequest,
    name: &str,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Written, Status> {
    let descriptor = &request.served.descriptor;
    let objects = &request.app.objects;
    let key = objects.key(&request.served, &request.info.namespace, name);
    let mut guess = objects.guess(&request.served, &request.info.namespace, name);

    if let Some(kv) = &guess {
        match attempt_partial(request, &key, kv, options, change).await? {
            Some(Attempt::Committed(object)) => return Ok(Written { object, created: false }),
            Some(Attempt::Conflict) => guess = None,
            Some(Attempt::NotStored(_)) | None => {}
        }
    }

    // A commit proves the watch cache right, and saves a read. Any other result counts only once the store agrees.
    let mut guessed = None;
    if let Some(kv) = guess
        && let Ok(guess) = objects.decode(&request.served, key, &kv).await
    {
        let revision = guess.revision;
        match attempt(request, guess, None, options, change).await {
            Ok(Attempt::Committed(object)) => return Ok(Written { object, created: false }),
            Err(status) if status.code == 504 => return Err(status),
            Ok(Attempt::Conflict) => {}
            result => guessed = Some((revision, result)),
        }
    }

    for _ in 0..CONFLICT_ATTEMPTS_MAX {
        let Some(stored) = super::read_for_write(request, name).await? else {
            return match change.absent()? {
                Some(object) => {
                    request.authorize_create().await?;
                    Box::pin(create_object(request, object, options)).await
                }
                None => Err(Status::not_found(&descriptor.resource, name)),
            };
        };

        let result = match guessed.take().filter(|(revision, _)| *revision == stored.revision && !stored.is_stale) {
            Some((_, result)) => result,
            None => attempt(request, stored, None, options, change).await,
        };
        if let Attempt::Committed(object) | Attempt::NotStored(object) = result? {
            return Ok(Written { object, created: false });
        }
    }
    Err(Status::modified(&descriptor.resource, name))
}

/// The result of one attempt.
enum Attempt {
    Committed(WrittenObject),
    /// Nothing changes, or it is a dry run.
    NotStored(WrittenObject),
    /// A compare failed. A write that is bound to a resourceVersion fails at its next attempt.
    Conflict,
}

/// What a partial attempt adds to its transaction.
struct Partial<'a> {
    undecoded: Undecoded,
    speculation: Speculation<'a>,
}

/// Tries the update on a part of the cached object. Unless that commits, the whole object decides.
async fn attempt_partial(
    request: &ResourceRequest,
    key: &str,
    guess: &Kv,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Option<Attempt>, Status> {
    if options.dry_run || !partial::applies_to(request) || !change.accepts_partial_object() {
        return Ok(None);
    }

    let objects = &request.app.objects;
    let speculation = request.freshness.speculate(objects, &request.served).await?;
    let Some((value, undecoded)) = Undecoded::split(&guess.value, &request.info.subresource) else { return Ok(None) };
    let stored = objects.decode(&request.served, key.to_owned(), &Kv { value, ..guess.clone() }).await?;

    match attempt(request, stored, Some(Partial { undecoded, speculation }), options, change).await {
        // It may have been committed.
        Err(status) if status.code == 504 => Err(status),
        // Another guess would only wait for the store once more.
        Err(status) if status.code == 503 => Ok(Some(Attempt::Conflict)),
        result => Ok(result.ok()),
    }
}

async fn attempt(
    request: &ResourceRequest,
    stored: Stored,
    partial: Option<Partial<'_>>,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Attempt, Status> {
    let mut new = request.with_conversions(|| change.apply(&stored.object)).await?;
    check_update_preconditions(&request.served.descriptor, &new, &stored.object)?;

    let descriptor = &request.served.descriptor;
    let old = &stored.object;
    let old_scale = scale_of(request, old);
    let admission =
        Admission::new(request, Operation::Update, Options::Write(options), old_scale.as_ref().or(Some(old)));
    prepare(request, &admission, &mut new, old).await?;

    let removes = deletion::completes_deletion(descriptor, &new);
    let mut allocations = match Allocations::for_update(request, &mut new, old).await {
        // A full range must not keep a Service from going away.
        Err(_) if removes => Allocations::default(),
        chosen => chosen?,
    };
    admission.validate(scale_of(request, &new).as_ref().unwrap_or(&new)).await?;

    let attributes = admission.attributes(meta::name(old));
    let charges = if removes { Charges::default() } else { Charges::of(request, &attributes, &new).await? };
    if removes {
        allocations = Allocations::of_deleted(request, old).await?;
    } else if !allocations.claim_ports(request, &new).await? {
        return Ok(Attempt::Conflict);
    }

    meta::metadata_mut(&mut new).insert("resourceVersion".into(), Value::from(meta::resource_version(old)));
    let objects = &request.app.objects;
    let served = &request.served;
    let kept = if request.info.subresource.is_empty() { "status" } else { "spec" };
    let mut encoded = encode_keeping(request, &stored, &mut new, &[kept]).await?;

    // Key rotation and storage migration rely on an update without changes rewriting a stale object.
    let is_unchanged = if stored.is_stale {
        false
    } else if descriptor.custom.is_some() {
        // What a changed schema defaults or prunes on each read is stored by the next update.
        is_near_in_size(&stored, &encoded) && codec::decode_any(&encoded).ok() == codec::decode_any(&stored.bytes).ok()
    } else {
        // Two forms of the same object (an empty field there or absent) are one and the same at rest.
        ResourceDescriptor::is_unchanged(&new, old)
            || ((served.converts() || is_near_in_size(&stored, &encoded))
                && is_same_at_rest(&encoded, &objects.encode(served, old).await?, partial.as_ref()))
    };
    if !removes {
        new = objects.as_read(served, new, &encoded).await?;
    }
    if is_unchanged || options.dry_run {
        return Ok(Attempt::NotStored(WrittenObject::Decoded(new)));
    }

    if let Some(partial) = &partial {
        let Some(whole) = partial.undecoded.join(&encoded) else {
            return Ok(Attempt::NotStored(WrittenObject::Decoded(new)));
        };
        encoded = whole;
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
    txn.checks.extend(partial.and_then(|partial| partial.speculation.check.clone()));

    let name = meta::name(old).to_owned();
    let new = WrittenObject::new(served, new, &encoded);
    let revision_before = stored.revision;
    // Freed while it is still in the CPU's cache.
    drop(stored);

    match commit(&request.app, txn, request.fence.as_ref()).await? {
        // As upstream, the update that ends a deletion makes no new version of the object.
        Commit::Done(_) if removes => Ok(Attempt::Committed(new.committed_at(revision_before)?)),
        Commit::Done(revision) => Ok(Attempt::Committed(new.committed_at(revision)?)),
        Commit::Refused(index) => {
            allocations.refused(request, &name, index)?;
            Ok(Attempt::Conflict)
        }
    }
}

fn is_near_in_size(stored: &Stored, encoded: &[u8]) -> bool {
    stored.bytes.len().abs_diff(encoded.len()) <= ADDED_BYTES_MAX
}

fn is_same_at_rest(new: &[u8], old: &[u8], partial: Option<&Partial<'_>>) -> bool {
    new == old || (partial.is_some() && partial::is_same_where_decoded(new, old))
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
    if matches!(name, "" | "scale") {
        request.recorder.warn_all((descriptor.strategy.warnings)(new, Some(old)));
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
