//! A file's place follows its subject, and not its release. What exists only for the promise to programs is in `deprecated/`, and
//! the compiler keeps the product and its tests on the forms that run.

use std::fs;

use anyhow::Result;

use super::sources::rust_files;
use crate::build;

/// Where wrappers may be: the thin crates, the crate for other programs that has some, and beside a type, its methods.
const PLACES: [&str; 3] = ["deprecated/", "scheduler/core/src/deprecated.rs", "/src/deprecated_methods.rs"];

const MAY_ALLOW: [&str; 2] = [
    // The test of deprecated methods that need private code.
    "api/src/codec/census.rs",
    // A function that tokio has deprecated for an unsafe one.
    "node/runtime/src/announcer/link.rs",
];

pub fn check() -> Result<Vec<String>> {
    let root = build::root();
    let mut violations = Vec::new();
    for path in rust_files(&root)? {
        let shown = path.strip_prefix(&root).unwrap_or(&path).display().to_string();
        violations.extend(violations_in(&shown, &fs::read_to_string(&path)?));
    }
    Ok(violations)
}

fn violations_in(path: &str, text: &str) -> Vec<String> {
    if path.split('/').any(|part| part == "internal" || part == "internal.rs") {
        return vec![format!("{path}: name the module by its subject; a live crate is internal as a whole")];
    }
    if PLACES.iter().any(|place| path.starts_with(place) || path.ends_with(place)) {
        return Vec::new();
    }

    let lines: Vec<_> = text.lines().collect();
    let mut violations = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let at = format!("{path}:{}", index + 1);
        // A method is indented.
        if line.starts_with("#[deprecated") || line.starts_with("#![deprecated") {
            violations.push(format!("{at}: move the item to its thin crate in deprecated/"));
        }

        // A re-export gives a wrapper its released path.
        let is_reexport = lines.get(index + 1).is_some_and(|next| next.starts_with("pub use deprecated::"));
        if silences(line.trim()) && !is_reexport && !MAY_ALLOW.contains(&path) {
            violations.push(format!("{at}: use the successor; only wrappers may allow `deprecated`"));
        }
    }
    violations
}

fn silences(line: &str) -> bool {
    let mut words = line.split(['[', '(', ',', ')', ' ']);
    line.starts_with('#')
        && words.any(|word| word == "allow" || word == "expect")
        && words.any(|word| word == "deprecated")
}

#[cfg(test)]
mod tests {
    use super::violations_in;

    #[test]
    fn wrappers_silenced_warnings_and_internal_folders_in_the_product_are_found() {
        for (path, text) in [
            ("node/core/src/a.rs", "#[allow(deprecated)]\nfn f() {}"),
            ("node/core/src/a.rs", "#[expect(dead_code, deprecated)]\nuse crate::old;"),
            ("fuzz/tests/a.rs", "#![allow(deprecated, reason = \"old\")]"),
            ("node/core/src/deprecated.rs", "#[deprecated]\npub fn old() {}"),
            ("node/core/src/internal/plan.rs", ""),
        ] {
            assert_eq!(violations_in(path, text).len(), 1, "{path}: {text}");
        }
    }

    #[test]
    fn thin_crates_and_deprecated_methods_pass() {
        for (path, text) in [
            ("deprecated/node-core/src/lib.rs", "#![allow(deprecated)]\n#[deprecated]\npub fn old() {}"),
            ("node/core/src/deprecated_methods.rs", "#![allow(deprecated)]"),
            ("client/src/a.rs", "impl A {\n    #[deprecated]\n    pub fn old() {}\n}"),
            ("scheduler/core/src/lib.rs", "#[allow(deprecated)]\npub use deprecated::old;"),
        ] {
            assert_eq!(violations_in(path, text), [""; 0], "{text}");
        }
    }
}
