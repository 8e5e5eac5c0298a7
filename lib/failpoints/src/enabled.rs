//! The failpoint that is enabled in this process.

use crate::Failpoint;

/// The environment variable that names the failpoint of a process built with the feature `failpoints`.
pub const VARIABLE: &str = "XEBEC_PLANTED_BUG";

/// Whether this build has failpoints.
pub const ARE_COMPILED_IN: bool = cfg!(feature = "failpoints");

#[cfg(feature = "failpoints")]
static ENABLED: std::sync::OnceLock<Failpoint> = std::sync::OnceLock::new();

/// Enables a failpoint, before the process does anything else. Only the first call counts.
#[cfg(feature = "failpoints")]
pub fn enable(failpoint: Failpoint) {
    ENABLED.get_or_init(|| failpoint);
}

/// Whether this failpoint is enabled.
#[cfg(feature = "failpoints")]
#[must_use]
pub fn is_enabled(failpoint: Failpoint) -> bool {
    ENABLED.get() == Some(&failpoint)
}

/// Always `false`: this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[must_use]
pub const fn is_enabled(_failpoint: Failpoint) -> bool {
    false
}
