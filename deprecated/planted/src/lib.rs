//! Deprecated name of the crate `xebec-failpoints`.

#![deprecated(note = "use the crate `xebec-failpoints`")]
#![forbid(unsafe_code)]

#[cfg(feature = "planted-bugs")]
pub use xebec_failpoints::enable as plant;
pub use xebec_failpoints::{
    ARE_COMPILED_IN as BUGS_CAN_BE_PLANTED, Failpoint as PlantedBug, VARIABLE, is_enabled as is_planted,
};
