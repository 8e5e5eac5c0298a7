//! Former names of exported items.

use std::sync::Arc;

use rustls::ServerConfig;

use live::{CertificateRequest, Error, TlsPolicy};

#[deprecated(note = "renamed to `self_signed_server_config`")]
pub fn unvouched_server_config(
    request: &CertificateRequest,
    alpn: Vec<Vec<u8>>,
    policy: &TlsPolicy,
) -> Result<Arc<ServerConfig>, Error> {
    live::self_signed_server_config(request, alpn, policy)
}
