//! A D-Bus client of systemd-logind (`man org.freedesktop.login1`).
//!
//! It has the three calls of a graceful node shutdown: read `InhibitDelayMaxUSec`, take a delay inhibitor lock, and
//! subscribe to `PrepareForShutdown`. The shutdown continues when the lock's descriptor is closed, or at that limit.

use std::{io, time::Duration};

use zbus::{OwnedFd, Proxy, proxy::SignalStream};

use crate::dbus::{self, with_deadline};

pub(crate) struct Logind {
    manager: Proxy<'static>,
}

impl Logind {
    pub(crate) async fn connect() -> io::Result<Self> {
        Ok(Self { manager: dbus::manager("login1").await? })
    }

    /// How long a delay lock may hold a shutdown back.
    pub(crate) async fn delay_limit(&self) -> io::Result<Duration> {
        let property = "InhibitDelayMaxUSec";
        with_deadline(property, self.manager.get_property::<u64>(property)).await.map(Duration::from_micros)
    }

    /// The lock is held until the descriptor is closed. zbus makes it close-on-exec, so no child process keeps it.
    pub(crate) async fn take_delay_lock(&self) -> io::Result<OwnedFd> {
        let method = "Inhibit";
        let arguments = ("shutdown", "xebec", "Pods need time to stop", "delay");
        let response = with_deadline(method, self.manager.call_method(method, &arguments)).await?;
        response.body().deserialize::<OwnedFd>().map_err(io::Error::other)
    }

    /// Each signal's body is `true` before a shutdown, or `false` when that is cancelled. The stream ends when the
    /// connection closes.
    pub(crate) async fn shutdown_signals(&self) -> io::Result<SignalStream<'static>> {
        let signal = "PrepareForShutdown";
        with_deadline(signal, self.manager.receive_signal(signal)).await
    }
}
