//! kubeconfig files.

use std::path::Path;

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::json;
use tokio_rustls::rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};
use xebec_pki::Issued;

/// The OID of the curve P-256, in DER.
const P256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
/// What comes before and after it in a key that ring has generated.
const PKCS8_START: &[u8] = b"\x30\x81\x87\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01";
const PKCS8_KEY_START: &[u8] = b"\x04\x6d\x30\x6b";
/// The fields `version` and `privateKey` of an ECPrivateKey (RFC 5915). The curve follows them.
const PRIVATE_FIELDS_BYTES: usize = 37;
const PEM_LINE_BYTES: usize = 48;

/// Writes a kubeconfig with embedded credentials, mode 0600. The file is JSON, which is valid YAML.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, cluster: &str, server: &str, ca_pem: &str, user: &Issued) -> Result<()> {
    crate::files::write_json(path, &document(cluster, server, ca_pem, "admin", user))
}

pub(crate) fn document(cluster: &str, server: &str, ca_pem: &str, name: &str, user: &Issued) -> serde_json::Value {
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": cluster,
        "clusters": [{"name": cluster, "cluster": {
            "server": server, "certificate-authority-data": STANDARD.encode(ca_pem)}}],
        "users": [{"name": name, "user": {
            "client-certificate-data": STANDARD.encode(&user.certificate_pem),
            "client-key-data": STANDARD.encode(as_sec1(&user.key_pem).as_ref().unwrap_or(&user.key_pem))}}],
        "contexts": [{"name": cluster, "context": {"cluster": cluster, "user": name}}],
    })
}

/// One of our P-256 keys as `EC PRIVATE KEY`; `None` for any other key. The fabric8 Java client takes `PRIVATE KEY` for RSA.
fn as_sec1(pem: &str) -> Option<String> {
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let fields = pkcs8.secret_pkcs8_der().strip_prefix(&[PKCS8_START, P256, PKCS8_KEY_START].concat()[..])?;
    let (private, public) = fields.split_at_checked(PRIVATE_FIELDS_BYTES)?;

    let der = [b"\x30\x77", private, b"\xa0\x0a", P256, public].concat();
    let lines: String = der.chunks(PEM_LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    Some(format!("-----BEGIN EC PRIVATE KEY-----\n{lines}-----END EC PRIVATE KEY-----\n"))
}

#[cfg(test)]
mod tests {
    use xebec_machine::{shell, skip};

    use super::*;

    #[test]
    fn the_key_is_written_as_openssl_writes_an_ec_key() {
        if shell::find_program("openssl").is_none() {
            return skip::report("needs openssl");
        }

        let dir = tempfile::tempdir().unwrap();
        let user = xebec_pki::ClusterAuthorities::load_or_create(dir.path()).unwrap().issue_client("a", None).unwrap();
        let expected = shell::run_with_input("openssl", &["ec"], &user.key_pem).unwrap();
        assert_eq!(as_sec1(&user.key_pem).unwrap().trim(), expected.trim());
    }
}
