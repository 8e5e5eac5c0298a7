//! Each verdict on one of upstream's bug fixes is well-formed, and the test or file that it cites exists.

use std::{collections::BTreeSet, fs};

use anyhow::Result;

use super::sources::{files_with_extension, rust_files};
use crate::build;

const FOLDER: &str = "parity/upstream-fixes";

/// What a verdict may cite.
struct Evidence<F> {
    functions: BTreeSet<String>,
    is_file: F,
}

pub fn check() -> Result<Vec<String>> {
    let root = build::root();
    let mut functions = BTreeSet::new();
    for path in rust_files(&root)? {
        functions.extend(function_names(&fs::read_to_string(path)?).map(str::to_owned));
    }
    let evidence = Evidence { functions, is_file: |path: &str| root.join(path).is_file() };

    let mut violations = Vec::new();
    for path in files_with_extension(&root.join(FOLDER), "txt")? {
        let name = path.file_name().unwrap_or_default().display();
        for (index, line) in fs::read_to_string(&path)?.lines().enumerate() {
            if let Some(fault) = evidence.fault_of(line) {
                violations.push(format!("{FOLDER}/{name}:{}: {fault}", index + 1));
            }
        }
    }
    Ok(violations)
}

fn function_names(source: &str) -> impl Iterator<Item = &str> {
    source.split("fn ").skip(1).filter_map(|rest| Some(rest.split_once('(')?.0))
}

impl<F: Fn(&str) -> bool> Evidence<F> {
    fn fault_of(&self, line: &str) -> Option<String> {
        let fields: Vec<&str> = line.split(" | ").collect();
        let [_release, _pull_request, verdict, _fix, cited] = fields[..] else {
            return Some("expected `RELEASE | PULL REQUEST | VERDICT | FIX | EVIDENCE`".to_owned());
        };

        let is_test = self.functions.contains(cited);
        match verdict {
            "fixed" if !is_test => Some(format!("there is no test `{cited}`")),
            "holds" if !is_test && !(self.is_file)(cited) => Some(format!("there is no test or file `{cited}`")),
            "fixed" | "holds" | "not-applicable" | "open" => None,
            _ => Some(format!("`{verdict}` is none of fixed, holds, not-applicable and open")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fix_needs_a_test_and_what_holds_a_test_or_a_file() {
        let functions = function_names("#[test]\nasync fn it_works() {}").map(str::to_owned).collect();
        let evidence = Evidence { functions, is_file: |path: &str| path == "a.rs" };
        let passes =
            |verdict, cited| evidence.fault_of(&format!("1.37.0 | 1 | {verdict} | A fix. | {cited}")).is_none();

        assert!(passes("fixed", "it_works") && passes("holds", "it_works") && passes("holds", "a.rs"));
        assert!(passes("not-applicable", "Xebec has no Windows nodes."));
        assert!(!passes("fixed", "a.rs") && !passes("holds", "b.rs") && !passes("maybe", "it_works"));
        assert!(evidence.fault_of("1.37.0 | 1 | holds").is_some());
    }
}
