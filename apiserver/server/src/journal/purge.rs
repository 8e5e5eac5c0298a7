//! Erasing the history of one object. The order is a write to the store, so it reaches every server's journal and the backups.

use super::{Journal, Resources};
use crate::store::{Outcome, Txn};
use std::sync::Arc;
use xebec_api::Status;
use xebec_journal_core::documents::{PurgeRequest, PurgeResult};
use xebec_journal_core::{Action, Author, Bounds, PURGE_KEY};
use xebec_journal_disk::Direction;

/// The caller is an administrator.
pub(super) async fn run(journal: &Journal, author: Author, request: PurgeRequest) -> Result<PurgeResult, Status> {
    let objects = &journal.objects;
    let resources = Resources::now(objects).await;
    let key = resources.find(&request.kind)?.key(request.namespace.as_deref(), &request.name)?;
    let object = resources.object(&key).ok_or_else(|| Status::bad_request(format!("{key} is no object's key")))?;

    let changes = count_with_values(journal, key.clone()).await?;
    let exists = objects.store.get_encrypted(&[key.as_str()]).await?.pop().flatten().is_some();
    if request.dry_run {
        return Ok(PurgeResult { object, changes, exists, id: None });
    }

    let user = author.user.clone();
    let puts = vec![(objects.path(PURGE_KEY), key.into())];
    let txn = Txn { puts, author: Some(Arc::new(author)), ..Txn::default() };
    let Outcome::Committed(revision) = objects.store.commit(&txn).await? else {
        return Err(Status::internal_error("the store has refused a transaction without a compare"));
    };
    tracing::info!(%object, user, revision, "purged an object's history");

    journal.until_recorded(revision).await;
    Ok(PurgeResult { object, changes, exists, id: Some(revision) })
}

async fn count_with_values(journal: &Journal, key: String) -> Result<usize, Status> {
    let view = journal.catch_up().await?;
    view.read(move |reader| {
        let entries = reader.scan(Bounds::default(), Direction::OldestFirst);
        entries.filter(|entry| entry.key == key && entry.action != Action::Purge && !entry.is_purged).count()
    })
    .await
}
