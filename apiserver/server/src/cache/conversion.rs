//! An object's conversions by webhook, shared by all its readers: the first one calls the webhook, the others wait for it.

use super::Entry;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Shared;
use parking_lot::Mutex;
use std::sync::Arc;
use xebec_api::Status;

/// Versions that one object is remembered in.
const VERSIONS_MAX: usize = 4;

/// A conversion that is in flight or done.
pub type PendingConversion = Shared<oneshot::Receiver<Result<Arc<Entry>, Status>>>;
/// The duty to complete a conversion.
pub type ConversionSender = oneshot::Sender<Result<Arc<Entry>, Status>>;

/// The conversions of one object, by the number of the served version; the oldest first.
#[derive(Debug, Default)]
pub struct Conversions(Mutex<Vec<(u64, PendingConversion)>>);

impl Conversions {
    /// The conversion to a version, and its sender if the caller is to make it. A failed one is made again.
    pub fn claim(&self, version: u64) -> (PendingConversion, Option<ConversionSender>) {
        let mut all = self.0.lock();
        all.retain(|(_, pending)| matches!(pending.clone().now_or_never(), None | Some(Ok(Ok(_)))));
        if let Some((_, pending)) = all.iter().find(|(known, _)| *known == version) {
            return (pending.clone(), None);
        }
        if all.len() == VERSIONS_MAX {
            drop(all.remove(0));
        }
        let (sender, receiver) = oneshot::channel();
        let pending = receiver.shared();
        all.push((version, pending.clone()));
        (pending, Some(sender))
    }
}
