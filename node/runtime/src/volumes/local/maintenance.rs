//! Keeps a node's directories in step with its PersistentVolumes, and erases the deleted ones.
//!
//! The caches only say when to look. Whatever is done is planned again from a consistent read, and a deletion is confirmed at the
//! version that was read. If an administrator changes the volume in between, that fails, and the next pass moves the directory back.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_api::typed::local_volume::{handle, is_to_be_deleted};
use xebec_client::{Cache, EventType, Recorder, failure};
use xebec_node_core::{
    eviction::Policy,
    local_volume::{Deleted, Observed, Step},
    validate::path_component,
};

use super::{LocalVolumes, dirs::LocalDirs, own_volumes};
use crate::volumes::{api_error, mount_table};

/// Bounds of the time between two passes. A change of a volume ends the wait.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(30);
/// Time for which a disk that is short of space waits for the masters.
const SHORTAGE_READ_MAX: Duration = Duration::from_secs(2);

impl LocalVolumes {
    /// Runs until it is dropped. `own` has only this node's Node.
    pub(crate) async fn maintain(&self, own: &Cache<Node>, recorder: Option<&Recorder>) {
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let changed = Arc::new(Notify::new());
        let cache = OnceLock::new();

        let watching = async {
            let wake = changed.clone();
            let volumes = self.api.watch(stop).await;
            volumes.synced().await;
            cache.get_or_init(|| volumes).on_change(move |_| wake.notify_one());
        };

        let passes = async {
            let (started_at, started) = (Timestamp::now(), Instant::now());
            loop {
                // A wall clock that jumps ahead must not erase anything early.
                let now = Timestamp::now().min(started_at + started.elapsed());
                let cached = cache.get().map(Cache::list);
                let pause = match self.pass(cached, own_volumes::orders(own), now, recorder).await {
                    Ok(()) => PAUSE_MAX,
                    Err(error) => {
                        tracing::warn!(%error, "failed to maintain local volumes; retrying");
                        RETRY
                    }
                };

                tokio::time::sleep(PAUSE_MIN).await;
                tokio::time::timeout(pause - PAUSE_MIN, changed.notified()).await.ok();
            }
        };
        tokio::join!(watching, passes);
    }

    /// One directory's failure holds up no other. Returns the first error.
    pub(super) async fn pass(
        &self,
        cached: Option<Vec<Arc<PersistentVolume>>>,
        orders: Vec<String>,
        now: Timestamp,
        recorder: Option<&Recorder>,
    ) -> io::Result<()> {
        let guess = self.observe(cached, orders)?;
        let has_work = !guess.orders.is_empty()
            || !guess.plan().is_empty()
            || !guess.expired(self.retention, now).is_empty()
            || !self.dirs.partly_erased()?.is_empty();
        if !has_work {
            return Ok(());
        }

        let observed = self.observe_live(guess.orders).await?;
        for volume in observed.volumes.iter().filter(|volume| is_to_be_deleted(volume) && observed.has_lost(volume)) {
            report_nothing_to_delete(recorder, volume);
        }

        let mut result = Ok(());
        for (name, steps) in observed.plan() {
            if let Err(error) = self.carry_out(&name, steps).await {
                if let Some(recorder) = recorder {
                    report(recorder, &observed, &name, &error);
                }
                result = result.and(Err(io::Error::other(format!("volume {name}: {error}"))));
            }
        }
        result.and(self.erase_while(observed.expired(self.retention, now), |_| true).await)
    }

    fn observe(&self, volumes: Option<Vec<Arc<PersistentVolume>>>, orders: Vec<String>) -> io::Result<Observed> {
        let present = self.dirs.present()?;
        Ok(Observed {
            is_listed: volumes.is_some(),
            volumes: volumes.unwrap_or_default(),
            orders,
            in_use: present.iter().filter(|name| self.records.is_in_use(&self.dirs.path(name))).cloned().collect(),
            present,
            deleted: self.dirs.deleted()?,
        })
    }

    async fn observe_live(&self, orders: Vec<String>) -> io::Result<Observed> {
        if let Some(listed) = self.api.list().await.map_err(api_error::into_io)? {
            return self.observe(Some(listed), orders);
        }

        // A provisioned volume is named as its handle. It can be read if it is bound again, and has a pod here.
        let mut volumes = Vec::new();
        for handle in &orders {
            match self.api.get(handle).await {
                Ok(volume) => volumes.push(Arc::new(volume)),
                Err(error) if failure::is_forbidden(&error) || failure::is_not_found(&error) => {}
                Err(error) => return Err(api_error::into_io(error)),
            }
        }
        Ok(Observed { volumes, ..self.observe(None, orders)? })
    }

    async fn carry_out(&self, name: &str, steps: Vec<Step>) -> io::Result<()> {
        let _guard = self.locks.lock(name.to_owned()).await;
        for step in steps {
            match step {
                // A pod has mounted it since the plan was made.
                Step::MoveAside if self.records.is_in_use(&self.dirs.path(name)) => return Ok(()),
                Step::MoveAside => self.dirs.move_aside(name, Timestamp::now())?,
                Step::MoveBack => self.dirs.move_back(name)?,
                Step::Record(volume, record) => match self.api.record(&volume, record).await {
                    // That change starts the next pass.
                    Err(error) if failure::is_conflict(&error) || failure::is_not_found(&error) => return Ok(()),
                    written => written.map_err(api_error::into_io)?,
                },
                Step::RemoveOrder(handle) => self.api.remove_order(&handle).await.map_err(api_error::into_io)?,
            }
        }
        Ok(())
    }

    /// Erases deleted volumes, the oldest first, until their disk is well above the thresholds of `policy`. The erasure goes on
    /// if this is dropped.
    pub(crate) async fn make_room(&self, policy: &Policy) -> io::Result<()> {
        if !self.dirs.is_short_of_space(policy) {
            return Ok(());
        }
        if self.dirs.deleted()?.is_empty() && self.dirs.partly_erased()?.is_empty() {
            return Ok(());
        }

        // Without the masters it goes on: each of these volumes was deleted, and the alternative is to evict pods.
        let listed = tokio::time::timeout(SHORTAGE_READ_MAX, self.api.list()).await;
        let observed = self.observe(listed.ok().and_then(Result::ok).flatten(), Vec::new())?;

        let policy = policy.clone();
        let is_needed = move |dirs: &LocalDirs| {
            let is_short = dirs.is_short_of_space(&policy);
            if is_short {
                tracing::warn!("the disk of local volumes is short of space; erasing a deleted one before its time");
            }
            is_short
        };
        self.erase_while(observed.erasable(), is_needed).await
    }

    /// Completes earlier erasures, and then erases these in turn. Returns the first error.
    async fn erase_while(
        &self,
        all: Vec<Deleted>,
        is_needed: impl Fn(&LocalDirs) -> bool + Send + 'static,
    ) -> io::Result<()> {
        let turn = self.erasing.clone().lock_owned().await;
        let dirs = self.dirs.clone();
        let erasing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let mut result = Ok(());
            for rest in dirs.partly_erased()? {
                result = result.and(mount_table::remove_tree(&rest));
            }
            for deleted in all.iter().take_while(|_| is_needed(&dirs)) {
                result = result.and(dirs.erase(deleted));
            }
            result
        });
        erasing.await?
    }
}

/// The deletion is confirmed all the same, or the volumes of a reinstalled node could never go.
fn report_nothing_to_delete(recorder: Option<&Recorder>, volume: &PersistentVolume) {
    tracing::warn!(volume = handle(volume), "the directory of a deleted local volume is missing; nothing was erased");
    if let Some(recorder) = recorder {
        let message = "The node has no directory of this volume. If its disk is not mounted, the data stays there.";
        recorder.event(volume, EventType::Warning, "VolumeFailedDelete", message.to_owned());
    }
}

/// An Event for each volume of the directory `name`, since an admission policy can refuse its record for ever.
fn report(recorder: &Recorder, observed: &Observed, name: &str, error: &io::Error) {
    for volume in observed.volumes.iter().filter(|volume| handle(volume).is_some_and(|own| path_component(own) == name))
    {
        let (reason, task) = if is_to_be_deleted(volume) {
            ("VolumeFailedDelete", "delete the volume, or to confirm that")
        } else {
            ("VolumeFailedRecord", "restore the volume's directory, or to record that it exists")
        };
        recorder.event(&**volume, EventType::Warning, reason, format!("The node failed to {task}: {error}"));
    }
}
