//! What the masters keep in the store beside Kubernetes' objects (ADR 50). No API request can reach these keys.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The sealed [`SharedKeys`](super::keys::SharedKeys).
pub const KEYRING_KEY: &str = "/xebec/keyring";
/// The name of the master that is restarting; bound to a lease.
pub const RESTART_LOCK_KEY: &str = "/xebec/restart-lock";
/// Followed by a master's name: its [`Report`](xebec_installer_core::report::Report).
pub const MASTERS_PREFIX: &str = "/xebec/masters/";
/// Followed by a token's ID: a [`MasterToken`], bound to a lease.
pub const MASTER_TOKENS_PREFIX: &str = "/xebec/master-tokens/";
/// Followed by a master's name: the ID of the run that `xebec upgrade` wants restarted; bound to a lease.
pub const RESTART_REQUESTS_PREFIX: &str = "/xebec/restart-requests/";
/// The cluster's [`Settings`](xebec_installer_core::settings::Settings).
pub const SETTINGS_KEY: &str = "/xebec/settings";
/// Followed by a master's name: the [`Digests`](xebec_installer_core::shared_config::Digests) of its files.
pub const SHARED_CONFIG_PREFIX: &str = "/xebec/shared-config/";
/// The [`Removals`](xebec_installer_core::removed_manifests::Removals) from the manifests directories.
pub const REMOVED_MANIFESTS_KEY: &str = "/xebec/removed-manifests";
/// The [sealed](super::sealed) revisions of the shared configuration.
pub const CONFIG_KEY: &str = "/xebec/config";
/// The [sealed](super::sealed) manifests.
pub const MANIFESTS_KEY: &str = "/xebec/manifests";
/// Followed by the namespace and name of a manifest's Job: the digest of the definition that was last run.
pub const MANIFEST_JOBS_PREFIX: &str = "/xebec/manifest-jobs/";
/// Exists once the tokens of `xebec init --prepared` have been made valid.
pub const PREPARED_TOKENS_KEY: &str = "/xebec/prepared-tokens";
/// The members from before the last restore; bound to a lease.
pub const FORMER_MASTERS_KEY: &str = "/xebec/former-masters";
/// Exists for a day after a rotation of the ServiceAccount key; bound to a lease.
pub const SERVICE_ACCOUNT_ROTATION_KEY: &str = "/xebec/service-account-rotation";
/// When the cluster began to delete the archives of former masters.
pub const RETENTION_START_KEY: &str = "/xebec/retention-start";
/// Followed by a master's name: by directory or bucket, the former masters whose archives from before that time it finds there.
pub const OLD_ARCHIVES_PREFIX: &str = "/xebec/old-archives/";
/// Followed by a master's name: [how far](xebec_installer_core::health::recovery_point::Record) its copies of the journal reach.
pub const RECOVERY_POINTS_PREFIX: &str = "/xebec/recovery-points/";
/// The latest [`Record`](xebec_installer_core::health::Record) of the cluster's health.
pub const HEALTH_KEY: &str = "/xebec/health";
/// Written by `xebec status`, to see that the store takes writes.
pub const WRITE_PROBE_KEY: &str = "/xebec/write-probe";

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
