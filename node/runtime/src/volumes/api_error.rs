//! A failed request to the API server, as the `io::Error` that volume operations return.

use std::io;

/// Its text goes into Events and claims' conditions, so it omits the Status dump that `kube::Error` prints.
#[derive(Debug, thiserror::Error)]
#[error("{}", xebec_client::error_text::server_message(.0))]
struct ApiError(#[source] kube::Error);

pub(super) fn into_io(error: kube::Error) -> io::Error {
    io::Error::other(ApiError(error))
}
