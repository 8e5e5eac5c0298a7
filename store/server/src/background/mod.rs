//! Background tasks: auto-compaction, disk space monitoring and corruption checks.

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

/// Interval of evicting outdated entries from the list cache.
const LISTS_INTERVAL: Duration = Duration::from_secs(10);

/// The background tasks' findings, as the services need them.
#[derive(Debug)]
pub(crate) struct Health {
    /// Cancelled when this member's data is found corrupt. It then serves no clients.
    corrupt: CancellationToken,
    /// The CORRUPT alarm was active at startup, and entries not yet applied may have disarmed it.
    suspect: AtomicBool,
    /// This member ran out of space, and clears its own NOSPACE alarm when space returns.
    no_space_raised: AtomicBool,
    /// Live bytes when the quota was exceeded; `u64::MAX` if the disk was full.
    full_at_bytes: AtomicU64,
    /// Whether disk space is being reclaimed.
    reclaiming: AtomicBool,
    /// Disk space that one deletion may use, as of the last measurement.
    spare_bytes: AtomicU64,
    /// Bytes that may be written before NOSPACE, as of the last measurement; `u64::MAX` before the first.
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

    /// Whether the data may be corrupt. Clients are not served until that is resolved.
    pub fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    /// Cancelled when the data is found corrupt.
    pub fn corrupt(&self) -> &CancellationToken {
        &self.corrupt
    }

    /// Records that this member's disk is full, for which it or the leader raises NOSPACE.
    pub fn note_no_space(&self) {
        self.note_full_at(u64::MAX);
    }

    /// Records that this member raises NOSPACE because `live_bytes` reached the quota.
    pub fn note_full_at(&self, live_bytes: u64) {
        self.full_at_bytes.store(live_bytes, Ordering::Relaxed);
        self.no_space_raised.store(true, Ordering::Relaxed);
    }

    pub fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that may be written before the disk counts as full; `None` before the first measurement.
    pub fn available_bytes(&self) -> Option<u64> {
        Some(self.available_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    /// Whether the disk counts as full.
    pub fn is_disk_full(&self) -> bool {
        self.available_bytes() == Some(0)
    }

    /// Whether disk space is being reclaimed.
    pub fn is_reclaiming(&self) -> bool {
        self.reclaiming.load(Ordering::Relaxed)
    }
}

/// Starts the background tasks. They stop with the member.
pub(crate) fn spawn(context: &Context, flags: &Flags) {
    let stopped = context.member.stopped().clone();
    let for_space = context.clone();
    let for_compaction = context.clone();
    let for_corruption = context.clone();
    let for_damage = context.clone();
    let for_lists = context.clone();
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

/// Periodically evicts outdated entries from the list cache.
async fn forget_lists(context: Context) {
    let mut looks = interval(LISTS_INTERVAL);
    loop {
        looks.tick().await;
        context.lists.forget_outdated(context.member.keyspace().view().current_revision());
    }
}

/// With `--initial-corrupt-check`, verifies the live keys before clients are served.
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

/// Reclaims disk space in the background; does nothing if that is already running.
pub(crate) fn reclaim(context: &Context) {
    if context.health.reclaiming.swap(true, Ordering::AcqRel) {
        return;
    }
    let keyspace = context.member.keyspace().clone();
    let health = context.health.clone();
    tokio::task::spawn_blocking(move || {
        keyspace.reclaim();
        tracing::info!("reclaimed disk space");
        health.reclaiming.store(false, Ordering::Release);
    });
}
