//! The end of a server's start, for which requests and the server's own controllers wait.

use std::time::Duration;
use tokio::sync::watch;

/// Set once, and shared by all clones.
#[derive(Clone, Default)]
pub struct Bootstrapped(watch::Sender<bool>);

impl Bootstrapped {
    /// Whether namespaces and RBAC policy are in place.
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the server is bootstrapped; `false` after `limit`.
    pub async fn wait(&self, limit: Duration) -> bool {
        let mut changes = self.0.subscribe();
        let is_done = tokio::time::timeout(limit, changes.wait_for(|is_done| *is_done)).await;
        matches!(is_done, Ok(Ok(_)))
    }

    /// Marks the server as bootstrapped, and wakes the requests that wait for that.
    pub fn set(&self) {
        self.0.send_replace(true);
    }
}
