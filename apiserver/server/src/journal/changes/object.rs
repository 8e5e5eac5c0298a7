//! An object as it was at a moment.
//!
//! The version of a moment is the earlier value of the object's next change, or the stored object if there was none. So it is
//! known also if it was written before the journal began, or in a gap. Only if the next change is missing is the last one
//! before the moment looked for.

use super::source::{Limit, Source, with_source};
use super::viewer::Viewer;
use crate::authz::Authorizer;
use crate::journal::{Journal, Resources};
use crate::store::Kv;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{GroupResource, Status, meta};
use xebec_apiserver_core::User;
use xebec_journal_core::documents::{ObjectQuery, ObjectVersion, Unreadable};
use xebec_journal_core::{Action, Bounds, Entry, redact_object};
use xebec_journal_disk::Direction;

/// The time for which the index is searched.
const SEARCH_TIME: Duration = Duration::from_secs(30);

/// An object at `query.at`, without a Secret's values.
///
/// # Errors
/// 403 without the permission, 400 for an unknown resource, 503 if the store or a KMS plugin fails, and 504 if the search takes
/// too long.
pub async fn object(
    journal: &Arc<Journal>,
    authorizer: &Arc<Authorizer>,
    user: &User,
    query: ObjectQuery,
) -> Result<ObjectVersion, Status> {
    let objects = &journal.objects;
    let resources = Resources::now(objects).await;
    let resource = resources.find(&query.kind);

    // Only a reader is told whether the resource exists.
    let is_namespace = resource.as_ref().is_ok_and(|resource| resource.prefix == objects.path("namespaces/"));
    let scope = if is_namespace { Some(query.name.as_str()) } else { query.namespace.as_deref() };
    let viewer = Viewer::admit(journal, authorizer, user, scope).await?;

    let key = resource?.key(query.namespace.as_deref(), &query.name)?;
    let object = resources.object(&key).ok_or_else(|| Status::bad_request("the journal has no such resource"))?;
    if !viewer.may_read(&object).await? {
        let why = format!("User {:?} cannot list this resource, and so cannot see its history", user.name);
        return Err(Status::forbidden(&GroupResource::new(&object.group, &object.resource), &object.name, &why));
    }
    if query.at < viewer.since {
        return Ok(ObjectVersion::default());
    }

    // Read first, so that the journal has every change that led to it.
    let live = objects.store.get_encrypted(&[key.as_str()]).await?.pop().flatten();
    let view = journal.catch_up().await?;
    let at = query.at;
    let Found { version, doubtful } = with_source(journal, &view, resources, viewer, move |source| {
        let revision = source.reader.revision_at(at);
        find(source, &key, revision, live.as_ref())
    })
    .await?;

    // In a gap the moment has no exact revision.
    let mut gaps = view.gaps(&Bounds { since: Some(at), until: Some(at), ..Bounds::default() });
    for gap in doubtful.iter().flat_map(|bounds| view.gaps(bounds)) {
        if !gaps.contains(&gap) {
            gaps.push(gap);
        }
    }

    let Some(version) = version else { return Ok(ObjectVersion { gaps, ..ObjectVersion::default() }) };
    let mut value = match version {
        Ok(value) => value,
        Err(why) => return Ok(ObjectVersion { object: None, unreadable: Some(why), gaps }),
    };
    if !query.show_managed_fields {
        meta::remove(&mut value, &["metadata", "managedFields"]);
    }
    redact_object(&object, &mut value);
    Ok(ObjectVersion { object: Some(value), unreadable: None, gaps })
}

struct Found {
    /// `None` if the object did not exist.
    version: Option<Result<Value, Unreadable>>,
    /// The revisions in which a gap may hide another version.
    doubtful: Option<Bounds>,
}

/// The object at `revision`. `live` is what the store has now, not decrypted.
fn find(source: &mut Source<'_>, key: &str, revision: i64, live: Option<&Kv>) -> Result<Found, Status> {
    if let Some(live) = live.filter(|live| live.mod_revision <= revision) {
        return Ok(Found { version: Some(source.decode(key, Some(&live.value))?), doubtful: None });
    }

    let limit = source.limit(usize::MAX, SEARCH_TIME);
    let later = Bounds { first_revision: Some(revision + 1), ..Bounds::default() };
    let next = first_change(source, key, later, Direction::OldestFirst, limit)?;
    if let Some(next) = next.as_ref().filter(|next| (1..=revision).contains(&next.previous_revision)) {
        let versions = source.versions(next)?;
        let version = versions.before.ok_or(versions.unreadable.unwrap_or(Unreadable::Lost));
        return Ok(Found { version: Some(version), doubtful: None });
    }

    let has_existed = match &next {
        Some(next) => next.action != Action::Create,
        None => live.is_some_and(|live| live.create_revision <= revision),
    };
    let until_next = Bounds { last_revision: next.map(|next| next.revision), ..later };
    if !has_existed && source.reader.coverage().touching(&until_next).is_empty() {
        return Ok(Found { version: None, doubtful: Some(until_next) });
    }

    let earlier = Bounds { last_revision: Some(revision), ..Bounds::default() };
    let Some(last) = first_change(source, key, earlier, Direction::NewestFirst, limit)? else {
        return Ok(Found { version: has_existed.then_some(Err(Unreadable::Lost)), doubtful: Some(until_next) });
    };
    let versions = source.versions(&last)?;
    let version = versions.after.ok_or(versions.unreadable.unwrap_or(Unreadable::Lost));
    let doubtful = Some(Bounds::revisions(last.revision, revision));
    Ok(Found { version: (last.action != Action::Delete).then_some(version), doubtful })
}

fn first_change(
    source: &mut Source<'_>,
    key: &str,
    bounds: Bounds,
    direction: Direction,
    limit: Limit,
) -> Result<Option<Entry>, Status> {
    let reader = source.reader;
    for entry in reader.scan(bounds, direction) {
        if entry.key == key && entry.action != Action::Purge {
            return Ok(Some(entry));
        }
        if source.step(limit) {
            let message = "the journal was searched for too long; give a time just before the object's next change";
            return Err(Status::timeout(message, 0));
        }
    }
    Ok(None)
}
