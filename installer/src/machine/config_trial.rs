//! A master's way back from a configuration with which it does not become healthy (ADR 140).
//!
//! Before it restarts itself into other files, it saves the ones that it runs with. They are put back if its components cannot
//! start, if it keeps dying, or if it is not healthy in time. None of that needs the store, or the command that asked for the restart.

use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use xebec_installer_core::{
    config_rollout::{Base, Failure},
    health::Health,
};

use super::{LAST_GOOD_FILE, config, config_file::read_text, named_files::NamedFiles};
use crate::files;

const TRIAL_FILE: &str = "config-trial.json";
const BASE_FILE: &str = "config-base.json";
const FAILURE_FILE: &str = "config-failure.json";
pub const FILES: [&str; 3] = [TRIAL_FILE, BASE_FILE, FAILURE_FILE];
/// More than one, since a power loss says nothing of a configuration.
const STARTS_MAX: u32 = 3;

/// The files with which a master has been healthy.
#[derive(Clone, Serialize, Deserialize)]
pub struct LastGood {
    pub text: String,
    pub files: NamedFiles,
    pub base: Base,
}

#[derive(Serialize, Deserialize)]
struct Trial {
    /// Of the shared configuration that is tried.
    digest: String,
    starts: u32,
    last_good: LastGood,
    /// The cluster's health before the restart, as JSON: the trial must go on in a release that cannot read it.
    #[serde(default)]
    before: serde_json::Value,
}

pub fn base(dir: &Path) -> Result<Base> {
    Ok(files::read_json(&dir.join(BASE_FILE))?.unwrap_or_default())
}

pub fn set_base(dir: &Path, base: &Base) -> Result<()> {
    files::write_json(&dir.join(BASE_FILE), base)
}

/// The outcome of the last trial, if it failed.
pub fn failure(dir: &Path) -> Result<Option<Failure>> {
    files::read_json(&dir.join(FAILURE_FILE))
}

pub fn forget_failure(dir: &Path) -> Result<()> {
    files::remove_file(&dir.join(FAILURE_FILE))
}

pub fn is_in_progress(dir: &Path) -> bool {
    dir.join(TRIAL_FILE).exists()
}

pub fn begin(dir: &Path, digest: String, last_good: LastGood) -> Result<()> {
    files::write_json(&dir.join(TRIAL_FILE), &Trial { digest, starts: 0, last_good, before: serde_json::Value::Null })
}

/// Notes what the trial in progress is compared with.
pub fn set_health_before(dir: &Path, health: &Health) -> Result<()> {
    let Some(trial) = files::read_json::<Trial>(&dir.join(TRIAL_FILE))? else { return Ok(()) };
    files::write_json(&dir.join(TRIAL_FILE), &Trial { before: serde_json::to_value(health)?, ..trial })
}

/// `None` if an earlier release has begun the trial.
pub fn health_before(dir: &Path) -> Result<Option<Health>> {
    let trial: Option<Trial> = files::read_json(&dir.join(TRIAL_FILE))?;
    Ok(trial.and_then(|trial| serde_json::from_value(trial.before).ok()))
}

/// Whether falling back would leave this file, in base64, as it is.
pub fn keeps_file(dir: &Path, path: &Path, content: Option<&String>) -> Result<bool> {
    let trial: Option<Trial> = files::read_json(&dir.join(TRIAL_FILE))?;
    Ok(trial.is_none_or(|trial| trial.last_good.files.0.get(path) == content))
}

pub fn end(dir: &Path) -> Result<()> {
    files::remove_file(&dir.join(TRIAL_FILE))?;
    files::sync_parent(&dir.join(TRIAL_FILE))
}

/// Puts the last good files back, and keeps the tried ones beside them. Returns whether a trial was in progress.
///
/// # Errors
/// A file cannot be read or written.
pub fn fall_back(dir: &Path, reason: &str) -> Result<bool> {
    let Some(Trial { digest, last_good, .. }) = files::read_json(&dir.join(TRIAL_FILE))? else { return Ok(false) };
    tracing::error!(reason, "failed to run with the new configuration; returning to the last good one");

    last_good.files.write()?;
    files::replace(&dir.join(config::FILE_NAME), &last_good.text)?;
    set_base(dir, &last_good.base)?;

    files::write_json(&dir.join(FAILURE_FILE), &Failure { id: rand::random(), digest, reason: reason.to_owned() })?;
    end(dir)?;
    Ok(true)
}

/// Makes config.yaml the file that the master is to start with.
///
/// # Errors
/// A file cannot be read or written.
pub fn before_master_start(dir: &Path) -> Result<()> {
    recover_lost_file(dir)?;

    let Some(mut trial) = files::read_json::<Trial>(&dir.join(TRIAL_FILE))? else { return Ok(()) };
    if trial.starts >= STARTS_MAX {
        return fall_back(dir, &format!("it exited {STARTS_MAX} times before it was healthy")).map(drop);
    }

    // A master must start on a full disk.
    trial.starts += 1;
    if let Err(error) = files::write_json(&dir.join(TRIAL_FILE), &trial) {
        tracing::warn!(error = format!("{error:#}"), "failed to count a start with a new configuration");
    }
    Ok(())
}

/// Whether config.yaml is missing, empty or only comments, although the master has run with one. That must not count as an edit, which would
/// give all masters the defaults.
pub fn is_file_lost(dir: &Path) -> bool {
    let is_empty = |name| read_text(&dir.join(name)).is_ok_and(|text| text.unwrap_or_default().trim().is_empty());
    let has_no_document = |name| {
        let is_blank =
            |text: &str| xebec_yaml::documents(text).iter().all(|(_, document)| xebec_yaml::is_blank(document));
        read_text(&dir.join(name)).is_ok_and(|text| is_blank(&text.unwrap_or_default()))
    };

    (is_empty(config::FILE_NAME) && !is_empty(LAST_GOOD_FILE))
        || (has_no_document(config::FILE_NAME) && !has_no_document(LAST_GOOD_FILE))
}

pub fn recover_lost_file(dir: &Path) -> Result<()> {
    if is_file_lost(dir)
        && let Some(text) = read_text(&dir.join(LAST_GOOD_FILE))?
    {
        files::write(&dir.join(config::FILE_NAME), text)?;
        tracing::warn!("config.yaml was missing or empty; wrote the last good one");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use xebec_installer_core::health::{Check, Finding};

    use super::*;

    fn text(dir: &Path) -> String {
        fs::read_to_string(dir.join(config::FILE_NAME)).unwrap()
    }

    #[test]
    fn a_master_that_keeps_dying_returns_to_its_last_good_files() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let files = NamedFiles([(dir.join("named"), "Z29vZA==".into())].into());
        begin(dir, "b".into(), LastGood { text: "good".into(), files, base: Base::Revision("a".into()) }).unwrap();
        for name in [config::FILE_NAME, "named"] {
            fs::write(dir.join(name), "bad").unwrap();
        }

        for _ in 0..STARTS_MAX {
            before_master_start(dir).unwrap();
            assert_eq!(text(dir), "bad");
        }
        before_master_start(dir).unwrap();

        assert_eq!(text(dir), "good");
        assert_eq!(fs::read_to_string(dir.join("named")).unwrap(), "good");
        assert_eq!(base(dir).unwrap(), Base::Revision("a".into()));
        assert_eq!(failure(dir).unwrap().unwrap().digest, "b");
        assert!(!fall_back(dir, "a later failure").unwrap());
    }

    #[test]
    fn the_health_before_a_trial_outlasts_the_restart() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let last_good = LastGood { text: String::new(), files: NamedFiles([].into()), base: Base::First };
        begin(dir, "b".into(), last_good).unwrap();
        assert_eq!(health_before(dir).unwrap(), None);

        let health = Health::new(vec![Finding::warning(Check::Nodes, "silent").of("n1")], [Check::Tokens].into());
        set_health_before(dir, &health).unwrap();
        before_master_start(dir).unwrap();

        assert_eq!(health_before(dir).unwrap(), Some(health));
    }

    #[test]
    fn a_lost_file_is_put_back_and_an_edited_one_stays() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(LAST_GOOD_FILE), "good").unwrap();
        before_master_start(dir.path()).unwrap();
        assert_eq!(text(dir.path()), "good");

        for (written, expected) in [("\n", "good"), ("{}", "{}")] {
            fs::write(dir.path().join(config::FILE_NAME), written).unwrap();
            before_master_start(dir.path()).unwrap();
            assert_eq!(text(dir.path()), expected);
        }
    }
}
