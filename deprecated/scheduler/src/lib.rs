//! What releases up to 0.4.0 exported as `xebec-scheduler`. The code is in `scheduler/runtime/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{Flags, check, run, run_limited};
pub use live::{Error, Scheduler};
