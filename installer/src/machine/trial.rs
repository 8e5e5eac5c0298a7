//! A trial master: the components read their flags and files as at a start, from a temporary configuration directory.

use anyhow::Result;
use xebec_installer_core::args;

use super::{Machine, config, program};
use crate::files;

/// Fails if the components would not start with the trial master's configuration. Its keys must have been written.
pub async fn check(trial: &Machine) -> Result<()> {
    // The API server would create its audit log.
    let mut file = trial.config.clone();
    for arg in file.args.apiserver.iter_mut().filter(|arg| args::split(arg).0 == "audit-log-path") {
        *arg = format!("audit-log-path={}/audit.log", trial.dir.display());
    }

    files::write(&trial.dir.join(config::FILE_NAME), file.to_yaml()?)?;
    program::run(program::xebec(&["run", "master-check", "--config-dir"]).arg(&trial.dir)).await.map(drop)
}
