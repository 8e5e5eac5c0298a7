//! Bugs that `xebec chaos --installed` must find. Only a build with failpoints has them.

use std::sync::OnceLock;

use anyhow::{Result, ensure};

/// The environment variable that names the failpoint.
const VARIABLE: &str = "XEBEC_INSTALLER_FAILPOINT";

/// `restore` takes a silent local store for a lost quorum.
pub(crate) const RESTORE_WITHOUT_ASKING: &str = "restore-without-asking";
/// `reset` deletes the data of a master that could not leave.
pub(crate) const RESET_WITHOUT_LEAVING: &str = "reset-without-leaving";

static ENABLED: OnceLock<String> = OnceLock::new();

/// Enables the failpoint that the environment names. `xebec` itself never calls this.
///
/// # Errors
/// There is none of that name.
pub fn enable_from_environment() -> Result<()> {
    let Ok(name) = std::env::var(VARIABLE) else { return Ok(()) };
    ensure!([RESTORE_WITHOUT_ASKING, RESET_WITHOUT_LEAVING].contains(&name.as_str()), "no such failpoint: {name}");
    ENABLED.get_or_init(|| name);
    Ok(())
}

pub(crate) fn is_enabled(name: &str) -> bool {
    xebec_failpoints::ARE_COMPILED_IN && ENABLED.get().is_some_and(|enabled| enabled == name)
}
