//! The licenses of what the binary contains: a check that all permit its distribution, and their texts for the package.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;

use super::Architecture;
use crate::{build, dependency_tree};

/// SPDX identifiers. MPL-2.0 asks only that the source of its own, unchanged files is available.
const ALLOWED: [&str; 9] =
    ["Apache-2.0", "MIT", "BSD-2-Clause", "BSD-3-Clause", "ISC", "Zlib", "Unicode-3.0", "MPL-2.0", "MPL-2.0+"];
const FILE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
/// Deep enough for the C libraries that crates bundle, such as `liblz4/lib/LICENSE`.
const SUBDIRECTORIES_MAX: usize = 2;

pub(super) struct Dependency {
    pub name: String,
    pub version: String,
    /// An SPDX expression.
    pub license: String,
    pub dir: PathBuf,
}

/// The third-party crates that are linked into `xebec`, by default for this machine.
pub(super) fn dependencies(architecture: Option<Architecture>) -> Result<Vec<Dependency>> {
    let target = architecture.map(|architecture| format!("--target={}", architecture.rust_target()));
    let mut selection = vec!["--package=xebec-cli", "--edges=normal,no-proc-macro"];
    selection.extend(target.as_deref());
    let linked = dependency_tree::crates(&selection)?;

    let mut dependencies = Vec::new();
    for package in dependency_tree::packages(&[])? {
        let text = |field: &str| package[field].as_str().unwrap_or_default();
        let is_linked = linked.iter().any(|used| used.name == text("name") && used.version == text("version"));
        if is_linked && !package["source"].is_null() {
            dependencies.push(Dependency {
                name: text("name").to_owned(),
                version: text("version").to_owned(),
                license: text("license").to_owned(),
                dir: Path::new(text("manifest_path")).with_file_name(""),
            });
        }
    }
    Ok(dependencies)
}

pub fn check() -> Result<Vec<String>> {
    let rejected = dependencies(None)?.into_iter().filter(|dependency| !is_allowed(&dependency.license));
    Ok(rejected.map(|it| format!("{} has the license {:?}, which is not on the list", it.name, it.license)).collect())
}

/// Crates write their expressions as conjunctions of choices.
fn is_allowed(expression: &str) -> bool {
    expression.split(" AND ").all(|choices| choices.split([' ', '/', '(', ')']).any(|name| ALLOWED.contains(&name)))
}

/// Xebec's license, the list of its dependencies, and each of their license texts once.
pub(super) fn notices(architecture: Architecture) -> Result<String> {
    let mut notices = fs::read_to_string(build::root().join("LICENSE"))?;
    notices += "\nXebec contains Rust's standard library (MIT OR Apache-2.0), GCC's libstdc++ (GPL-3.0 WITH GCC-exception-3.1),\n\
                and these crates, unchanged, whose sources are published under these names:\n\n";

    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Dependency { name, version, license, dir } in dependencies(Some(architecture))? {
        let title = format!("{name} {version}");
        writeln!(notices, "  {title}: {license}")?;
        for file in license_files(&dir, SUBDIRECTORIES_MAX)? {
            let text = String::from_utf8_lossy(&fs::read(&file)?).trim().to_owned();
            texts.entry(text).or_default().push(format!("{title}, {}", file.strip_prefix(&dir)?.display()));
        }
    }

    for (text, files) in texts {
        writeln!(notices, "\n{}\n{}\n\n{text}", "=".repeat(80), files.join("\n"))?;
    }
    Ok(notices)
}

fn license_files(dir: &Path, depth: usize) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            if depth > 0 {
                files.extend(license_files(&entry.path(), depth - 1)?);
            }
        } else if FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            files.push(entry.path());
        }
    }

    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::is_allowed;

    #[test]
    fn every_part_of_an_expression_needs_an_allowed_choice() {
        for expression in ["MIT", "MIT/Apache-2.0", "GPL-2.0 OR Apache-2.0", "(MIT OR Apache-2.0) AND Unicode-3.0"] {
            assert!(is_allowed(expression), "{expression}");
        }
        for expression in ["", "GPL-3.0", "MIT AND AGPL-3.0"] {
            assert!(!is_allowed(expression), "{expression}");
        }
    }
}
