//! What only Xebec's own crates use. It may change in any release.

pub mod abandon_restore;
pub mod audit_lines;
pub mod backup_space;
pub mod removed_manifests;
pub mod shared_config;
pub mod slowness;
pub mod virtual_ip;
