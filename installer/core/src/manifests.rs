//! Which master applies a file of the manifests directory (ADR 106), and what `xebec status` says of those files.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A master's manifests, by their paths in the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestsReport {
    pub files: BTreeMap<String, Version>,
    /// The first failure of each file.
    pub errors: BTreeMap<String, String>,
}

/// One master's copy of a file. The greatest is the one that counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    pub modified: Timestamp,
    pub digest: String,
}

/// The reports of all members, by name. A master that is down keeps its last one, so a failover brings no old copy back.
pub type Reports<'a> = BTreeMap<&'a str, &'a ManifestsReport>;

/// The masters that have the content of the file's newest copy.
fn holders<'a>(file: &str, reports: &Reports<'a>) -> Vec<&'a str> {
    let copies = || reports.iter().filter_map(|(master, report)| Some((*master, report.files.get(file)?)));
    let Some(newest) = copies().map(|(_, version)| version).max() else { return Vec::new() };
    copies().filter(|(_, version)| version.digest == newest.digest).map(|(master, _)| master).collect()
}

/// The leader applies a file. If it lacks the newest copy, the masters that have that copy do.
pub fn is_applied_by(master: &str, file: &str, leader: &str, reports: &Reports) -> bool {
    let holders = holders(file, reports);
    if holders.contains(&leader) { master == leader } else { holders.contains(&master) }
}

pub(crate) fn warnings(reports: &Reports) -> Vec<String> {
    let mut warnings = Vec::new();
    for (master, report) in reports {
        for (file, error) in &report.errors {
            warnings.push(format!("{master} failed to apply manifests/{file}: {error}"));
        }

        for file in report.files.keys() {
            let holders = holders(file, reports);
            let others: Vec<_> = reports.keys().copied().filter(|other| !holders.contains(other)).collect();
            if holders.first() == Some(master) && !others.is_empty() {
                let others = others.join(", ");
                warnings.push(format!("manifests/{file} is missing or older on {others}: copy it from {master}."));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

    /// Each master's copy is a second newer than the one before; `-` stands for none.
    fn with_copies<T>(digests: [&str; 3], look: impl Fn(&Reports) -> T) -> T {
        let mut reports = Vec::new();
        for (digest, second) in digests.into_iter().zip(0..) {
            let version = Version { modified: Timestamp::from_second(second).unwrap(), digest: digest.into() };
            let files = (digest != "-").then(|| ("a.yaml".to_owned(), version)).into_iter().collect();
            reports.push(ManifestsReport { files, ..ManifestsReport::default() });
        }
        look(&MASTERS.into_iter().zip(&reports).collect())
    }

    #[test]
    fn the_leader_applies_a_file_unless_its_copy_is_old_or_missing() {
        let applying = |reports: &Reports| MASTERS.map(|master| is_applied_by(master, "a.yaml", "m1", reports));
        assert_eq!(with_copies(["x", "x", "x"], applying), [true, false, false]);
        assert_eq!(with_copies(["y", "x", "x"], applying), [false, true, true]);
        assert_eq!(with_copies(["-", "x", "-"], applying), [false, true, false]);
    }

    #[test]
    fn copies_that_differ_are_named_once() {
        assert!(with_copies(["x", "x", "x"], warnings).is_empty());
        assert_eq!(
            with_copies(["y", "x", "-"], warnings),
            ["manifests/a.yaml is missing or older on m1, m3: copy it from m2."]
        );
    }
}
