//! What a member does for itself, unasked: compaction, space, and whether its data is what the others have.

mod auto_compaction;
mod corruption;
mod damage;
mod nospace;
mod space;

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::interval;
use tokio_util::sync::CancellationToken;
use xebec_store_core::ReadView;
use xebec_store_raft::{Member, blocking};

use crate::{Error, Flags, context::Context};

pub(crate) use auto_compaction::Compaction;
pub(crate) use corruption::run as compare;

/// From one look for lists that answer nobody any more to the next.
const LISTS_INTERVAL: Duration = Duration::from_secs(10);

/// What the services must know of it.
#[derive(Debug)]
pub(crate) struct Health {
    /// This member's data contradicts the others', or itself: it answers no one any more.
    corrupt: CancellationToken,
    /// Its alarm stood when it was started, and may have been taken back by what it has not applied yet.
    suspect: AtomicBool,
    /// This member has no space: the NOSPACE alarm in its name is its own to take back when there is some.
    no_space_raised: AtomicBool,
    /// Bytes of living data when that was for want of quota; `u64::MAX` for want of disk.
    full_at_bytes: AtomicU64,
    /// Space is being given back to the file system right now.
    reclaiming: AtomicBool,
    /// Bytes that one deletion may take, as the disk was when it was last looked at.
    spare_bytes: AtomicU64,
    /// Bytes that may be written before NOSPACE is raised, as of then; `u64::MAX` before the first look.
    available_bytes: AtomicU64,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            corrupt: CancellationToken::new(),
            suspect: AtomicBool::new(false),
            no_space_raised: AtomicBool::new(false),
            full_at_bytes: AtomicU64::new(u64::MAX),
            reclaiming: AtomicBool::new(false),
            spare_bytes: AtomicU64::new(u64::MAX),
            available_bytes: AtomicU64::new(u64::MAX),
        }
    }
}

impl Health {
    pub fn is_corrupt(&self) -> bool {
        self.corrupt.is_cancelled()
    }

    /// Whether it may be, so that nobody is served until that is known.
    pub fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    /// Cancelled once that is known.
    pub fn corrupt(&self) -> &CancellationToken {
        &self.corrupt
    }

    /// This member's disk lacks room, for which it raises NOSPACE, or the leader does in its name.
    pub fn note_no_space(&self) {
        self.note_full_at(u64::MAX);
    }

    /// This member raises NOSPACE for want of quota, with so many bytes of living data.
    pub fn note_full_at(&self, live_bytes: u64) {
        self.full_at_bytes.store(live_bytes, Ordering::Relaxed);
        self.no_space_raised.store(true, Ordering::Relaxed);
    }

    pub fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that may be written before the disk counts as full, once it was looked at.
    pub fn available_bytes(&self) -> Option<u64> {
        Some(self.available_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    /// Whether it counts as full.
    pub fn is_disk_full(&self) -> bool {
        self.available_bytes() == Some(0)
    }

    /// Whether space is being given back to the file system right now.
    pub fn is_reclaiming(&self) -> bool {
        self.reclaiming.load(Ordering::Relaxed)
    }
}

/// Starts the member's background; it ends with the member.
pub(crate) fn spawn(context: &Context, flags: &Flags) {
    let stopped = context.member.stopped().clone();
    let (for_space, for_compaction, for_corruption) = (context.clone(), context.clone(), context.clone());
    let (for_damage, for_lists) = (context.clone(), context.clone());
    let data_dir = flags.data_dir();
    let upkeep = flags.upkeep.clone();
    let checker = corruption::run(for_corruption, upkeep.corrupt_check_time);
    tokio::spawn(async move {
        tokio::select! {
            () = stopped.cancelled() => {}
            ((), (), (), (), ()) = async {
                tokio::join!(
                    space::run(for_space, data_dir),
                    auto_compaction::run(for_compaction, upkeep.compaction()),
                    checker,
                    damage::run(for_damage),
                    forget_lists(for_lists),
                )
            } => {}
        }
    });
}

/// Gives back the memory of lists that too much was written after for them to answer anybody.
async fn forget_lists(context: Context) {
    let mut looks = interval(LISTS_INTERVAL);
    loop {
        looks.tick().await;
        context.lists.forget_outdated(context.member.keyspace().view().current_revision());
    }
}

/// With `--initial-corrupt-check`, reads the keyspace through before anybody is served.
pub(crate) async fn initial_check(member: &Member, flags: &Flags) -> Result<(), Error> {
    if !flags.upkeep.initial_corrupt_check && !flags.feature_gates.initial_corrupt_check() {
        return Ok(());
    }
    let keyspace = member.keyspace().clone();
    let scrubbed = blocking(move || keyspace.scrub()).await.map_err(|error| Error::Stopped(error.to_string()))?;
    match scrubbed {
        Ok(scrub) if scrub.kept == scrub.found => Ok(()),
        Ok(scrub) => Err(Error::Stopped(corruption::explain(&scrub))),
        Err(error) => Err(Error::Stopped(error.to_string())),
    }
}

/// Gives space back to the file system in the background; at once if that is going on already.
pub(crate) fn reclaim(context: &Context) {
    if context.health.reclaiming.swap(true, Ordering::AcqRel) {
        return;
    }
    let (keyspace, health) = (context.member.keyspace().clone(), context.health.clone());
    tokio::task::spawn_blocking(move || {
        keyspace.reclaim();
        tracing::info!("reclaimed disk space");
        health.reclaiming.store(false, Ordering::Release);
    });
}
