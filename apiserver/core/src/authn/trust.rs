//! The data of the ConfigMap `kube-system/extension-apiserver-authentication`, which tells extension API servers which
//! CAs and headers to trust.
//!
//! An API server adds its settings to those already published. During a CA rotation or a rolling change of flags the
//! servers differ, and must not overwrite each other (kubernetes `pkg/controlplane/controller/clusterauthenticationtrust`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use x509_parser::pem::Pem;

/// An expired CA stays published this long, for clocks that differ.
const EXPIRY_LEEWAY_SECONDS: i64 = 300;
const PEM_LINE_CHARACTERS: usize = 64;

/// The certificates of both PEM bundles, each once, without those that have expired at `now` (Unix seconds).
pub fn merge_ca_bundles(published: &str, own: &str, now: i64) -> String {
    let blocks = |text: &str| Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok).collect::<Vec<_>>();
    let mut certificates: Vec<Vec<u8>> = Vec::new();
    for block in blocks(published).into_iter().chain(blocks(own)) {
        let is_valid = |ca: x509_parser::certificate::X509Certificate<'_>| {
            ca.validity().not_after.timestamp() + EXPIRY_LEEWAY_SECONDS > now
        };
        if block.parse_x509().is_ok_and(is_valid) && !certificates.contains(&block.contents) {
            certificates.push(block.contents);
        }
    }

    let mut bundle = String::new();
    for der in certificates {
        bundle.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in der.chunks(PEM_LINE_CHARACTERS / 4 * 3) {
            STANDARD.encode_string(line, &mut bundle);
            bundle.push('\n');
        }
        bundle.push_str("-----END CERTIFICATE-----\n");
    }
    bundle
}

/// The union of a published JSON array of strings and `own`, as a JSON array.
pub fn merge_lists(published: &str, own: &[String]) -> String {
    let mut merged: Vec<String> = serde_json::from_str(published).unwrap_or_default();
    for value in own {
        if !merged.contains(value) {
            merged.push(value.clone());
        }
    }
    Value::from(merged).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_keep_what_other_servers_published() {
        assert_eq!(merge_lists("", &[]), "[]");
        assert_eq!(merge_lists(r#"["a","b"]"#, &["b".into(), "c".into()]), r#"["a","b","c"]"#);
    }
}
