//! Handles disk corruption that is detected while the member serves.
//!
//! A corrupt block fails its checksum, so a reader gets an error and never wrong data. The member therefore keeps
//! serving intact data and raises no CORRUPT alarm, which would stop writes cluster-wide. It logs the corruption, fails
//! readiness (`health.rs`), transfers leadership and stops campaigning (`store/raft/src/failover/stall.rs`).
//!
//! Reads report the corruption they hit. SST files that were too large to verify at startup are verified once in the
//! background.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, MissedTickBehavior, interval};
use xebec_store_raft::blocking;

use super::corruption;
use crate::context::Context;

/// Interval of polling for detected corruption.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a leader with a corrupt disk retries the leader transfer.
const OFFER_INTERVAL: Duration = Duration::from_secs(5);
/// Rate of background verification: a GiB per minute, which leaves the disk free for fsyncs.
const READ_BYTES_PER_SECOND: u64 = 16 << 20;
/// Bytes per verification read.
const READ_BYTES: usize = 1 << 20;
const READ_INTERVAL: Duration = Duration::from_millis(1_000 * READ_BYTES as u64 / READ_BYTES_PER_SECOND);

/// Runs background verification and corruption monitoring.
pub(super) async fn run(context: Context) {
    tokio::join!(read_through(&context), watch(&context));
}

/// Logs corruption once, and transfers leadership.
async fn watch(context: &Context) {
    let mut told = None::<Arc<str>>;
    let mut last_offer = None::<Instant>;
    loop {
        context.member.poll_tick(POLL_INTERVAL).await;
        let damage = context.member.keyspace().damage();
        if damage != told {
            tell(damage.as_deref());
            told = damage;
        }
        if told.is_some() && last_offer.is_none_or(|at| corruption::is_due(at, OFFER_INTERVAL)) {
            corruption::step_down(context).await;
            last_offer = Some(Instant::now());
        }
    }
}

fn tell(damage: Option<&str>) {
    match damage {
        Some(damage) => {
            tracing::error!(
                damage,
                "data corruption detected; remove this member, empty its data directory and add it again"
            );
        }
        None => tracing::info!("corrupt keyspace replaced by a snapshot from the leader"),
    }
}

/// Verifies the SST files that were not verified at startup.
async fn read_through(context: &Context) {
    let keyspace = context.member.keyspace().clone();
    let Ok(Some(mut unverified)) = blocking(move || keyspace.unverified()).await else { return };

    let mut reads = interval(READ_INTERVAL);
    reads.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        reads.tick().await;
        let reading = blocking(move || {
            let read = unverified.read_on(READ_BYTES);
            (unverified, read)
        });
        // Fails only when the member shuts down.
        let Ok((rest, read)) = reading.await else { return };
        unverified = rest;

        match read {
            Ok(true) => {}
            Ok(false) => {
                tracing::info!("verified all SST files present at startup");
                return;
            }
            Err(error) => tracing::warn!(%error, "failed to verify an SST file"),
        }
    }
}
