//! A D-Bus client of systemd-logind (`man org.freedesktop.login1`).
//!
//! It has the three calls of a graceful node shutdown: read `InhibitDelayMaxUSec`, take a delay inhibitor lock, and
//! subscribe to `PrepareForShutdown`. The shutdown continues when the lock's descriptor is closed, or at that limit.
//!
//! - The descriptor must stay close-on-exec, or a child process would keep the lock.
//! - Properties are not cached, because logind does not signal the changes that a reload makes.
//! - Every call has a deadline, so that an unresponsive bus cannot block the caller.

use std::{io, time::Duration};

use zbus::{
    Connection, OwnedFd, Proxy,
    proxy::{Builder, CacheProperties, SignalStream},
};

/// The deadline of each call: the default of systemd's own clients.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

pub(crate) struct Logind {
    manager: Proxy<'static>,
}

impl Logind {
    pub(crate) async fn connect() -> io::Result<Self> {
        let connection = with_deadline("system bus", Connection::system()).await?;

        let builder = Builder::<Proxy<'static>>::new(&connection)
            .destination("org.freedesktop.login1")
            .path("/org/freedesktop/login1")
            .interface("org.freedesktop.login1.Manager")
            // logind does not signal the changes that a reload makes.
            .cache_properties(CacheProperties::No);
        let manager = with_deadline("logind", builder.build()).await?;
        Ok(Self { manager })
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

async fn with_deadline<T>(name: &str, call: impl Future<Output = zbus::Result<T>>) -> io::Result<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(result) => result.map_err(|error| io::Error::other(format!("{name}: {error}"))),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{name}: no response within {CALL_TIMEOUT:?}"))),
    }
}
