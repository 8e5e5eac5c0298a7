//! The installer's decisions: the [`plans`] of its commands, the cluster's [`health`], and when a master may
//! [`restart`] itself. `xebec-installer`, the only user of this crate, observes and acts.

#![forbid(unsafe_code)]

pub mod abandon_restore;
pub mod advice;
pub mod args;
pub mod audit_lines;
pub mod backup_space;
pub mod config_revisions;
pub mod config_rollout;
pub mod containerd;
pub mod encryption;
pub mod extensions;
pub mod hardening;
pub mod harmful_settings;
pub mod health;
pub mod journal_files;
pub mod kubeadm;
pub mod manifest_sync;
pub mod manifests;
mod names;
pub mod neighbor;
pub mod node_health;
pub mod node_upgrade;
pub mod own_keys;
pub mod plan;
pub mod plans;
pub mod redaction;
pub mod removed_manifests;
pub mod report;
pub mod restart;
pub mod restore_losses;
pub mod setting_classes;
pub mod settings;
pub mod shared_config;
pub mod slowness;
pub mod survey;
#[cfg(test)]
mod testing;
pub mod virtual_ip;
