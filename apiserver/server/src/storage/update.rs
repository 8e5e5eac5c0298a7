//! Update: attempts to commit a new version by compare-and-set, each on a better source of the stored object.
//!
//! | source | committed | conflict | rejected, or nothing to store |
//! |---|---|---|---|
//! | a part of the cached object | done | the store | the whole cached object |
//! | the cached object | done | the store | the store, which confirms the result if it has that revision |
//! | the store | done | the store again | done |
//!
//! A commit proves the watch cache right, and saves a read. No other result counts until the store agrees. A commit that fails
//! ends the request, since it may have been applied. An update that would create its object, and finds the name taken, is a conflict.

use super::attempt::{Outcome, Partial, attempt};
use super::create::{Creation, try_create};
use super::partial::{self, Undecoded};
use super::{Pipeline, Written, WrittenObject};
use crate::objects::Stored;
use crate::request::ResourceRequest;
use crate::store::Kv;
use serde_json::Value;
use xebec_api::Status;
use xebec_apiserver_core::request::WriteOptions;

/// Two attempts on the cached object, and 16 while others write the same object.
const ATTEMPTS_MAX: usize = 18;

/// How an update makes the new object from the stored one; called again after a conflict.
pub trait ObjectUpdater: Send {
    /// The new object. It may carry a resourceVersion, which then has to be the stored one.
    fn apply(&mut self, stored: &Value) -> Result<Value, Status>;

    /// Whether [`Self::apply`] gives the same result without the fields that its request cannot change.
    fn accepts_partial_object(&self) -> bool {
        false
    }

    /// Whether the update is part of a request that deletes an object. It then waits for space, and is not refused.
    fn is_deletion_step(&self) -> bool {
        false
    }

    /// The object to create where there is none; `None`: that is a 404.
    fn absent(&mut self) -> Result<Option<Value>, Status> {
        Ok(None)
    }
}

/// Where an attempt takes the stored object from.
enum Source {
    PartOfCached(Kv),
    Cached(Kv),
    Store,
}

/// Stores a new version of an object, or deletes it if the change removed the last thing that kept it.
pub async fn update_object(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    name: &str,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Written, Status> {
    let written = |object| Written { object, created: false };
    let may_be_partial = !options.dry_run && partial::applies_to(request) && change.accepts_partial_object();
    let mut source = match request.objects.guess(&request.served, &request.info.namespace, name) {
        Some(cached) if may_be_partial => Source::PartOfCached(cached),
        Some(cached) => Source::Cached(cached),
        None => Source::Store,
    };

    // Kept so that webhooks are not called twice for the same object.
    let mut unconfirmed: Option<(i64, Result<WrittenObject, Status>)> = None;
    for _ in 0..ATTEMPTS_MAX {
        let Some((stored, partial)) = read(request, name, &source).await? else {
            source = match source {
                Source::PartOfCached(cached) => Source::Cached(cached),
                Source::Cached(_) => Source::Store,
                Source::Store => match create_absent(pipeline, request, name, options, change).await? {
                    Creation::Created(object) => return Ok(Written { object, created: true }),
                    Creation::NameTaken(_) => Source::Store,
                    Creation::CommitFailed(status) => return Err(status),
                },
            };
            continue;
        };

        let revision = stored.revision;
        if let Some((_, result)) = unconfirmed.take().filter(|(seen, _)| *seen == revision && !stored.is_stale) {
            return result.map(written);
        }

        source = match (attempt(pipeline, request, stored, partial, options, change).await?, source) {
            (Outcome::Committed(object), _) => return Ok(written(object)),
            (Outcome::Conflict, _) => Source::Store,
            (Outcome::NotStored(_), Source::PartOfCached(cached)) => Source::Cached(cached),
            (Outcome::NotStored(result), Source::Cached(_)) => {
                unconfirmed = Some((revision, result));
                Source::Store
            }
            (Outcome::NotStored(result), Source::Store) => return result.map(written),
        };
    }
    Err(Status::modified(&request.served.descriptor.resource, name))
}

/// The stored object by this source. `None` if the store lacks it, or if the cached one cannot be split or decoded.
async fn read<'a>(
    request: &'a ResourceRequest,
    name: &str,
    source: &Source,
) -> Result<Option<(Stored, Option<Partial<'a>>)>, Status> {
    let objects = &request.objects;
    let key = || objects.key(&request.served, &request.info.namespace, name);
    match source {
        Source::PartOfCached(cached) => {
            let speculation = request.freshness.speculate(objects, &request.served).await?;
            let Some((value, undecoded)) = Undecoded::split(&cached.value, &request.info.subresource) else {
                return Ok(None);
            };
            let stored = objects.decode(&request.served, key(), &Kv { value, ..cached.clone() }).await;
            Ok(stored.ok().map(|stored| (stored, Some(Partial { undecoded, speculation }))))
        }
        Source::Cached(cached) => {
            Ok(objects.decode(&request.served, key(), cached).await.ok().map(|stored| (stored, None)))
        }
        Source::Store => Ok(super::read_for_write(request, name).await?.map(|stored| (stored, None))),
    }
}

async fn create_absent(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    name: &str,
    options: &WriteOptions,
    change: &mut dyn ObjectUpdater,
) -> Result<Creation, Status> {
    let object = change.absent()?.ok_or_else(|| Status::not_found(&request.served.descriptor.resource, name))?;
    request.authorize_create(&pipeline.authorizer).await?;
    Box::pin(try_create(pipeline, request, object, options, None)).await
}
