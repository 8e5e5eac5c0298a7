//! The manifests directory (`docs/manifests.md`): its files, their objects, and how those are applied.

pub mod apply;
pub mod directory;
pub mod ingress;
pub mod objects;
pub mod sync;
pub mod unshared;
