//! Applies the [retention](crate::backup::retention) to the directory and the bucket, and publishes what it only names.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use jiff::Timestamp;

use super::State;
use crate::{
    backup::{
        bucket::{Bucket, is_denied},
        directory::{Directory, Owner},
        retention::{Plan, Retention},
    },
    machine::{
        records::{OLD_ARCHIVES_PREFIX, RETENTION_START_KEY},
        store_client::StoreClient,
    },
};

/// By directory or bucket, the former masters.
pub(crate) type OldArchives = BTreeMap<String, BTreeSet<String>>;

pub(super) struct Expiry<'a> {
    state: &'a State,
    store: StoreClient,
    start: Option<Timestamp>,
    found: OldArchives,
    published: Option<OldArchives>,
}

impl<'a> Expiry<'a> {
    pub fn new(state: &'a State) -> Result<Self> {
        let store = StoreClient::local(&state.machine)?;
        Ok(Self { state, store, start: None, found: OldArchives::new(), published: None })
    }

    /// Reads the start of the retention, and publishes what has changed. A failure holds up no backup.
    pub async fn exchange(&mut self) {
        if let Err(error) = self.try_exchange().await {
            tracing::debug!(error = format!("{error:#}"), "failed to record the retention of backups; retrying");
        }
    }

    async fn try_exchange(&mut self) -> Result<()> {
        if self.start.is_none() {
            // Archives' names have whole seconds.
            let now = serde_json::to_vec(&Timestamp::from_second(Timestamp::now().as_second())?)?;
            self.store.compare_and_put(RETENTION_START_KEY, 0, now, 0).await?;
            self.start = Some(self.store.get_json(RETENTION_START_KEY).await?.context("the key is gone")?);
        }

        if self.published.as_ref() != Some(&self.found) {
            let key = format!("{OLD_ARCHIVES_PREFIX}{}", self.state.machine.installation.name);
            match self.found.is_empty() {
                true => self.store.delete(&key).await.map(drop)?,
                false => self.store.put(&key, serde_json::to_vec(&self.found)?).await?,
            }
            self.published = Some(self.found.clone());
        }
        Ok(())
    }

    /// Returns the expired archives.
    fn plan(&mut self, owner: &Owner, place: String, paths: &[PathBuf]) -> Vec<PathBuf> {
        let retention = Retention {
            owner: owner.clone(),
            retain: self.state.machine.config.backup.retain.get(),
            members: self.state.cluster.borrow().members.iter().map(|member| member.name.clone()).collect(),
            start: self.start,
            now: Timestamp::now(),
        };

        let Plan { expired, inherited_from } = retention.plan(paths);
        if inherited_from.is_empty() {
            self.found.remove(&place);
        } else {
            self.found.insert(place, inherited_from);
        }
        expired
    }

    /// Deletes only after a backup, and never the archive `newest` that it has made.
    pub async fn of_directory(&mut self, directory: &Directory, newest: Option<&Path>) -> Result<()> {
        let place = self.state.machine.config.backup.directory.display().to_string();
        let expired = self.plan(&directory.owner, place, &directory.paths().await?);

        let Some(newest) = newest else { return Ok(()) };
        for old in expired.into_iter().filter(|old| old != newest) {
            directory.remove(old).await?;
        }
        Ok(())
    }

    /// Whether `status` names archives in this place.
    pub fn has_old_archives(&self, place: &str) -> bool {
        self.found.contains_key(place)
    }

    pub async fn of_bucket(&mut self, bucket: &Bucket, owner: &Owner, newest: &Path) -> Result<()> {
        // The bucket has just taken an archive, so the permission is what lacks. The library does not tell.
        let names = match bucket.list().await {
            Ok(names) => names,
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to list the bucket; only its lifecycle rules delete archives"
                );
                return Ok(());
            }
        };

        let expired = self.plan(owner, bucket.url.clone(), &names);
        delete(bucket, expired.iter().filter(|old| !newest.ends_with(old))).await
    }
}

async fn delete(bucket: &Bucket, names: impl Iterator<Item = &PathBuf>) -> Result<()> {
    for name in names {
        match bucket.delete(name).await {
            Err(error) if is_denied(&error) => {
                tracing::warn!(
                    url = bucket.url,
                    "failed to delete from the bucket; only its lifecycle rules delete archives"
                );
                break;
            }
            deleted => deleted?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::fake_s3::{FakeS3, Policy};

    #[tokio::test]
    async fn a_bucket_that_refuses_deletions_fails_no_backup() {
        for (policy, left) in [(Policy::Open, 0), (Policy::Locked, 1)] {
            let service = FakeS3::start(policy).await;
            service.put("old");

            let bucket = Bucket::open(&service.settings).unwrap();
            delete(&bucket, bucket.list().await.unwrap().iter()).await.unwrap();
            assert_eq!(service.keys().len(), left, "{policy:?}");
        }
    }
}
