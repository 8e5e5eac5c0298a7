//! What `xebec init --from-kubeadm` reads, and the configuration that it derives (ADR 107). Its input is never written to.

pub mod configuration;
mod error;
pub mod flags;
pub mod named_files;
pub mod pods;
pub mod snapshot;
pub mod source;

pub use error::InputError;
