//! Create: default, mutating admission, validate, validating admission, commit if the key does not exist.

use super::commit::{Commit, commit};
use super::quota::Charges;
use super::{Pipeline, Written, WrittenObject};
use crate::admission::Admission;
use crate::freshness::announce_change;
use crate::request::ResourceRequest;
use crate::services::Allocations;
use crate::store::{Compare, Txn};
use serde_json::{Map, Value};
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::request::WriteOptions;

/// Attempts at a generated name.
const NAME_ATTEMPTS_MAX: u64 = 8;
/// Attempts to commit while other API servers allocate the same addresses or charge the same quotas.
const COMMIT_ATTEMPTS_MAX: usize = 64;

pub(super) enum Creation {
    Created(WrittenObject),
    NameTaken(String),
    /// It may have been applied, so unlike a rejection it is never tried again.
    CommitFailed(Status),
}

/// An object for another attempt, which is rare. As JSON it is one allocation, where a clone is hundreds.
struct RetryCopy(Vec<u8>);

impl RetryCopy {
    fn of(object: &Value) -> Self {
        Self(serde_json::to_vec(object).expect("a Value has only strings as keys"))
    }

    fn object(&self) -> Result<Value, Status> {
        xebec_api::codec::decode_stored_json(&self.0).map_err(|error| Status::bad_request(error.to_string()))
    }
}

/// Stores a new object; 409 if its name is taken.
pub async fn create_object(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    object: Value,
    options: &WriteOptions,
) -> Result<Written, Status> {
    let creation = if !options.dry_run && request.served.descriptor.strategy.is_created_speculatively {
        let copy = RetryCopy::of(&object);
        match create_speculatively(pipeline, request, object, options).await? {
            Some(creation) => creation,
            None => try_create(pipeline, request, copy.object()?, options, None).await?,
        }
    } else {
        try_create(pipeline, request, object, options, None).await?
    };

    match creation {
        Creation::Created(object) => Ok(Written { object, created: true }),
        Creation::NameTaken(name) => Err(name_taken(request, &name).await),
        Creation::CommitFailed(status) => Err(status),
    }
}

/// An attempt that saves the read of the admission revision. `None` if it has stored nothing, and so proves nothing.
async fn create_speculatively(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    object: Value,
    options: &WriteOptions,
) -> Result<Option<Creation>, Status> {
    let speculation = request.freshness.speculate(&request.objects, &request.served).await?;
    let creation = try_create(pipeline, request, object, options, speculation.check.as_ref()).await;
    Ok(creation.ok().filter(|creation| !matches!(creation, Creation::NameTaken(_))))
}

/// Mutating admission runs once, however often the commit is retried. `assumed` is the compare of a speculation.
pub(super) async fn try_create(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    mut object: Value,
    options: &WriteOptions,
    assumed: Option<&Compare>,
) -> Result<Creation, Status> {
    let descriptor = &request.served.descriptor;
    let namespace = request.info.namespace.as_str();
    let crd_exists = crd_exists(request, meta::name(&object))?;
    descriptor.check_namespace(&mut object, namespace)?;

    let default_labels = descriptor.strategy.default_labels.filter(|_| meta::labels(&object).is_none_or(Map::is_empty));
    request.rules().default(&mut object);
    request.check_limits(&object, None)?;

    let admission = Admission::new(&pipeline.admission, request, Operation::Create, Options::Write(options), None);
    admission.mutate(&mut object).await?;
    // After mutating admission, which may give an object its name.
    check_name(&object, &request.info.name)?;

    let generates_name = meta::name(&object).is_empty();
    let copy = generates_name.then(|| RetryCopy::of(&object));
    for attempt in 0..NAME_ATTEMPTS_MAX {
        let mut new = if default_labels.is_some() { object.clone() } else { object.take() };
        request.rules().before_create(&mut new, namespace, &request.ctx, attempt)?;
        if let Some(default_labels) = default_labels {
            default_labels(&mut new, &object);
        }
        request.recorder.warn_all(request.rules().warnings(&new, None));
        match (insert(pipeline, request, &admission, new, options, crd_exists.as_ref(), assumed).await?, &copy) {
            (Creation::NameTaken(_), Some(copy)) => object = copy.object()?,
            (creation, _) => return Ok(creation),
        }
    }

    Err(Status::generate_name_conflict(&descriptor.resource, meta::generate_name(&object), 1))
}

/// Runs validating admission, and commits the object with its allocations and quota charges.
async fn insert(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    admission: &Admission<'_>,
    mut new: Value,
    options: &WriteOptions,
    crd_exists: Option<&Compare>,
    assumed: Option<&Compare>,
) -> Result<Creation, Status> {
    let objects = &request.objects;
    let served = &request.served;
    let namespace = &meta::namespace(&new).to_owned();
    let name = &meta::name(&new).to_owned();
    let unallocated = Allocations::apply_to(request).then(|| new.clone());

    for attempt in 0..COMMIT_ATTEMPTS_MAX {
        let mut allocations = Allocations::for_create(&pipeline.allocator, request, &mut new).await?;
        // A Service has other addresses and ports in each attempt.
        if attempt == 0 || unallocated.is_some() {
            admission.validate(&new).await?;
        }

        let charges = Charges::of(&pipeline.quota_locks, request, &admission.attributes(name), &new).await?;
        if options.dry_run {
            if served.descriptor.custom.is_some() {
                let encoded = objects.encode(served, &new).await?;
                new = objects.as_read(served, new, &encoded).await?;
            }
            return Ok(match objects.get(served, namespace, name).await? {
                Some(_) => Creation::NameTaken(name.clone()),
                None => Creation::Created(WrittenObject::Decoded(new)),
            });
        }
        if !allocations.claim_ports(&pipeline.allocator, request, &new).await? {
            new = unallocated.clone().unwrap_or(new);
            continue;
        }

        let key = objects.key(served, namespace, name);
        let encoded = objects.encode(served, &new).await?;
        let admitted = pipeline.space.admit(request, &[], &encoded, false).await?;

        let object = WrittenObject::new(served, objects.as_read(served, new, &encoded).await?, &encoded);
        let mut txn = Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: 0 }],
            puts: vec![(key, encoded)],
            author: Some(request.author()),
            ..Txn::default()
        };
        allocations.join(&mut txn)?;
        charges.join(&mut txn);
        announce_change(served, &mut txn);
        let crd_index = crd_exists.map(|_| txn.checks.len());
        txn.checks.extend(crd_exists.cloned());
        let assumed_index = assumed.map(|_| txn.checks.len());
        txn.checks.extend(assumed.cloned());

        match commit(&request.objects, txn, request.fence.as_ref()).await {
            Err(status) => return Ok(Creation::CommitFailed(status)),
            Ok(Commit::Done(revision)) => {
                pipeline.space.record(request, &admitted);
                return Ok(object.committed_at(revision).map_or_else(Creation::CommitFailed, Creation::Created));
            }
            Ok(Commit::Refused(0)) => return Ok(Creation::NameTaken(name.clone())),
            Ok(Commit::Refused(index)) if Some(index) == crd_index => return Err(Status::path_not_found()),
            Ok(Commit::Refused(index)) if Some(index) == assumed_index => {
                return Err(Status::internal_error("the admission revision of a speculative write has changed"));
            }
            // The next attempt reads the allocations and quotas again.
            Ok(Commit::Refused(index)) => allocations.refused(request, name, index)?,
        }
        new = unallocated.clone().map_or_else(|| object.into_value(), Ok)?;
    }

    Err(Status::server_timeout(&served.descriptor.resource, "create", 1))
}

/// For a custom resource, the compare that its CRD still exists: another API server may have finished deleting it.
///
/// # Errors
/// 403 while the CRD is being deleted.
fn crd_exists(request: &ResourceRequest, name: &str) -> Result<Option<Compare>, Status> {
    let descriptor = &request.served.descriptor;
    let Some(kind) = &descriptor.custom else { return Ok(None) };
    if kind.is_terminating {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(&descriptor.resource, name, why));
    }
    let objects = &request.objects;
    Ok(Some(Compare::Present { key: objects.key(objects.definitions(), "", &descriptor.resource.to_string()) }))
}

/// Checks that an object has the name in the URL, if that has one.
pub fn check_name(object: &Value, in_url: &str) -> Result<(), Status> {
    let name = meta::name(object);
    if in_url.is_empty() || name == in_url {
        return Ok(());
    }
    Err(Status::bad_request(if name.is_empty() {
        format!("the name of the object ({in_url} based on URL) was undeterminable: name must be provided")
    } else {
        format!("the name of the object ({name}) does not match the name on the URL ({in_url})")
    }))
}

/// The 409 for a name that is taken; it says so if the holder of the name is being deleted.
async fn name_taken(request: &ResourceRequest, name: &str) -> Status {
    let descriptor = &request.served.descriptor;
    let (resource, namespace) =
        (&descriptor.resource, if descriptor.namespaced { &request.info.namespace } else { "" });
    match request.objects.get(&request.served, namespace, name).await {
        Ok(Some(stored)) if meta::deletion_timestamp(&stored.object).is_some() => Status::being_deleted(resource, name),
        _ => Status::already_exists(resource, name),
    }
}
