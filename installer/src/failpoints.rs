//! Bugs that `xebec chaos --installed` must find. Only a build with failpoints has them.

/// The environment variable that names the enabled one.
const VARIABLE: &str = "XEBEC_INSTALLER_FAILPOINT";

/// `restore` takes a silent local store for a lost quorum.
pub const RESTORE_WITHOUT_ASKING: &str = "restore-without-asking";
/// `reset` deletes the data of a master that could not leave.
pub const RESET_WITHOUT_LEAVING: &str = "reset-without-leaving";

pub fn is_enabled(name: &str) -> bool {
    xebec_failpoints::ARE_COMPILED_IN && std::env::var(VARIABLE).is_ok_and(|enabled| enabled == name)
}
