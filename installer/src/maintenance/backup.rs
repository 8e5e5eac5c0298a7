//! Scheduled backups, their upload and their retention.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};

use super::State;
use crate::{
    backup::{
        self, Kind,
        bucket::Bucket,
        directory::{Archive, Directory},
        missing_keys,
    },
    machine::Machine,
};

/// Time between listings of the directory. The schedule follows the wall clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed backup doubles up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Takes a backup whenever the newest scheduled one is older than the interval. A test copy takes none.
pub(super) async fn on_schedule(state: &State) -> Result<()> {
    let machine = &state.machine;
    // Nor does it upload or expire the archives that it finds, which are the live cluster's.
    while machine.is_test_copy() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let directory = Directory::of(machine);
    // For the first report. A failure is reported below.
    list(state, &directory).await.ok();
    state.ready.cancelled().await;

    let mut uploaded = None;
    let mut pause = CHECK_INTERVAL;

    loop {
        let listed = list(state, &directory).await;
        let is_listed = listed.is_ok();
        let attempt = async {
            let mut archives = listed?;
            if is_due(&archives, machine.config.backup.interval, Timestamp::now()) {
                take_and_expire(machine, &directory).await?;
                archives = list(state, &directory).await?;
            }
            upload_newest(machine, &directory, &archives, &mut uploaded).await
        };

        let error = attempt.await.err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            tracing::error!(error, "failed to take a backup; retrying");
        }
        // A listing costs nothing, so the return of a mount is noticed at once.
        pause = if error.is_some() && is_listed { RETRY_PAUSE_MAX.min(pause * 2) } else { CHECK_INTERVAL };
        state.report().backup_error = error.or_else(|| Some(missing_keys::check_newest(machine).err()?.to_string()));
        tokio::time::sleep(pause).await;
    }
}

/// The archives that are not from the future. Also reports the newest, which may be a manual one.
async fn list(state: &State, directory: &Directory) -> Result<Vec<Archive>> {
    let mut archives = directory.list().await?;
    archives.retain(|archive| archive.taken <= Timestamp::now());
    state.report().last_backup = archives.last().map(|archive| archive.taken);
    Ok(archives)
}

async fn take_and_expire(machine: &Machine, directory: &Directory) -> Result<()> {
    let path = backup::take(machine, directory, Kind::Scheduled).await?;
    tracing::info!(path = %path.display(), "backup taken and verified");

    for old in expired(&directory.list().await?, machine.config.backup.retain.get()).filter(|old| *old != path) {
        directory.remove(old.to_owned()).await?;
    }
    Ok(())
}

/// Copies the newest scheduled archive to the bucket, and applies the retention there. `uploaded` remembers that it is done.
async fn upload_newest(
    machine: &Machine,
    directory: &Directory,
    local: &[Archive],
    uploaded: &mut Option<PathBuf>,
) -> Result<()> {
    let settings = &machine.config.backup;
    let Some(s3) = &settings.s3 else { return Ok(()) };
    let newest = local.iter().rfind(|archive| archive.is_scheduled);
    let Some(newest) = newest.filter(|newest| uploaded.as_ref() != Some(&newest.path)) else { return Ok(()) };

    let bucket = Bucket::open(s3)?;
    if !bucket.list().await?.iter().any(|name| newest.path.ends_with(name)) {
        bucket.upload_from(directory, &newest.path, Kind::Scheduled.staging_dir(machine)).await?;
        tracing::info!(url = s3.url, "backup uploaded");
    }

    let names = bucket.list().await?.into_iter();
    let mut remote: Vec<_> = names.filter_map(|name| Archive::parse(&directory.owner, name)).collect();
    remote.sort();
    for old in expired(&remote, settings.retain.get()).filter(|old| !newest.path.ends_with(old)) {
        bucket.delete(old).await?;
    }
    *uploaded = Some(newest.path.clone());
    Ok(())
}

/// Archives from the future, taken under a wrong clock, do not put off the next one.
fn is_due(archives: &[Archive], interval: SignedDuration, now: Timestamp) -> bool {
    let is_recent = |archive: &Archive| archive.is_scheduled && now.duration_since(archive.taken).abs() < interval;
    !interval.is_zero() && !archives.iter().any(is_recent)
}

fn expired(archives: &[Archive], retain: usize) -> impl Iterator<Item = &Path> {
    archives.iter().rev().filter(|archive| archive.is_scheduled).skip(retain).map(|archive| archive.path.as_path())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_m1(names: &[&str]) -> Vec<Archive> {
        let owner = backup::directory::Owner { master: "m1".into(), cluster: "0a1b2c3d".into() };
        names.iter().filter_map(|name| Archive::parse(&owner, name.into())).collect()
    }

    #[test]
    fn retention_deletes_only_this_masters_oldest_scheduled_archives() {
        let archives = of_m1(&[
            "m1-manual-20260101T000000Z.tar.gz",
            "m10-scheduled-20260101T000000Z.tar.gz",
            "m1-b-scheduled-20260101T000000Z.tar.gz",
            "m1-scheduled-20260101T000000Z.tar.gz.keep",
            "m1-scheduled-20260101T000000Z-ffffffff.tar.gz",
            "m1-scheduled-20260102T000000Z.tar.gz",
            "m1-scheduled-20260103T000000Z-0a1b2c3d.tar.gz.age",
            "m1-scheduled-20260104T000000Z.tar.gz",
        ]);
        assert_eq!(expired(&archives, 2).collect::<Vec<_>>(), [Path::new("m1-scheduled-20260102T000000Z.tar.gz")]);
    }

    #[test]
    fn a_backup_is_due_an_interval_after_the_last_scheduled_one() {
        let archives = of_m1(&[
            "m1-scheduled-20260101T000000Z.tar.gz",
            "m1-manual-20260101T050000Z.tar.gz",
            "m1-scheduled-20300101T000000Z.tar.gz",
        ]);
        let due = |hours, now: &str| is_due(&archives, SignedDuration::from_hours(hours), now.parse().unwrap());
        assert!(!due(6, "2026-01-01T05:59:59Z") && due(6, "2026-01-01T06:00:00Z") && !due(0, "2027-01-01T00:00:00Z"));
    }
}
