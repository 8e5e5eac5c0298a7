//! The fence of one leadership: writes made under it carry its token, and none leaves once it is over.

use http::HeaderValue;
use parking_lot::RwLock;
use std::sync::Arc;
use tokio::{sync::watch, time::Instant};

/// The header that carries the token.
pub const FENCE_HEADER: &str = "x-xebec-fence";

/// The fence of one leadership, shared by everything that works under it.
///
/// There is one fence per leadership, not per process: work left over from an earlier leadership of the same process
/// holds the old, lost fence and cannot write under the new one.
#[derive(Clone, Default)]
pub struct Fence {
    state: Arc<RwLock<State>>,
    /// When the last fenced write that is known to have committed was sent.
    confirmed: Arc<watch::Sender<Option<Instant>>>,
}

#[derive(Clone, Default)]
enum State {
    /// Not, or no longer, leading: writes fail before they are sent.
    #[default]
    Lost,
    /// Leading; the token is absent where the server knows none (Lease-based election).
    Leading(Option<HeaderValue>),
}

/// Whether a write may be sent, and with which fencing token.
pub(crate) enum FenceDecision {
    /// Send it, with this token.
    Tagged(HeaderValue),
    /// Send it as it is.
    Plain,
    /// Do not send it.
    Refused,
}

impl Fence {
    /// A fence that is already lost.
    pub fn lost() -> Self {
        Self::default()
    }

    /// A standing fence with the server's opaque token; `None` for elections without fencing.
    ///
    /// A token that is not a valid header value violates the protocol, and counts as a lost leadership.
    pub fn leading(token: Option<&str>) -> Self {
        let state = match token.map(HeaderValue::from_str) {
            None => State::Leading(None),
            Some(Ok(mut value)) => {
                value.set_sensitive(true);
                State::Leading(Some(value))
            }
            Some(Err(_)) => State::Lost,
        };
        Self { state: Arc::new(RwLock::new(state)), confirmed: Arc::default() }
    }

    /// Ends the leadership for every holder of this fence. Final.
    pub fn lose(&self) {
        *self.state.write() = State::Lost;
    }

    /// Whether this process is still the leader, as far as it knows.
    pub fn stands(&self) -> bool {
        matches!(*self.state.read(), State::Leading(_))
    }

    /// Records that the leadership still stood at some time after `sent`.
    pub(crate) fn confirm(&self, sent: Instant) {
        self.confirmed.send_replace(Some(sent));
    }

    pub(crate) fn confirmations(&self) -> watch::Receiver<Option<Instant>> {
        self.confirmed.subscribe()
    }

    pub(crate) fn decide(&self) -> FenceDecision {
        match &*self.state.read() {
            State::Lost => FenceDecision::Refused,
            State::Leading(None) => FenceDecision::Plain,
            State::Leading(Some(token)) => FenceDecision::Tagged(token.clone()),
        }
    }
}

impl std::fmt::Debug for Fence {
    /// Prints only whether it leads; the token is a capability.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fence").field("stands", &self.stands()).finish()
    }
}
