//! Create, update and patch: decode, change, default, admit, default, validate, commit by compare-and-set.

use super::commit::{Commit, commit};
use super::quota::Charges;
use crate::handlers::{ResourceRequest, admit};
use crate::objects::Stored;
use crate::services::Allocations;
use crate::store::{Compare, Txn};
use serde_json::Value;
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::limits;
use xebec_apiserver_core::registry::{ResourceDescriptor, check_update_preconditions, deletion};
use xebec_apiserver_core::request::WriteOptions;
use xebec_planted::{PlantedBug, is_planted};

/// Tries at a generated name.
const NAME_ATTEMPTS_MAX: u64 = 8;
/// Tries at numbers that other API servers are after, too.
const NUMBER_ATTEMPTS_MAX: u64 = 64;
/// Tries of a write that is bound to no resourceVersion, while others write the same object.
const CONFLICT_ATTEMPTS_MAX: usize = 16;

/// The outcome of a write.
#[derive(Debug)]
pub struct Written {
    /// The object as stored, with its resourceVersion.
    pub object: Value,
    /// Whether it is new.
    pub created: bool,
    /// What the writer should know of it.
    pub warnings: Vec<String>,
}

/// How an update makes the new object from the stored one; called again when somebody else wrote meanwhile.
pub trait ObjectUpdater: Send {
    /// The new object. It may carry a resourceVersion, which then has to be the stored one.
    fn apply(&mut self, stored: &Value) -> Result<Value, Status>;

    /// The object to create where there is none; `None`: that is a 404.
    fn absent(&mut self) -> Result<Option<Value>, Status> {
        Ok(None)
    }

    /// Whether the change may be made again after a conflict although it carries no condition (patches are).
    fn retries_on_conflict(&self) -> bool;
}

/// Stores a new object.
pub async fn create_object(
    request: &ResourceRequest,
    object: Value,
    options: &WriteOptions,
) -> Result<Written, Status> {
    let served = &request.served;
    let descriptor = &served.descriptor;
    let generated = meta::name(&object).is_empty();
    if generated && meta::generate_name(&object).is_empty() {
        return Err(nameless(descriptor));
    }
    let defined = definition_of(request, meta::name(&object))?;
    let (mut names, mut numbers) = (0, 0);
    while names < NAME_ATTEMPTS_MAX && numbers < NUMBER_ATTEMPTS_MAX {
        let mut new = object.clone();
        prepare(request, &mut new, None).await?;
        descriptor.before_create(&mut new, &request.info.namespace, &request.ctx, names)?;
        admit::validate(request, &new, None).await?;
        let warnings = (descriptor.strategy.warnings)(&new, None);
        let charges = Charges::of(request, &new, None).await?;
        let allocations = Allocations::for_create(request, &mut new).await?;
        if options.dry_run {
            refuse_existing(request, &new).await?;
            return Ok(Written { object: new, created: true, warnings });
        }
        let key = request.app.objects.key(served, meta::namespace(&new), meta::name(&new));
        let mut txn = Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: 0 }],
            puts: vec![(key, served.encode(&new)?)],
            ..Txn::default()
        };
        allocations.join(&mut txn)?;
        charges.join(&mut txn);
        txn.checks.extend(defined.clone());
        let last = txn.checks.len() - 1;
        match commit(&request.app, txn, request.fence.as_ref()).await? {
            Commit::Done(revision) => {
                meta::set_resource_version(&mut new, revision.unsigned_abs());
                return Ok(Written { object: new, created: true, warnings });
            }
            Commit::Refused(index) if defined.is_some() && index == last => return Err(Status::path_not_found()),
            Commit::Refused(0) if !generated => {
                return Err(Status::already_exists(&descriptor.resource, meta::name(&new)));
            }
            Commit::Refused(0) => names += 1,
            // Other numbers, or other charges to a quota: the next attempt finds them.
            Commit::Refused(index) => {
                allocations.refused(request, meta::name(&new), index)?;
                numbers += 1;
            }
        }
    }
    if generated && names == NAME_ATTEMPTS_MAX {
        return Err(Status::generate_name_conflict(&descriptor.resource, meta::generate_name(&object), 1));
    }
    Err(Status::server_timeout(&descriptor.resource, "create", 1))
}

/// For an object of a defined kind, that the definition is still there: its objects are gone before it, and another server may
/// have ended it already.
///
/// # Errors
/// 403 while it is being deleted.
fn definition_of(request: &ResourceRequest, name: &str) -> Result<Option<Compare>, Status> {
    let descriptor = &request.served.descriptor;
    let Some(kind) = &descriptor.custom else { return Ok(None) };
    if kind.is_terminating {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(&descriptor.resource, name, why));
    }
    let objects = &request.app.objects;
    Ok(Some(Compare::Present { key: objects.key(objects.definitions(), "", &descriptor.resource.to_string()) }))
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
        let Some(stored) = request.app.objects.get(&request.served, &request.info.namespace, name).await? else {
            return match change.absent()? {
                Some(object) => {
                    request.authorize_create()?;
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

/// One attempt; an inner error: somebody else wrote first, to the key of the check with this number (0: the object's own).
async fn try_update(
    request: &ResourceRequest,
    stored: &Stored,
    mut new: Value,
    options: &WriteOptions,
) -> Result<Result<Written, usize>, Status> {
    let descriptor = &request.served.descriptor;
    let old = &stored.object;
    prepare(request, &mut new, Some(old)).await?;
    descriptor.before_update(&mut new, old, &request.info.subresource)?;
    admit::validate(request, &new, Some(old)).await?;
    let is_part = !request.info.subresource.is_empty();
    let warnings = if is_part { Vec::new() } else { (descriptor.strategy.warnings)(&new, Some(old)) };
    let removes = deletion::completes_deletion(descriptor, &new);
    let charges = if removes { Charges::default() } else { Charges::of(request, &new, Some(old)).await? };
    let allocations = if removes {
        Allocations::of_deleted(request, old).await?
    } else {
        Allocations::for_update(request, &mut new, old).await?
    };
    meta::metadata_mut(&mut new).insert("resourceVersion".into(), Value::from(meta::resource_version(old)));
    // Two forms of the same object (an empty field there or absent) are one and the same at rest.
    let encoded = request.served.encode(&new)?;
    if ResourceDescriptor::is_unchanged(&new, old) || options.dry_run || encoded == request.served.encode(old)? {
        return Ok(Ok(Written { object: new, created: false, warnings }));
    }
    let key = stored.key.clone();
    let mut txn =
        Txn { checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: stored.revision }], ..Txn::default() };
    if is_planted(PlantedBug::ForgetBindingPrecondition) && request.info.subresource == "binding" {
        txn.checks.clear();
    }
    if removes {
        txn.deletes.push(key);
    } else {
        // Two clients that make the same change of the same version at once: one of them has to be refused, even if the answer
        // to its first attempt was lost.
        txn.puts.push((key, codec::append_write_nonce(&encoded, rand::random()).into()));
    }
    allocations.join(&mut txn)?;
    charges.join(&mut txn);
    match commit(&request.app, txn, request.fence.as_ref()).await? {
        Commit::Done(revision) => {
            meta::set_resource_version(&mut new, revision.unsigned_abs());
            Ok(Ok(Written { object: new, created: false, warnings }))
        }
        Commit::Refused(index) => {
            allocations.refused(request, meta::name(&new), index)?;
            Ok(Err(index))
        }
    }
}

/// Defaults, mutating admission, defaults again.
async fn prepare(request: &ResourceRequest, new: &mut Value, old: Option<&Value>) -> Result<(), Status> {
    if request.info.subresource.is_empty() {
        request.served.descriptor.default(new);
    }
    limits::check_object(new, old)?;
    admit::mutate(request, new, old).await
}

async fn refuse_existing(request: &ResourceRequest, new: &Value) -> Result<(), Status> {
    match request.app.objects.get(&request.served, meta::namespace(new), meta::name(new)).await? {
        Some(_) => Err(Status::already_exists(&request.served.descriptor.resource, meta::name(new))),
        None => Ok(()),
    }
}

fn nameless(descriptor: &ResourceDescriptor) -> Status {
    let path = xebec_api::field::Path::new("metadata.name");
    let error = xebec_api::field::Error::required(&path, "name or generateName is required");
    let kind = xebec_api::GroupKind::new(&*descriptor.gvk.group, &*descriptor.gvk.kind);
    Status::invalid(&kind, "", &[error])
}
