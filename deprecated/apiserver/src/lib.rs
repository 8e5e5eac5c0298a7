//! What releases up to 0.4.0 exported as `xebec-apiserver`. The code is in `apiserver/server/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{CommandLine, Flags, run, run_on};
pub use live::{AggregationFlags, Error};
