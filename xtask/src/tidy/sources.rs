//! Forbidden source patterns: clocks and the environment in pure crates, sleeping or ignored tests, and formatted URLs.

use std::{fs, path::Path};

use anyhow::Result;

use crate::build;

/// Effects that pure crates reach without a dependency.
const IMPURE: [&str; 8] = [
    "SystemTime::now",
    "Instant::now",
    "std::env",
    "std::fs",
    "std::net::Tcp",
    "std::process",
    "std::thread",
    "Timestamp::now",
];

/// The same in a list of imports from `std`.
const IMPURE_MODULES: [&str; 4] = ["env", "fs", "process", "thread"];

/// The product's clients of the API.
const CLIENTS: [&str; 6] = ["client/", "controllers/", "dashboard/", "installer/", "node/", "scheduler/"];

pub fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for path in rust_files(&build::root())? {
        let text = fs::read_to_string(&path)?;
        let shown = path.strip_prefix(build::root()).unwrap_or(&path).display().to_string();
        violations.extend(violations_in(&shown, &text));
    }
    Ok(violations)
}

fn violations_in(path: &str, text: &str) -> Vec<String> {
    let pure = path.contains("/core/src/") || ["api/src/", "cel/src/"].iter().any(|dir| path.starts_with(dir));
    let is_client = CLIENTS.iter().any(|dir| path.starts_with(dir));
    let test_file = path.contains("/tests/") || path.ends_with("/tests.rs") || path.ends_with("_tests.rs");

    let mut violations = Vec::new();
    let product_lines = if test_file { 0 } else { lines_without_tests(text) };
    let mut in_std_import = false;
    for (number, line) in text.lines().enumerate() {
        let in_tests = number >= product_lines;
        let code = line.split("//").next().unwrap_or_default();
        let at = format!("{path}:{}", number + 1);

        in_std_import |= code.trim_start().starts_with("use std::{");
        let imports_effects =
            in_std_import && code.split([' ', '{', '}', ',', ':']).any(|word| IMPURE_MODULES.contains(&word));
        in_std_import &= !code.contains(';');

        if in_tests && (sleeps(code) || code.trim_start().starts_with("#[ignore")) {
            violations.push(format!("{at}: a test must wait for a condition, not sleep, and is never ignored"));
        }
        if pure && !in_tests && (imports_effects || IMPURE.iter().any(|word| code.contains(word))) {
            violations.push(format!("{at}: pure code must not use the clock, the environment, files or threads"));
        }
        if is_client && !in_tests && formats_url(code) {
            violations.push(format!("{at}: build the URL with xebec_api::url::Url, which escapes names"));
        }
    }
    violations
}

/// The lines before the file's module of tests. Other items for tests, such as `mod tests;`, may stand anywhere.
pub fn lines_without_tests(text: &str) -> usize {
    let lines: Vec<_> = text.lines().collect();
    let opens_module = |line: &str| line.split(' ').take(2).any(|word| word == "mod") && line.ends_with('{');
    let item_after = |at: usize| lines[at..].iter().find(|line| !line.starts_with("#["));

    let start = (0..lines.len())
        .find(|at| lines[*at] == "#[cfg(test)]" && item_after(*at).is_some_and(|item| opens_module(item)));
    start.unwrap_or(lines.len())
}

/// Every Rust source of the checkout.
pub fn rust_files(dir: &Path) -> Result<Vec<std::path::PathBuf>> {
    files_with_extension(dir, "rs")
}

/// Every file of the checkout with this extension.
pub fn files_with_extension(dir: &Path, wanted: &str) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        if entry.file_type()?.is_dir() {
            if !["target", ".git", "node_modules"].contains(&name.to_string_lossy().as_ref()) {
                found.extend(files_with_extension(&path, wanted)?);
            }
        } else if path.extension().is_some_and(|extension| extension == wanted) {
            found.push(path);
        }
    }

    found.sort();
    Ok(found)
}

/// Whether a string begins as a path of the API, and has a placeholder.
fn formats_url(code: &str) -> bool {
    let mut literals = code.split('"').skip(1).step_by(2);
    literals.any(|literal| (literal.starts_with("/api/") || literal.starts_with("/apis/")) && literal.contains('{'))
}

/// Whether this lets time pass. `clock_nanosleep` is a system call that a test may be about.
fn sleeps(code: &str) -> bool {
    code.match_indices("sleep(").any(|(at, _)| !code[..at].ends_with("clock_nano"))
}

#[cfg(test)]
mod tests {
    use super::violations_in;

    /// In pieces, since this file is checked too.
    const WAITING: &str = concat!("tokio::time::sle", "ep(d).await;\n");
    const SYSTEM_CALL: &str = concat!("libc::clock_nanosle", "ep(clock, flags, &until, left);\n");

    #[test]
    fn clocks_in_pure_code_and_sleeping_tests_are_found() {
        assert_eq!(violations_in("store/core/src/a.rs", "let t = Instant::now();\n").len(), 1);
        assert_eq!(violations_in("store/server/tests/a.rs", WAITING).len(), 1);
        assert_eq!(violations_in("node/core/src/dns_tests.rs", WAITING).len(), 1);
        assert!(violations_in("chaos/clock/tests/a.rs", SYSTEM_CALL).is_empty());
        assert_eq!(violations_in("node/runtime/src/a.rs", "#[cfg(test)]\nmod tests {\n#[ignore]\n}\n").len(), 1);
    }

    #[test]
    fn only_a_module_with_a_body_begins_the_tests() {
        let clock = "let t = Instant::now();\n";
        for (item, violations) in
            [("mod tests;", 1), ("fn sample() {", 1), ("mod tests {", 0), ("pub(crate) mod fake {", 0)]
        {
            let text = format!("#[cfg(test)]\n{item}\n{clock}");
            assert_eq!(violations_in("store/core/src/a.rs", &text).len(), violations, "{item}");
        }
    }

    #[test]
    fn effects_are_found_in_a_list_of_imports() {
        assert_eq!(violations_in("store/core/src/a.rs", "use std::{fmt, fs};\n").len(), 1);
        assert_eq!(violations_in("store/core/src/a.rs", "use std::{\n    fmt,\n    process::exit,\n};\n").len(), 1);
        assert!(violations_in("node/core/src/a.rs", "use std::{fmt, mem};\nuse crate::{env, pod};\n").is_empty());
    }

    #[test]
    fn a_client_formats_no_url() {
        assert_eq!(violations_in("installer/src/a.rs", r#"get(format!("/api/v1/nodes/{name}"))"#).len(), 1);
        assert!(violations_in("installer/src/a.rs", r#"if old { get("/api/v1/nodes") } else { return }"#).is_empty());
    }

    #[test]
    fn shells_may_look_at_the_clock() {
        assert!(violations_in("store/server/src/a.rs", &format!("let t = Instant::now();\n{WAITING}")).is_empty());
    }

    #[test]
    fn tests_of_pure_code_may_run_programs() {
        assert!(violations_in("node/core/src/proxy_tests.rs", "use std::process::Command;\n").is_empty());
        assert!(violations_in("api/src/tests.rs", "std::fs::read(path);\n").is_empty());
    }
}
