//! The systemd watchdog (sd_notify(3)): with `WatchdogSec` in its unit, systemd restarts an agent that has stopped working.
//!
//! The agent sends notifications from its start, for as long as no pass of a watched loop has taken [`PASS_TIME_MAX`].
//!
//! - A pass that fails counts as progress: a restart of the agent repairs neither a runtime nor a master.
//! - A watched pass does not wait for a master or for a pod, since those may be slow for any time.
//! - Notifications come from the agent's own threads, so they also end if a deadlock blocks all of them.

use std::{
    collections::BTreeMap,
    env, io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Upstream's limit for its sync loop. The RPCs of a pass time out far earlier.
const PASS_TIME_MAX: Duration = Duration::from_mins(5);
/// Notifications within one timeout, so that several may be late.
const NOTIFICATIONS_PER_TIMEOUT: u32 = 4;
/// The timeout must be longer, as upstream.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The watchdog is the process's, whichever of its nodes a loop belongs to.
static PASSES: Passes = Passes::new();

/// The passes that are in progress.
struct Passes {
    next_id: AtomicU64,
    /// Each one's loop and start, in the order of their starts.
    running: Mutex<BTreeMap<u64, (&'static str, Instant)>>,
}

/// One pass of a loop, which ends when this is dropped.
pub(crate) struct Pass<'a> {
    passes: &'a Passes,
    id: u64,
}

/// Begins a pass of the loop with this name.
pub(crate) fn begin_pass(name: &'static str) -> Pass<'static> {
    PASSES.begin(name)
}

/// The name of a loop that makes no progress.
pub(crate) fn stalled_loop() -> Option<&'static str> {
    PASSES.stalled(Instant::now())
}

impl Passes {
    const fn new() -> Self {
        Self { next_id: AtomicU64::new(0), running: Mutex::new(BTreeMap::new()) }
    }

    fn begin(&self, name: &'static str) -> Pass<'_> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.running.lock().insert(id, (name, Instant::now()));
        Pass { passes: self, id }
    }

    /// The name of a loop whose pass has taken too long.
    fn stalled(&self, now: Instant) -> Option<&'static str> {
        let (name, start) = self.running.lock().values().next().copied()?;
        (now.saturating_duration_since(start) >= PASS_TIME_MAX).then_some(name)
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        self.passes.running.lock().remove(&self.id);
    }
}

pub(crate) struct Watchdog {
    socket: UnixDatagram,
    systemd: SocketAddr,
    period: Duration,
}

impl Watchdog {
    /// `None` unless systemd watches this process.
    pub(crate) fn from_environment() -> io::Result<Option<Self>> {
        Self::from_variables(|name| env::var(name).ok())
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> io::Result<Option<Self>> {
        let (Some(micros), Some(name)) = (variable("WATCHDOG_USEC"), variable("NOTIFY_SOCKET")) else {
            return Ok(None);
        };
        // The variables of a parent's watchdog are inherited.
        if variable("WATCHDOG_PID").is_some_and(|pid| pid != std::process::id().to_string()) {
            return Ok(None);
        }

        let timeout = Duration::from_micros(micros.parse::<u64>().map_err(io::Error::other)?);
        if timeout <= TIMEOUT_MIN {
            return Err(io::Error::other(format!("WatchdogSec is {timeout:?}; it must be more than {TIMEOUT_MIN:?}")));
        }

        let systemd = match name.strip_prefix('@') {
            Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name)?,
            None => SocketAddr::from_pathname(&name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Some(Self { socket, systemd, period: timeout / NOTIFICATIONS_PER_TIMEOUT }))
    }

    /// Never returns.
    pub(crate) async fn run(self) {
        loop {
            self.notify(&PASSES, Instant::now());
            tokio::time::sleep(self.period).await;
        }
    }

    fn notify(&self, passes: &Passes, now: Instant) {
        if let Some(name) = passes.stalled(now) {
            tracing::error!(name, "a loop of the node agent has stalled; not notifying the systemd watchdog");
        } else if let Err(error) = self.socket.send_to_addr(b"WATCHDOG=1", &self.systemd) {
            tracing::warn!(%error, "failed to notify the systemd watchdog");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watchdog(variables: &[(&str, &str)]) -> io::Result<Option<Watchdog>> {
        Watchdog::from_variables(|name| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string())
        })
    }

    #[test]
    fn systemd_is_notified_beside_a_slow_pass_but_not_beside_a_stalled_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_nonblocking(true).unwrap();

        let variables = [("WATCHDOG_USEC", "60000000"), ("NOTIFY_SOCKET", path.to_str().unwrap())];
        let watchdog = watchdog(&variables).unwrap().unwrap();
        assert_eq!(watchdog.period, Duration::from_secs(15));

        let passes = Passes::new();
        let is_notified = |now: Instant| {
            watchdog.notify(&passes, now);
            let mut message = [0_u8; 16];
            systemd.recv(&mut message).is_ok_and(|length| message[..length] == *b"WATCHDOG=1")
        };

        let before = Instant::now();
        let pass = passes.begin("test");
        let after = Instant::now();
        assert!(is_notified(before + PASS_TIME_MAX / 2));
        assert!(!is_notified(after + PASS_TIME_MAX));

        drop(pass);
        assert!(is_notified(after + PASS_TIME_MAX));
    }

    #[test]
    fn only_a_watchdog_of_this_process_with_a_usable_timeout_counts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = ("NOTIFY_SOCKET", path.to_str().unwrap());

        assert!(watchdog(&[socket]).unwrap().is_none());
        assert!(watchdog(&[socket, ("WATCHDOG_USEC", "60000000"), ("WATCHDOG_PID", "0")]).unwrap().is_none());
        assert!(watchdog(&[socket, ("WATCHDOG_USEC", "1000000")]).is_err());
    }
}
