//! The files of a release, and the message of its tag. That has their checksums, so the workflow `release.yml` publishes only
//! what has passed the check.

use std::{fs, io, path::Path};

use anyhow::{Context as _, Result};
use xebec_machine::shell;

const CHECKSUMS: &str = "SHA256SUMS";
const TAG_MESSAGE: &str = "tag-message";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The packages of one commit.
pub(super) struct Publication {
    commit: String,
    checksums: String,
}

impl Publication {
    /// Copies the files from `built` to `packages` in `results`, where a later build cannot replace them.
    /// Returns `None` if the checkout differs from its commit, since no tag would then name their sources.
    pub(super) fn keep(checkout: &Path, built: &Path, results: &Path) -> Result<Option<Self>> {
        let git = |arguments: &[&str]| shell::run("git", &[&["-C", &checkout.to_string_lossy()], arguments].concat());
        if !git(&["status", "--porcelain"])?.trim().is_empty() {
            return Ok(None);
        }

        let kept = results.join("packages");
        fs::create_dir_all(&kept)?;
        let checksums = fs::read_to_string(built.join(CHECKSUMS))?;
        for name in checksums.lines().filter_map(|line| line.split_whitespace().nth(1)).chain([CHECKSUMS]) {
            fs::copy(built.join(name), kept.join(name)).with_context(|| format!("failed to copy {name}"))?;
        }

        Ok(Some(Self { commit: git(&["rev-parse", "HEAD"])?.trim().to_owned(), checksums }))
    }

    /// To be called once every step has passed.
    pub(super) fn write_tag_message(&self, results: &Path) -> Result<()> {
        let message = format!("Xebec {VERSION}\n\nChecked commit: {}\n\n{}", self.commit, self.checksums);
        Ok(fs::write(results.join(TAG_MESSAGE), message)?)
    }

    /// To be called before a step runs, since it may fail although it has passed before.
    pub(super) fn remove_tag_message(results: &Path) -> io::Result<()> {
        match fs::remove_file(results.join(TAG_MESSAGE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::build;

    /// A checkout with one commit, its packages in `built`, and an empty `results`.
    struct Fixture(TempDir);

    impl Fixture {
        fn new() -> Self {
            let fixture = Self(tempfile::tempdir().unwrap());
            let create =
                "mkdir checkout built results; cd built; echo checked >xebec.deb; sha256sum xebec.deb >SHA256SUMS
                cd ../checkout; git init -q; git config user.name test; git config user.email test@example.com
                git commit -q --allow-empty -m first";
            fixture.script(create).unwrap();
            fixture
        }

        fn script(&self, script: &str) -> Result<String> {
            shell::run("sh", &["-ec", &format!("cd \"$0\"; {script}"), &self.0.path().to_string_lossy()])
        }

        fn keep(&self) -> Option<Publication> {
            let [checkout, built, results] = ["checkout", "built", "results"].map(|name| self.0.path().join(name));
            Publication::keep(&checkout, &built, &results).unwrap()
        }

        /// Tags as the manual says, after `mistake`, and runs the workflow's script.
        fn publish(mistake: &str, tag: &str) -> Result<String> {
            let fixture = Self::new();
            fixture.keep().unwrap().write_tag_message(&fixture.0.path().join("results")).unwrap();

            let verify = build::root().join(".github/verify-release");
            let tagging = format!("git tag -a {tag} -F ../results/tag-message");
            fixture.script(&format!("cd checkout; {mistake}; {tagging}; {verify:?} {tag} ../results/packages"))
        }
    }

    #[test]
    fn only_the_checked_files_of_the_checked_commit_are_published() {
        let tag = format!("v{VERSION}");
        Fixture::publish("echo rebuilt >../built/xebec.deb", &tag).unwrap();

        for (mistake, expected) in [
            ("echo rebuilt >../results/packages/xebec.deb", "the files are not those"),
            ("touch ../results/packages/other.deb", "the files are not those"),
            ("rm ../results/packages/xebec.deb", "the files are not those"),
            (": >../results/packages/SHA256SUMS", "SHA256SUMS is not"),
            ("git commit -q --allow-empty -m later", "another commit"),
            ("echo by hand >../results/tag-message", "does not begin with"),
        ] {
            let error = Fixture::publish(mistake, &tag).unwrap_err().to_string();
            assert!(error.contains(expected), "{mistake}: {error}");
        }
        assert!(Fixture::publish("true", "v0.0.1").unwrap_err().to_string().contains("does not begin with"));
    }

    #[test]
    fn packages_of_uncommitted_sources_are_not_kept() {
        let fixture = Fixture::new();
        fixture.script("touch checkout/new.rs").unwrap();
        assert!(fixture.keep().is_none());
    }
}
