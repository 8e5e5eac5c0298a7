//! The scheduler: watches pods and nodes, asks `xebec-scheduler-core` where each pending pod goes, and binds it.
//!
//! Caches are kept warm on every master; decisions are made, and written under the leadership's fence, only where the
//! leadership `kube-scheduler` is.

#![forbid(unsafe_code)]

mod bind;
mod deprecated;
mod devices;
mod flags;
mod metrics;
mod run;
mod state;
mod term;

#[allow(deprecated)]
pub use deprecated::{Flags, check, run, run_limited};
pub use run::{Error, Scheduler};

/// The complete forms of the items that `deprecated.rs` wraps, for Xebec's own crates. They change without notice.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        flags::Flags,
        run::{check, run},
    };
}
