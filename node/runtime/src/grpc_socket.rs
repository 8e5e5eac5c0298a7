//! gRPC on unix sockets, for plugins on the node.

use std::{
    fs, io,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    net::{UnixListener, UnixStream},
    task::JoinSet,
};
use tonic::{
    service::Routes,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;
use xebec_h2_authority::Rewriting;

/// Open connections of one socket; further ones wait.
const CONNECTIONS_MAX: usize = 512;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// The longest path that a socket address holds.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Connects also to a socket whose path is too long for an address. A plugin chooses a name that fits below `/var/lib/kubelet`,
/// but `--kubelet-dir` may be longer.
pub(crate) async fn connect(socket: &Path) -> io::Result<UnixStream> {
    if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX
        && let (Some(dir), Some(name)) = (socket.parent(), socket.file_name())
    {
        let dir = fs::File::open(dir)?;
        return UnixStream::connect(Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name)).await;
    }
    UnixStream::connect(socket).await
}

/// Creates the socket's directory, and removes a socket that no process serves.
pub(crate) async fn vacate(socket: &Path) -> io::Result<()> {
    if UnixStream::connect(socket).await.is_ok() {
        return Err(io::Error::other(format!("another kubelet serves {}", socket.display())));
    }
    if socket.exists() {
        fs::remove_file(socket)?;
    }
    socket.parent().map_or(Ok(()), |dir| fs::DirBuilder::new().recursive(true).mode(0o750).create(dir))
}

/// Serves until dropped. A grpc-go client that dials a bare path sends it as the `:authority`, which tonic's own server rejects.
pub(crate) async fn serve(listener: UnixListener, routes: Routes) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.join_next() => continue,
        };

        match accepted {
            Ok((stream, _)) => {
                let routes = routes.clone();
                let service = hyper::service::service_fn(move |request| routes.clone().oneshot(request));
                let stream = TokioIo::new(Rewriting::new(stream));
                connections.spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a plugin's connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// A gRPC channel to a unix socket. It is dialed on the first RPC, and again after the server restarted.
pub(crate) fn unix_channel(path: PathBuf) -> Channel {
    let dial = tower::service_fn(move |_: http::Uri| {
        let path = path.clone();
        async move { connect(&path).await.map(TokioIo::new) }
    });
    // The address only fills the HTTP/2 authority, which a unix socket does not use.
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(dial)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_is_reached_by_a_path_that_is_too_long_for_an_address() {
        let dir = tempfile::tempdir().unwrap();
        let _listener = UnixListener::bind(dir.path().join("plugin.sock")).unwrap();
        let link = dir.path().join("x".repeat(SOCKET_PATH_BYTES_MAX));
        std::os::unix::fs::symlink(".", &link).unwrap();

        assert!(UnixStream::connect(link.join("plugin.sock")).await.is_err());
        connect(&link.join("plugin.sock")).await.unwrap();
    }
}
