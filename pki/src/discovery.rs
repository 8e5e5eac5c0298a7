//! Discovery of a cluster's CA by the hash of its public key, as in `kubeadm join`.

use std::io;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use crate::{CertificateSummary, certificate_pem, unverified_client_config};

/// The CA in the server's chain whose public key has the SHA-256 `hash` (hex, optionally after `sha256:`), as PEM; `None` if
/// the chain has no such certificate. The caller sets the time limit.
///
/// # Errors
/// The connection or the handshake fails.
pub async fn discover_ca(host: &str, port: u16, hash: &str) -> io::Result<Option<String>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TcpStream::connect((host, port)).await?;
    // Nothing is sent over this connection, and every later one trusts only the CA that has the hash.
    let stream = tokio_rustls::TlsConnector::from(unverified_client_config()).connect(name, stream).await?;
    let expected = hash.strip_prefix("sha256:").unwrap_or(hash).to_ascii_lowercase();
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let found =
        chain.iter().find(|der| CertificateSummary::from_der(der).is_ok_and(|found| found.key_hash == expected));
    Ok(found.map(|der| certificate_pem(der)))
}
