//! gRPC servers on unix sockets, for plugins on the node.

use std::{fs, io, os::unix::fs::DirBuilderExt as _, path::Path, time::Duration};

use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    net::{UnixListener, UnixStream},
    task::JoinSet,
};
use tonic::service::Routes;
use tower::ServiceExt as _;
use xebec_h2_authority::Rewriting;

/// Open connections of one socket; further ones wait.
const CONNECTIONS_MAX: usize = 512;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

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
