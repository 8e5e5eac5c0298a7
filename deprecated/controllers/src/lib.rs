//! What releases up to 0.4.0 exported as `xebec-controllers`. The code is in `controllers/runtime/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{ControllerManager, Flags, run, run_limited};
pub use live::{ClientAs, Error, check_selection};

pub mod cloud_manager {
    pub use live::cloud_manager::{Flags, run};
}
