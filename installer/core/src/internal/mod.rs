//! What only Xebec's own crates use. It may change in any release.

pub mod abandon_restore;
pub mod audit_lines;
pub mod backup_space;
pub mod config_revisions;
pub mod config_rollout;
pub mod containerd;
pub mod hardening;
pub mod manifest_sync;
pub mod node_upgrade;
pub mod removed_manifests;
pub mod shared_config;
pub mod slowness;
pub mod virtual_ip;
