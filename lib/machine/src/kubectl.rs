//! Whether this machine has a kubectl that the documented commands work with.

use anyhow::{Result, bail};
use serde_json::Value;

use crate::shell;

/// The oldest minor version that has every flag which the manual and the tests use.
const MINOR_MIN: u32 = 28;
const REMEDY: &str = "install a current one as https://kubernetes.io/docs/tasks/tools/ describes";

/// Checks the kubectl on `PATH`.
///
/// # Errors
/// It is missing or old; the error is one sentence with the remedy.
pub fn check() -> Result<()> {
    check_version(shell::run("kubectl", &["version", "--client", "--output=json"]).ok().as_deref())
}

fn check_version(printed: Option<&str>) -> Result<()> {
    let Some(printed) = printed else { bail!("kubectl is missing: {REMEDY}") };

    // A build from source may not know its version.
    match minor_version(printed) {
        Some(minor) if minor < MINOR_MIN => bail!("kubectl 1.{minor} is too old for this cluster: {REMEDY}"),
        _ => Ok(()),
    }
}

fn minor_version(printed: &str) -> Option<u32> {
    let version: Value = serde_json::from_str(printed).ok()?;
    version["clientVersion"]["minor"].as_str()?.trim_end_matches('+').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_old_kubectl_is_reported() {
        let check = |minor: &str| check_version(Some(&format!(r#"{{"clientVersion": {{"minor": "{minor}"}}}}"#)));

        assert!(check_version(None).unwrap_err().to_string().starts_with("kubectl is missing: install"));
        assert!(check("20+").unwrap_err().to_string().starts_with("kubectl 1.20 is too old"));
        check("35").unwrap();
        check("").unwrap();
    }
}
