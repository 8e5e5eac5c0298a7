//! The end of a volume's reservation for the node whose VolumeAttachment is being created.
//!
//! A reservation normally ends when the cache shows the attachment. After a creation that failed there is no such event, and the
//! request may yet have been committed. So the reservation ends after a time, and only once the cache has caught up.

use std::time::Duration;

use tokio::time::Instant;
use xebec_controllers_core::{Action, attach_detach::Observed};

use crate::context::Context;

/// How long a volume stays reserved for a node.
const RESERVED_MAX: Duration = Duration::from_secs(30);

/// Ends the reservations that have run out.
pub(super) async fn expire(context: &Context) {
    let now = Instant::now();
    let is_running = |since: &Instant| now - *since < RESERVED_MAX;
    if context.term.lock().attaching.values().all(|(_, since)| is_running(since)) {
        return;
    }

    context.informers.attachments.catch_up();
    context.informers.attachments.caught_up().await;
    context.term.lock().attaching.retain(|_, (_, since)| is_running(since));
}

/// For a node that waits for a volume: when the next reservation for another node runs out.
pub(super) fn wake_at_expiry(context: &Context, observed: &Observed) -> Option<Action> {
    if !observed.needed.iter().any(|needed| needed.is_attached_elsewhere) {
        return None;
    }

    let term = context.term.lock();
    let others = term.attaching.values().filter(|(node, _)| *node != observed.name);
    let after = others.map(|(_, since)| RESERVED_MAX.saturating_sub(since.elapsed())).min()?;
    Some(Action::Wake { after })
}
