//! Only wrappers and their tests silence a deprecation warning, so that the compiler keeps the product and its tests on the
//! forms that run.

use std::fs;

use anyhow::Result;

use super::sources::rust_files;
use crate::build;

const EXCEPTIONS: [&str; 5] = [
    // Deprecated items and their tests, beside the private code that they use.
    "api/src/codec/census.rs",
    "apiserver/core/src/limits.rs",
    "chaos/core/src/checks/recovery.rs",
    "proto/src/lib.rs",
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
    let has_wrappers = path.split('/').any(|part| part == "deprecated" || part == "deprecated.rs");
    if has_wrappers || EXCEPTIONS.contains(&path) {
        return Vec::new();
    }

    let lines: Vec<_> = text.lines().map(str::trim).collect();
    let mut violations = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        // A re-export gives a wrapper its released path, and a deprecated module may use its own items.
        let is_reexport = lines.get(index + 1).is_some_and(|next| next.starts_with("pub use "));
        let is_deprecated = index > 0 && lines[index - 1].starts_with("#[deprecated");
        if silences(line) && !is_reexport && !is_deprecated {
            let number = index + 1;
            violations.push(format!("{path}:{number}: use the successor; only deprecated.rs may allow `deprecated`"));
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
    fn the_product_and_its_tests_may_not_silence_a_deprecation() {
        for (path, text) in [
            ("node/core/src/a.rs", "#[allow(deprecated)]\nfn f() {}"),
            ("node/core/src/a.rs", "#[expect(dead_code, deprecated)]\nuse crate::old;"),
            ("fuzz/tests/a.rs", "#![allow(deprecated, reason = \"old\")]"),
        ] {
            assert_eq!(violations_in(path, text).len(), 1, "{text}");
        }
    }

    #[test]
    fn wrappers_their_tests_and_their_reexports_may() {
        for (path, text) in [
            ("node/core/src/deprecated.rs", "#![allow(deprecated)]"),
            ("node/core/src/deprecated/tests.rs", "#![allow(deprecated)]"),
            ("node/core/src/lib.rs", "#[allow(deprecated)]\npub use deprecated::old;"),
            ("node/core/src/lib.rs", "#[deprecated]\n#[allow(deprecated)]\npub mod old;"),
        ] {
            assert_eq!(violations_in(path, text), [""; 0], "{text}");
        }
    }
}
