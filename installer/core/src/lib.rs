//! The installer's decisions: the [`plans`] of its commands, the [`advice`] of `xebec status`, and when a master may
//! [`restart`] itself. `xebec-installer`, the only user of this crate, observes and acts.

#![forbid(unsafe_code)]

pub mod advice;
pub mod args;
pub mod encryption;
#[doc(hidden)]
pub mod internal;
pub mod kubeadm;
pub mod manifests;
pub mod neighbor;
pub mod plan;
pub mod plans;
pub mod redaction;
pub mod report;
pub mod restart;
pub mod settings;
pub mod survey;
#[cfg(test)]
mod testing;
