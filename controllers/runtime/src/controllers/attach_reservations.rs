//! A disk's reservation for the node whose VolumeAttachment is being created.
//!
//! A reservation normally ends when the cache shows the attachment. After a creation that failed there is no such event, and the
//! request may yet have been committed. So the reservation ends after a time, and only once the cache has caught up.

use std::{collections::hash_map::Entry, time::Duration};

use tokio::time::Instant;
use xebec_controllers_core::{
    Action,
    attach_detach::{self, Needed, Observed},
};

use crate::context::{Context, DiskReservation};

/// How long a volume stays reserved for a node.
const RESERVED_MAX: Duration = Duration::from_secs(30);

/// Reserves the disk for `node`, or notes in `needed` that another node has it.
pub(super) fn claim(entry: Entry<'_, String, DiskReservation>, node: &str, needed: &mut Needed) {
    let is_exclusive = attach_detach::is_exclusive(&needed.volume);
    let reservation = entry.or_insert(DiskReservation { node: node.to_owned(), since: Instant::now(), is_exclusive });
    if reservation.node != node {
        needed.is_attached_elsewhere = true;
        needed.is_held_by_other_volume = true;
        needed.is_held_exclusively = reservation.is_exclusive;
    }
}

/// Ends the reservations that have run out.
pub(super) async fn expire(context: &Context) {
    let now = Instant::now();
    let is_running = |reservation: &DiskReservation| now - reservation.since < RESERVED_MAX;
    if context.term.lock().attaching.values().all(is_running) {
        return;
    }

    context.informers.attachments.catch_up();
    context.informers.attachments.caught_up().await;
    context.term.lock().attaching.retain(|_, reservation| is_running(reservation));
}

/// For a node that waits for a volume: when the next reservation for another node runs out.
pub(super) fn wake_at_expiry(context: &Context, observed: &Observed) -> Option<Action> {
    if !observed.needed.iter().any(|needed| needed.is_attached_elsewhere) {
        return None;
    }

    let term = context.term.lock();
    let others = term.attaching.values().filter(|reservation| reservation.node != observed.name);
    let after = others.map(|reservation| RESERVED_MAX.saturating_sub(reservation.since.elapsed())).min()?;
    Some(Action::Wake { after })
}
