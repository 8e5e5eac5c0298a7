//! What each master publishes of itself in the store.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{manifests::ManifestsReport, plan::Refusal, settings::Settings, survey::Survey};

/// A master's report. Fields that an earlier release does not write have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    /// The generation of the keys with which it is running and ready.
    pub generation: u64,
    /// The first end of any of its certificates and CAs.
    pub certificates_expire: Option<Timestamp>,
    pub last_backup: Option<Timestamp>,
    /// Why the last scheduled backup failed, if it did.
    pub backup_error: Option<String>,
    /// Why it would not start again with the files that it has now.
    pub config_error: Option<String>,
    /// Why it cannot hold the virtual IP.
    pub virtual_ip_error: Option<String>,
    pub restarting_children: Vec<RestartingChild>,
    /// The settings with which it is running.
    pub settings: Option<Settings>,
    pub program: Option<Program>,
    pub manifests: ManifestsReport,
}

/// A process of a master that keeps exiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestartingChild {
    pub name: String,
    pub restarts: u32,
    pub last_exit: String,
}

/// The program that a master runs, and the one that it would restart into.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Program {
    /// Random, and different after each restart.
    pub run_id: String,
    pub installed_version: String,
    /// Whether the installed file is another one than the running one.
    pub is_replaced: bool,
}

/// The precondition of a rolling restart.
pub(crate) fn require_restartable(survey: &Survey, reports: &BTreeMap<String, Report>) -> Result<(), Refusal> {
    survey.require_all_healthy()?;

    for member in survey.members() {
        if let Some(error) = reports.get(&member.name).and_then(|report| report.config_error.as_ref()) {
            let reason = format!("{} would not start again ({error})", member.name);
            return Err(Refusal::new(reason, "fix that, and run `xebec config check` there"));
        }
    }
    Ok(())
}
