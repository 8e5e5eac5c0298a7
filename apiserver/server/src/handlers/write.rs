//! Create, update and patch: decode, change, default, admit, default, validate, commit by compare-and-set.

use super::commit::{Commit, commit};
use super::quota::Charges;
use super::{Call, admit};
use crate::objects::Stored;
use crate::services::Claims;
use crate::store::{Check, Txn};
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
pub trait Change: Send {
    /// The new object. It may carry a resourceVersion, which then has to be the stored one.
    fn apply(&mut self, stored: &Value) -> Result<Value, Status>;

    /// The object to create where there is none; `None`: that is a 404.
    fn absent(&mut self) -> Result<Option<Value>, Status> {
        Ok(None)
    }

    /// Whether the change may be made again after a conflict although it carries no condition (patches are).
    fn repeats(&self) -> bool;
}

/// Stores a new object.
pub async fn create_object(call: &Call, object: Value, options: &WriteOptions) -> Result<Written, Status> {
    let served = &call.served;
    let descriptor = &served.descriptor;
    let generated = meta::name(&object).is_empty();
    if generated && meta::generate_name(&object).is_empty() {
        return Err(nameless(descriptor));
    }
    let defined = definition_of(call, meta::name(&object))?;
    let (mut names, mut numbers) = (0, 0);
    while names < NAME_ATTEMPTS_MAX && numbers < NUMBER_ATTEMPTS_MAX {
        let mut new = object.clone();
        prepare(call, &mut new, None).await?;
        descriptor.before_create(&mut new, &call.info.namespace, &call.ctx, names)?;
        admit::validate(call, &new, None).await?;
        let warnings = (descriptor.strategy.warnings)(&new, None);
        let charges = Charges::of(call, &new, None).await?;
        let claims = Claims::for_create(call, &mut new).await?;
        if options.dry_run {
            refuse_existing(call, &new).await?;
            return Ok(Written { object: new, created: true, warnings });
        }
        let key = call.app.objects.key(served, meta::namespace(&new), meta::name(&new));
        let mut txn = Txn {
            checks: vec![Check::Unchanged { key: key.clone(), mod_revision: 0 }],
            puts: vec![(key, served.encode(&new)?)],
            ..Txn::default()
        };
        claims.join(&mut txn)?;
        charges.join(&mut txn);
        txn.checks.extend(defined.clone());
        let last = txn.checks.len() - 1;
        match commit(&call.app, txn, call.fence.as_ref()).await? {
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
                claims.refused(call, meta::name(&new), index)?;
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
fn definition_of(call: &Call, name: &str) -> Result<Option<Check>, Status> {
    let descriptor = &call.served.descriptor;
    let Some(kind) = &descriptor.custom else { return Ok(None) };
    if kind.is_terminating {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(&descriptor.resource, name, why));
    }
    let objects = &call.app.objects;
    Ok(Some(Check::Present { key: objects.key(objects.definitions(), "", &descriptor.resource.to_string()) }))
}

/// Stores a new version of an object, or deletes it if the change removed the last thing that kept it.
pub async fn update_object(
    call: &Call,
    name: &str,
    options: &WriteOptions,
    change: &mut dyn Change,
) -> Result<Written, Status> {
    let descriptor = &call.served.descriptor;
    for _ in 0..CONFLICT_ATTEMPTS_MAX {
        let Some(stored) = call.app.objects.get(&call.served, &call.info.namespace, name).await? else {
            return match change.absent()? {
                Some(object) => {
                    call.authorize_create()?;
                    create_object(call, object, options).await
                }
                None => Err(Status::not_found(&descriptor.resource, name)),
            };
        };
        let new = change.apply(&stored.object)?;
        let conditional = !meta::resource_version(&new).is_empty() && !change.repeats();
        check_update_preconditions(descriptor, &new, &stored.object)?;
        match try_update(call, &stored, new, options).await? {
            Ok(written) => return Ok(written),
            Err(0) if conditional => return Err(Status::modified(&descriptor.resource, name)),
            Err(_) => {}
        }
    }
    Err(Status::modified(&descriptor.resource, name))
}

/// One attempt; an inner error: somebody else wrote first, to the key of the check with this number (0: the object's own).
async fn try_update(
    call: &Call,
    stored: &Stored,
    mut new: Value,
    options: &WriteOptions,
) -> Result<Result<Written, usize>, Status> {
    let descriptor = &call.served.descriptor;
    let old = &stored.object;
    prepare(call, &mut new, Some(old)).await?;
    descriptor.before_update(&mut new, old, &call.info.subresource)?;
    admit::validate(call, &new, Some(old)).await?;
    let is_part = !call.info.subresource.is_empty();
    let warnings = if is_part { Vec::new() } else { (descriptor.strategy.warnings)(&new, Some(old)) };
    let removes = deletion::completes_deletion(descriptor, &new);
    let charges = if removes { Charges::default() } else { Charges::of(call, &new, Some(old)).await? };
    let claims =
        if removes { Claims::of_deleted(call, old).await? } else { Claims::for_update(call, &mut new, old).await? };
    meta::metadata_mut(&mut new).insert("resourceVersion".into(), Value::from(meta::resource_version(old)));
    // Two forms of the same object (an empty field there or absent) are one and the same at rest.
    let encoded = call.served.encode(&new)?;
    if ResourceDescriptor::is_unchanged(&new, old) || options.dry_run || encoded == call.served.encode(old)? {
        return Ok(Ok(Written { object: new, created: false, warnings }));
    }
    let key = stored.key.clone();
    let mut txn =
        Txn { checks: vec![Check::Unchanged { key: key.clone(), mod_revision: stored.revision }], ..Txn::default() };
    if is_planted(PlantedBug::ForgetBindingPrecondition) && call.info.subresource == "binding" {
        txn.checks.clear();
    }
    if removes {
        txn.deletes.push(key);
    } else {
        // Two clients that make the same change of the same version at once: one of them has to be refused, even if the answer
        // to its first attempt was lost.
        txn.puts.push((key, codec::append_write_nonce(&encoded, rand::random()).into()));
    }
    claims.join(&mut txn)?;
    charges.join(&mut txn);
    match commit(&call.app, txn, call.fence.as_ref()).await? {
        Commit::Done(revision) => {
            meta::set_resource_version(&mut new, revision.unsigned_abs());
            Ok(Ok(Written { object: new, created: false, warnings }))
        }
        Commit::Refused(index) => {
            claims.refused(call, meta::name(&new), index)?;
            Ok(Err(index))
        }
    }
}

/// Defaults, mutating admission, defaults again.
async fn prepare(call: &Call, new: &mut Value, old: Option<&Value>) -> Result<(), Status> {
    if call.info.subresource.is_empty() {
        call.served.descriptor.default(new);
    }
    limits::check_object(new, old)?;
    admit::mutate(call, new, old).await
}

async fn refuse_existing(call: &Call, new: &Value) -> Result<(), Status> {
    match call.app.objects.get(&call.served, meta::namespace(new), meta::name(new)).await? {
        Some(_) => Err(Status::already_exists(&call.served.descriptor.resource, meta::name(new))),
        None => Ok(()),
    }
}

fn nameless(descriptor: &ResourceDescriptor) -> Status {
    let path = xebec_api::field::Path::new("metadata.name");
    let error = xebec_api::field::Error::required(&path, "name or generateName is required");
    let kind = xebec_api::GroupKind::new(&*descriptor.gvk.group, &*descriptor.gvk.kind);
    Status::invalid(&kind, "", &[error])
}
