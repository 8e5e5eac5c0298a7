//! What the masters keep in the store beside Kubernetes' objects (ADR 50). No API request can reach these keys.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The sealed [`SharedKeys`](super::keys::SharedKeys).
pub const KEYRING_KEY: &str = "/xebec/keyring";
/// The name of the master that is restarting; bound to a lease.
pub const RESTART_LOCK_KEY: &str = "/xebec/restart-lock";
/// Followed by a master's name: its [`MasterStatus`].
pub const MASTERS_PREFIX: &str = "/xebec/masters/";
/// Followed by a token's ID: a [`MasterToken`], bound to a lease.
pub const MASTER_TOKENS_PREFIX: &str = "/xebec/master-tokens/";

/// What a master reports of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MasterStatus {
    pub version: String,
    /// The generation of the keys with which it is running and ready.
    pub generation: u64,
    /// The first end of any of its certificates and CAs.
    pub certificates_expire: Option<Timestamp>,
    pub last_backup: Option<Timestamp>,
    /// Why the last scheduled backup failed, if it did.
    pub backup_error: Option<String>,
}

/// A token with which one master can join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MasterToken {
    /// SHA-256 of the secret, in hex.
    pub secret_hash: String,
    pub expires: Timestamp,
    /// The name of the master that used it, and the SHA-256 of its join ID.
    pub used_by: Option<(String, String)>,
}
