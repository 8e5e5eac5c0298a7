//! Copies the journal to the backup directory and the bucket, applies the retention there, and publishes the recovery points.
//!
//! The two places do not wait for each other, and the archives' task waits for neither. The tasks share only the [`Bases`].

use std::{cell::RefCell, future::pending, time::Duration};

use anyhow::Result;
use futures::future::join_all;
use jiff::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};
use xebec_installer_core::{
    health::recovery_point::{Lag, Record},
    journal_files::Retention,
};

use super::State;
use crate::{
    backup::{
        directory::{Archive, Owner},
        journal::{self, Base, Place, Round, Shipper, StoreView},
    },
    error_text::one_line,
    machine::{records::RECOVERY_POINTS_PREFIX, store_client::StoreClient},
};

/// From one round to the next. With the 3 s in which a change reaches the journal, it leaves a file 3 s of the 10 s that a
/// restore may lose.
const ROUND_INTERVAL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_secs(8);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);
/// From one listing for the retention to the next.
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);

/// The archives that the journal's copies continue.
#[derive(Clone, Copy, Default)]
pub(super) struct Bases {
    pub directory: Option<Base>,
    /// The last one that was uploaded.
    pub bucket: Option<Base>,
    /// The store and the revision of which a copy needs an archive.
    pub wanted: Option<(u64, i64)>,
}

/// This master's copy in one place.
struct Destination {
    place: Place,
    /// The time up to which it has all changes, and why the last round has failed. `None` until it has begun.
    progress: RefCell<Option<(Timestamp, Option<String>)>>,
}

/// It never returns, which would restart the master. Without a schedule nothing would expire the copy, so none is made.
pub(super) async fn follow(state: &State) -> Result<()> {
    let State { machine, keys, .. } = state;
    let settings = &machine.config.backup;
    if settings.interval.is_zero() {
        return pending().await;
    }

    while machine.is_test_copy() {
        sleep(RETRY_PAUSE).await;
    }
    state.ready.cancelled().await;

    let store = StoreClient::local(machine)?;
    let mut places = vec![Place::directory(&settings.directory, keys)];
    places.extend(settings.s3.as_ref().map(|s3| Place::bucket(s3, keys)));
    let destinations: Vec<_> =
        places.into_iter().map(|place| Destination { place, progress: RefCell::default() }).collect();

    // What an earlier run has copied expires also if the journal is off now.
    let expiring = join_all(destinations.iter().map(|destination| destination.keep_expiring(state)));
    if journal::is_recorded(machine) {
        let shipping = join_all(destinations.iter().map(|destination| destination.keep_shipping(state, &store)));
        tokio::join!(expiring, shipping, keep_publishing(state, &store, &destinations));
    } else {
        expiring.await;
    }
    pending().await
}

impl Destination {
    fn base(&self, state: &State) -> Option<Base> {
        let bases = *state.bases.borrow();
        if self.place.is_bucket() { bases.bucket } else { bases.directory }
    }

    async fn keep_shipping(&self, state: &State, store: &StoreClient) {
        // The master's report logs why the store does not respond.
        let store_id = loop {
            match store.position().await {
                Ok((store_id, _)) => break store_id,
                Err(_) => sleep(ROUND_INTERVAL).await,
            }
        };
        let mut shipper = Shipper::new(&state.machine, &state.keys, &self.place, store_id);
        let mut was_failing = false;
        *self.progress.borrow_mut() = shipper.until().map(|until| (until, None));

        loop {
            let started = Instant::now();
            let round = shipper
                .round(self.base(state), async |revisions| StoreView::read(&state.machine, store, revisions).await.ok())
                .await;

            if let Ok(Round::NeedsArchive(revision)) = round {
                state.bases.send_modify(|bases| bases.wanted = bases.wanted.max(Some((store_id, revision))));
            }
            let (next, failure) = match round {
                Ok(Round::More) => (started, None),
                Ok(Round::Done | Round::NeedsArchive(0)) => (started + ROUND_INTERVAL, None),
                Ok(Round::NeedsArchive(_)) => {
                    (started + ROUND_INTERVAL, Some("the journal has a gap, and waits for the next archive".to_owned()))
                }
                Err(failure) => (Instant::now() + RETRY_PAUSE, Some(one_line(&failure))),
            };

            if let Some(error) = failure.as_deref()
                && !was_failing
            {
                tracing::warn!(place = self.place.label, error, "failed to back up the journal; retrying");
            }
            was_failing = failure.is_some();
            *self.progress.borrow_mut() = shipper.until().map(|until| (until, failure));
            sleep_until(next).await;
        }
    }

    /// A bucket that fails is asked again only after the next archive: its credentials may not allow listing or deleting.
    async fn keep_expiring(&self, state: &State) {
        let mut refused_at = None;
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let base = self.base(state);
            if base.is_none() || base == refused_at {
                continue;
            }

            if let Err(error) = self.expire(state).await {
                refused_at = base.filter(|_| self.place.is_bucket());
                tracing::warn!(
                    place = self.place.label,
                    error = one_line(&error),
                    "failed to delete old files of the journal"
                );
            }
        }
    }

    async fn expire(&self, state: &State) -> Result<()> {
        let owner = Owner::of(&state.machine);
        let archives = self.place.archives().await?.into_iter().filter_map(|path| Archive::parse(&owner, path));
        let scheduled = archives.filter(|archive| archive.is_scheduled && archive.taken <= Timestamp::now());
        let retention = Retention {
            master: owner.master.clone(),
            members: state.cluster.borrow().members.iter().map(|member| member.name.clone()).collect(),
            archives: scheduled.map(|archive| archive.taken).collect(),
            retain: state.machine.config.backup.retain.get(),
        };
        self.place.expire(&retention).await
    }
}

async fn keep_publishing(state: &State, store: &StoreClient, destinations: &[Destination]) {
    let key = format!("{RECOVERY_POINTS_PREFIX}{}", state.machine.installation.name);
    let started = Timestamp::now();
    let mut published = None;

    loop {
        sleep(PUBLISH_INTERVAL).await;
        let lag = |destination: &Destination| {
            let (until, error) = destination.progress.borrow().clone()?;
            Some((destination.place.label.clone(), Lag::of(until, error.as_deref(), started, Timestamp::now())))
        };
        let record = Record { run_id: state.run_id.clone(), places: destinations.iter().filter_map(lag).collect() };
        if published.as_ref() == Some(&record) {
            continue;
        }

        // After a failure it is unknown which record the store has.
        let write = async { store.put(&key, serde_json::to_vec(&record)?).await };
        let written = write.await;
        published = match written {
            Ok(()) => Some(record),
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "failed to publish the recovery point; retrying");
                None
            }
        };
    }
}
