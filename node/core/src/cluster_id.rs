//! The ID that tells a cluster from another one with the same CA (ADR 180).
//!
//! An installed master has it in a DNS name of its serving certificate, so each TLS handshake shows which cluster has answered.

use std::fmt;

/// The file, relative to a node's data directory, with the ID of its cluster.
pub const FILE: &str = "pki/cluster-id";
/// 128 bits, which fit a DNS label.
const HEX_DIGITS: usize = 32;
const NAME_PREFIX: &str = "cluster-";
/// Every API server has this name, so a CA with name constraints permits those below it.
const NAME_SUFFIX: &str = ".kubernetes.default.svc";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterId(String);

impl ClusterId {
    /// Reads an ID, or a cluster's fingerprint, which begins with it.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.trim().get(..HEX_DIGITS)?;
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| Self(digits.to_ascii_lowercase()))
    }

    /// The ID among a certificate's alternative names.
    pub fn in_names<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<Self> {
        names.into_iter().find_map(|name| Self::parse(name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?))
    }

    pub fn dns_name(&self) -> String {
        format!("{NAME_PREFIX}{self}{NAME_SUFFIX}")
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_found_among_a_certificates_names() {
        let id = ClusterId::parse(&"0a".repeat(32)).unwrap();
        assert_eq!(id.dns_name(), "cluster-0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a.kubernetes.default.svc");

        let others = ["kubernetes.default.svc", "cluster-a.kubernetes.default.svc", "10.0.0.1"].map(String::from);
        assert_eq!(ClusterId::in_names(&others), None);
        assert_eq!(ClusterId::in_names(others.iter().chain([&id.dns_name()])), Some(id));
    }

    #[test]
    fn a_damaged_file_holds_no_id() {
        for text in [String::new(), "0a0a".into(), "\0".repeat(32), "é".repeat(32)] {
            assert_eq!(ClusterId::parse(&text), None);
        }
    }
}
