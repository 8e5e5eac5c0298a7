//! kubeconfig files.

use std::path::Path;

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::json;
use xebec_pki::Issued;

/// Writes a kubeconfig with embedded credentials, mode 0600. The file is JSON, which is valid YAML.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, cluster: &str, server: &str, ca_pem: &str, user: &Issued) -> Result<()> {
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": cluster,
        "clusters": [{"name": cluster, "cluster": {
            "server": server, "certificate-authority-data": STANDARD.encode(ca_pem)}}],
        "users": [{"name": "admin", "user": {
            "client-certificate-data": STANDARD.encode(&user.certificate_pem),
            "client-key-data": STANDARD.encode(&user.key_pem)}}],
        "contexts": [{"name": cluster, "context": {"cluster": cluster, "user": "admin"}}],
    });
    crate::files::write_json(path, &config)
}
