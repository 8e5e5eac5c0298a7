//! The watches of a master that does not lead. Each may stall by itself, for long, and until after the master's election.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{self, Instant},
};

/// How long a stall may last. The longest outlasts every scenario.
pub const STALLS: [Duration; 3] = [Duration::from_secs(20), Duration::from_secs(200), Duration::from_hours(240)];
/// How long a stalled watch stays so after its master's election. A watch that the leader opens does not stall.
const STALL_AFTER_ELECTION: Duration = Duration::from_secs(45);

/// Whether a master leads, and which of its watches are stalled.
#[derive(Default)]
pub struct Role {
    is_standby: watch::Sender<bool>,
    /// By the path of the collection, so that a watch that is opened again stays stalled.
    stalled_until: Mutex<BTreeMap<String, Instant>>,
}

impl Role {
    pub fn set_standby(&self, is_standby: bool) {
        self.stalled_until.lock().clear();
        self.is_standby.send_replace(is_standby);
    }

    pub fn is_standby(&self) -> bool {
        *self.is_standby.borrow()
    }

    pub fn stall(&self, path: &str, duration: Duration) {
        self.stalled_until.lock().insert(path.to_owned(), Instant::now() + duration);
    }

    pub fn is_stalled(&self, path: &str) -> bool {
        self.stalled_until.lock().get(path).is_some_and(|until| *until > Instant::now())
    }

    /// Waits until a watch of `path` may deliver its next event.
    pub async fn until_delivered(&self, path: &str) {
        let Some(until) = self.stalled_until.lock().get(path).copied() else { return };
        let after_election = async {
            self.is_standby.subscribe().wait_for(|is_standby| !is_standby).await.expect("the sender lives in self");
            time::sleep(STALL_AFTER_ELECTION).await;
        };

        tokio::select! {
            () = time::sleep_until(until) => {}
            () = after_election => {}
        }
    }
}
