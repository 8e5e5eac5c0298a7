//! Skipping of tests that need data or programs from outside the repository.
//!
//! Rust's test harness has no "skipped" result, so a test that returns early looks like a pass. A test that calls into this module
//! is reported by name instead: on standard error, and in the list that `cargo xtask test` prints at its end. With
//! [`NO_SKIP_VARIABLE`] set, as in CI, it fails.
//!
//! ```no_run
//! let Some(swagger) = xebec_machine::skip::shared("oracles/kubernetes-openapi/swagger.json") else { return };
//! ```

use std::{
    env,
    fs::OpenOptions,
    io::{self, Write as _},
    panic::Location,
    path::{Path, PathBuf},
    thread,
};

/// Environment variable: if it is set and not empty, a skipped test fails.
pub const NO_SKIP_VARIABLE: &str = "XEBEC_NO_SKIP";
/// Environment variable: a file to which each skipped test appends one line.
pub const LOG_VARIABLE: &str = "XEBEC_SKIP_LOG";

/// Whether [`NO_SKIP_VARIABLE`] is set.
pub fn is_forbidden() -> bool {
    env::var_os(NO_SKIP_VARIABLE).is_some_and(|value| !value.is_empty())
}

/// Reports the calling test as skipped. The caller then returns.
///
/// # Panics
/// Panics if [`NO_SKIP_VARIABLE`] is set, or if the skip cannot be recorded.
#[track_caller]
pub fn report(reason: &str) {
    // The test harness names each test's thread after the test.
    let thread = thread::current();
    let line = format!("{} ({}): {reason}", thread.name().unwrap_or("unnamed test"), Location::caller().file());
    record(&line, is_forbidden(), env::var_os(LOG_VARIABLE).as_deref().map(Path::new));
    // `eprintln!` would be captured by the harness, and dropped when the test passes.
    writeln!(io::stderr(), "SKIPPED {line}").expect("standard error is writable");
}

/// Returns the path of `relative` in the directory `shared` beside the checkout, or reports the test as skipped.
///
/// # Panics
/// As [`report`].
#[track_caller]
pub fn shared(relative: &str) -> Option<PathBuf> {
    // Read at run time: checkouts may share a target directory, so this binary may have been built in another one.
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"));
    let checkout = package.ancestors().find(|dir| dir.join("Cargo.lock").exists()).expect("the workspace is locked");
    let path = checkout.join("../shared").join(relative);
    if !path.exists() {
        report(&format!("../shared/{relative} not found"));
        return None;
    }
    Some(path)
}

/// Returns the path of a program on `PATH`, or reports the test as skipped.
///
/// # Panics
/// As [`report`].
#[track_caller]
pub fn program(name: &str) -> Option<PathBuf> {
    let found = crate::shell::find_program(name);
    if found.is_none() {
        report(&format!("{name} not found on PATH"));
    }
    found
}

/// Whether the test runs as root; if not, reports it as skipped. `purpose` completes "needs root to".
///
/// # Panics
/// As [`report`].
#[track_caller]
pub fn has_root(purpose: &str) -> bool {
    let is_root = crate::preflight::is_root();
    if !is_root {
        report(&format!("needs root to {purpose}"));
    }
    is_root
}

#[track_caller]
fn record(line: &str, forbidden: bool, log: Option<&Path>) {
    assert!(!forbidden, "{NO_SKIP_VARIABLE} is set, but this test would be skipped: {line}");
    if let Some(log) = log {
        // One write in append mode, so that the lines of concurrent tests do not interleave.
        let file = OpenOptions::new().create(true).append(true).open(log);
        let written = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
        written.unwrap_or_else(|error| panic!("failed to write {}: {error}", log.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_skip_is_one_line_of_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("skipped");
        record("a: no data", false, Some(&log));
        record("b: no program", false, Some(&log));
        assert_eq!(std::fs::read_to_string(log).unwrap(), "a: no data\nb: no program\n");
    }

    #[test]
    #[should_panic(expected = "XEBEC_NO_SKIP is set, but this test would be skipped: a: no data")]
    fn a_forbidden_skip_fails() {
        record("a: no data", true, None);
    }
}
