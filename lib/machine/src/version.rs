//! The release and commit of this program.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static DESCRIPTION: OnceLock<String> = OnceLock::new();

/// Records the commit; only the first call counts. The binary's crate does this at run time, since a constant here would
/// recompile every crate after each commit.
pub fn set_commit(commit: &str) {
    DESCRIPTION.get_or_init(|| format!("{RELEASE} ({commit})"));
}

/// The release, with the commit if that is known: `1.2.3 (0123abc)`.
pub fn describe() -> &'static str {
    DESCRIPTION.get().map_or(RELEASE, String::as_str)
}
