//! Finds out whether the master would start again, whenever its files or its package change.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{process::Command, time::Instant};
use xebec_installer_core::{
    args::{self, ENCRYPTION_FLAG},
    report::Program,
    shared_config::differences,
};

use super::State;
use crate::{
    machine::{
        Machine, SETTINGS_FILE, config, encryption,
        named_files::NamedFiles,
        program::{self, THIS_PROGRAM, installed_program},
        shared_config,
    },
    wait::within,
};

const POLL: Duration = Duration::from_secs(1);
/// A failed check is repeated although no file has changed: its cause may be in the store.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// A check reads all Secrets, and all objects if a key is dropped.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
const RELOAD_FLAG: &str = "encryption-provider-config-automatic-reload";

/// What a check depends on.
#[derive(PartialEq, Eq)]
struct Inputs {
    texts: [Option<Vec<u8>>; 2],
    named_files: Option<NamedFiles>,
    program: Option<(u64, u64)>,
}

pub(super) async fn run(state: &State) -> Result<()> {
    let mut checked = None;
    let mut must_update_encryption = false;
    let mut checked_at = Instant::now();

    loop {
        tokio::time::sleep(POLL).await;
        let inputs = Some(inputs(&state.machine.dir));
        let is_due = state.report().config_error.is_some() && checked_at.elapsed() > RECHECK_INTERVAL;
        if inputs != checked || is_due {
            // The check fails for a file that lacks the key of a stored object.
            must_update_encryption = would_start(state).await;
            checked = inputs;
            checked_at = Instant::now();
        }

        if must_update_encryption && state.ready.is_cancelled() {
            match update_encryption(state, checked.as_ref()).await {
                Ok(is_updated) => must_update_encryption = !is_updated,
                Err(error) => tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to update the encryption configuration; retrying"
                ),
            }
        }
    }
}

/// The API server may reload the operator's file. It must not write Secrets with a key that another master lacks.
async fn update_encryption(state: &State, checked: Option<&Inputs>) -> Result<bool> {
    let Some(path) = encryption::own_config(&state.machine) else { return Ok(true) };
    let own = shared_config::digests(&state.machine, &state.keys);
    let others = shared_config::published(&state.machine).await?.others;
    if differences(&own, &others).iter().any(|difference| difference.setting.ends_with(ENCRYPTION_FLAG)) {
        return Ok(false);
    }

    // An edit that was saved during the check has not passed it.
    if checked != Some(&inputs(&state.machine.dir)) {
        return Ok(false);
    }

    // Secrets may need its new key from now on, so no failed trial may bring the old file back.
    let reloaded = NamedFiles::read(&state.machine).files.0.remove_entry(path);
    state.running.last_good().files.0.extend(reloaded);

    // The merged file says which keys are in use, so it changes only if the API server follows it.
    if args::is_on(&state.machine.config.args.apiserver, RELOAD_FLAG) {
        encryption::write_merged(&state.machine, &state.keys.shared.keyring)?;
    }
    Ok(true)
}

fn inputs(dir: &Path) -> Inputs {
    Inputs {
        texts: [config::FILE_NAME, SETTINGS_FILE].map(|name| fs::read(dir.join(name)).ok()),
        named_files: Machine::load(dir).ok().map(|machine| NamedFiles::read(&machine).files),
        program: inode(&installed_program()),
    }
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

/// Has the installed program check the configuration, and reports the result.
pub(super) async fn would_start(state: &State) -> bool {
    let error = within(CHECK_TIMEOUT, check(state)).await.err().map(|error| format!("{error:#}"));
    if let Some(error) = &error {
        tracing::error!(error, "configuration check failed; this master will not restart itself");
    }

    let would_start = error.is_none();
    state.report().config_error = error;
    would_start
}

async fn check(state: &State) -> Result<()> {
    let mut checker = installed_program();
    let is_replaced = inode(&checker) != inode(THIS_PROGRAM.as_ref());
    let mut installed_version = xebec_machine::version::describe().to_owned();

    if is_replaced {
        let printed = program::run(Command::new(&checker).arg("--version"))
            .await
            .context("the installed program does not run")?;
        installed_version = printed.trim().trim_start_matches("xebec ").to_owned();
        // Release 0.2 has no such command.
        if program::run(Command::new(&checker).args(["config", "--help"])).await.is_err() {
            checker = THIS_PROGRAM.into();
        }
    }
    state.report().program = Some(Program { run_id: state.run_id.clone(), installed_version, is_replaced });

    let mut check = Command::new(checker);
    check.args(["config", "check", "--config-dir"]).arg(&state.machine.dir).env("XEBEC_LOG", "off");
    program::run(&mut check).await.map(drop)
}
