//! The system bus, on which systemd and logind take calls.

use std::{io, time::Duration};

use zbus::{
    Connection, Proxy,
    proxy::{Builder, CacheProperties},
};

/// The deadline of each call: the default of systemd's own clients.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Connects to the `Manager` of one of systemd's services, such as `login1`.
pub(crate) async fn manager(service: &str) -> io::Result<Proxy<'static>> {
    let connection = with_deadline("system bus", Connection::system()).await?;

    let builder = Builder::<Proxy<'static>>::new(&connection)
        .destination(format!("org.freedesktop.{service}"))
        .path(format!("/org/freedesktop/{service}"))
        .interface(format!("org.freedesktop.{service}.Manager"))
        // The changes that a reload makes are not signalled.
        .cache_properties(CacheProperties::No);
    with_deadline(service, builder.build()).await
}

/// So that an unresponsive bus cannot block the caller. An error begins with `name`.
pub(crate) async fn with_deadline<T>(name: &str, call: impl Future<Output = zbus::Result<T>>) -> io::Result<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(result) => result.map_err(|error| io::Error::other(format!("{name}: {error}"))),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("{name}: no response within {CALL_TIMEOUT:?}"))),
    }
}
