//! The client certificates that a cluster's API servers and nodes reject although its CA has signed them (ADR 143).
//!
//! One certificate is named by its public key, not by its fingerprint: its holder can change an ECDSA signature, and so the
//! fingerprint, without making it invalid.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::CertificateSummary;

/// The list's key in the store, below the API servers' prefix. The value is JSON.
pub const REVOKED_CLIENTS_KEY: &str = "revokedclients";
/// Where the API server serves the list to nodes.
pub const REVOKED_CLIENTS_PATH: &str = "/xebec.io/v1/revokedclients";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevokedClients {
    /// By the SHA-256 of the public key, in hex.
    pub keys: BTreeMap<String, RevokedKey>,
    /// By name.
    pub users: BTreeMap<String, RevokedUser>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokedKey {
    pub user: String,
    pub revoked_unix_seconds: i64,
}

/// Covers every certificate of a user that was valid from that time or earlier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokedUser {
    pub revoked_unix_seconds: i64,
    /// Keys that were certified afterwards. Certificates are backdated, so their dates do not show that at first.
    pub later_keys: BTreeSet<String>,
}

impl RevokedClients {
    pub fn covers(&self, user: &str, certificate: &CertificateSummary) -> bool {
        let is_earlier = |revoked: &RevokedUser| {
            certificate.not_before_unix_seconds <= revoked.revoked_unix_seconds
                && !revoked.later_keys.contains(&certificate.key_hash)
        };
        self.keys.contains_key(&certificate.key_hash) || self.users.get(user).is_some_and(is_earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(key: &str, not_before_unix_seconds: i64) -> CertificateSummary {
        CertificateSummary {
            subject: String::new(),
            issuer: String::new(),
            alternative_names: BTreeSet::new(),
            not_before_unix_seconds,
            not_after_unix_seconds: i64::MAX,
            key_hash: key.to_owned(),
        }
    }

    #[test]
    fn a_key_is_revoked_for_good_and_a_user_only_up_to_a_time() {
        let stored = r#"{"keys": {"lost": {"user": "bob", "revokedUnixSeconds": 100}},
            "users": {"ann": {"revokedUnixSeconds": 100, "laterKeys": ["new"]}}}"#;
        let revoked: RevokedClients = serde_json::from_str(stored).unwrap();

        assert!(revoked.covers("bob", &certificate("lost", 200)));
        assert!(!revoked.covers("bob", &certificate("other", 50)));

        assert!(revoked.covers("ann", &certificate("old", 100)));
        assert!(!revoked.covers("ann", &certificate("other", 101)));
        assert!(!revoked.covers("ann", &certificate("new", 99)));
    }
}
