//! What only Xebec's own crates use. It may change in any release.

pub mod abandon_restore;
pub mod backup_space;
pub mod slowness;
pub mod virtual_ip;
