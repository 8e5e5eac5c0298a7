//! The supervisor's side of sd_notify(3): readiness, and the watchdog.

use std::{
    env, io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::Command,
};

use anyhow::{Context as _, Result};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
const READY: &[u8] = b"READY=1";

/// Does nothing unless systemd listens.
pub(super) struct Systemd(Option<Sockets>);

struct Sockets {
    systemd: SocketAddr,
    /// The store reports its readiness here, since systemd listens only to a unit's main process.
    own: UnixDatagram,
    own_name: String,
}

impl Systemd {
    pub(super) fn from_environment() -> Result<Self> {
        Self::at(&env::var(SOCKET_VARIABLE).unwrap_or_default()).context("failed to use NOTIFY_SOCKET")
    }

    fn at(name: &str) -> Result<Self> {
        if name.is_empty() {
            return Ok(Self(None));
        }

        let own_name = format!("@xebec-master-{}", xebec_pki::random_key()?);
        let own = UnixDatagram::bind_addr(&address(&own_name)?)?;
        own.set_nonblocking(true)?;
        Ok(Self(Some(Sockets { systemd: address(name)?, own, own_name })))
    }

    pub(super) fn set_environment(&self, child: &mut Command) {
        if let Some(sockets) = &self.0 {
            child.env(SOCKET_VARIABLE, &sockets.own_name);
        }
    }

    /// Tells the watchdog that the supervisor runs, and passes the store's readiness on.
    pub(super) fn notify(&self) {
        let Some(Sockets { systemd, own, .. }) = &self.0 else { return };

        let mut received = [0; READY.len()];
        let is_ready = own.recv(&mut received).is_ok() && received == READY;
        let message = if is_ready { "READY=1\nWATCHDOG=1" } else { "WATCHDOG=1" };
        if let Err(error) = own.send_to_addr(message.as_bytes(), systemd) {
            tracing::warn!(%error, "failed to notify systemd");
        }
    }
}

fn address(name: &str) -> io::Result<SocketAddr> {
    name.strip_prefix('@').map_or_else(|| SocketAddr::from_pathname(name), SocketAddr::from_abstract_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_is_notified_and_a_childs_readiness_is_passed_on() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        let systemd = Systemd::at(path.to_str().unwrap()).unwrap();
        let notified = || {
            systemd.notify();
            let mut message = [0; 64];
            let length = listener.recv(&mut message).unwrap();
            String::from_utf8_lossy(&message[..length]).into_owned()
        };
        assert_eq!(notified(), "WATCHDOG=1");

        let mut child = Command::new("store");
        systemd.set_environment(&mut child);
        let name = child.get_envs().next().unwrap().1.unwrap().to_str().unwrap();
        UnixDatagram::unbound().unwrap().send_to_addr(READY, &address(name).unwrap()).unwrap();
        assert_eq!(notified(), "READY=1\nWATCHDOG=1");
    }
}
