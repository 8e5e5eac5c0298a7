//! The complete forms of the items that `deprecated.rs` wraps, for Xebec's own crates. They change without notice
//! (docs/compatibility.md).

pub mod runtime;
mod settings;

pub use self::settings::{HostKind, Settings};
pub use crate::{flags::Flags, kubelet::image_gc::ImageCollector, run::run};
