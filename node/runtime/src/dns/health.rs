//! The health of upstream servers. Without it, a silent first server would cost every query a timeout.

use std::{collections::HashMap, net::SocketAddr, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time between two checks of a server that has failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The servers whose last query failed, each with the time of its next check.
#[derive(Default)]
pub(super) struct Health(Mutex<HashMap<SocketAddr, Instant>>);

impl Health {
    pub(super) fn record(&self, server: SocketAddr, has_responded: bool) {
        let mut failed = self.0.lock();
        if has_responded {
            failed.remove(&server);
        } else {
            // Due at once: a name that no server resolves in time must not leave a healthy one behind a dead one.
            failed.entry(server).or_insert_with(Instant::now);
        }
    }

    /// The healthy servers and then the others, each in the configured order.
    pub(super) fn in_order(&self, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let failed = self.0.lock();
        let mut servers = servers.to_vec();
        servers.sort_by_key(|server| failed.contains_key(server));
        servers
    }

    /// The failed servers that the caller must check now.
    pub(super) fn take_due_checks(&self, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let now = Instant::now();
        let mut due = Vec::new();
        for (server, next_check) in self.0.lock().iter_mut() {
            if *next_check <= now && servers.contains(server) {
                *next_check = now + CHECK_INTERVAL;
                due.push(*server);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_server_is_queried_last_until_a_check_succeeds() {
        let servers @ [first, second] = ["192.0.2.1:53", "192.0.2.2:53"].map(|text| text.parse().unwrap());
        let health = Health::default();
        health.record(first, false);
        assert_eq!(health.in_order(&servers), [second, first]);

        assert_eq!(health.take_due_checks(&servers), [first]);
        assert_eq!(health.take_due_checks(&servers), []);
        tokio::time::advance(CHECK_INTERVAL).await;
        assert_eq!(health.take_due_checks(&servers), [first]);

        health.record(first, true);
        assert_eq!(health.in_order(&servers), servers);
    }
}
