//! Damage to this member's own disk that is found while it serves.
//!
//! Nobody is given anything wrong by it: whoever reads a damaged block notices that by its checksum, and gets an error. So it is no
//! reason to stop serving what is whole, nor to have all members refuse writes, as a CORRUPT alarm would. But the member says so and
//! does not count as ready (`health.rs`), lets another lead, and leaves elections to the others (`store/raft/src/stall.rs`).
//!
//! Whoever meets damage makes it known by that. What nobody reads is read through once after the start, where the keyspace was too
//! large for that to be done before.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, MissedTickBehavior, interval};
use xebec_store_raft::blocking;

use super::corruption;
use crate::context::Context;

/// How often is looked whether anybody has met damage.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a leader with a damaged disk looks for another that could lead.
const OFFER_INTERVAL: Duration = Duration::from_secs(5);
/// Bytes a second at which tables are read through: a gibibyte takes a minute, and fsyncs find the disk free.
const READ_BYTES_PER_SECOND: u64 = 16 << 20;
/// Bytes of them that are read at once.
const READ_BYTES: usize = 1 << 20;
const READ_INTERVAL: Duration = Duration::from_millis(1_000 * READ_BYTES as u64 / READ_BYTES_PER_SECOND);

/// Looks for damage for ever.
pub(super) async fn run(context: Context) {
    tokio::join!(read_through(&context), watch(&context));
}

/// Says what was found, once, and lets another lead.
async fn watch(context: &Context) {
    let mut looks = interval(POLL_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut told, mut last_offer) = (None::<Arc<str>>, None::<Instant>);
    loop {
        looks.tick().await;
        let damage = context.member.keyspace().damage();
        if damage != told {
            tell(damage.as_deref());
            told = damage;
        }
        if told.is_some() && last_offer.is_none_or(|at| at.elapsed() >= OFFER_INTERVAL) {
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

/// Reads through what was not read at the start.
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
        // Fails only when the member ends.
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
