//! Finds out whether the master would start again, whenever its files or its package change.

use std::{
    env, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{process::Command, time::Instant};
use xebec_installer_core::report::Program;

use super::State;
use crate::{
    machine::{
        Machine, SETTINGS_FILE, config, encryption,
        named_files::NamedFiles,
        program::{self, THIS_PROGRAM},
        records::SHARED_CONFIG_PREFIX,
        shared_config::{self, Record},
        store_client::StoreClient,
    },
    wait::within,
};

const POLL: Duration = Duration::from_secs(1);
/// A failed check is repeated although no file has changed: its cause may be in the store.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// A check reads all Secrets.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// What a check depends on.
#[derive(PartialEq, Eq)]
struct Inputs {
    texts: [Option<Vec<u8>>; 2],
    named_files: Option<NamedFiles>,
    program: Option<(u64, u64)>,
}

pub(super) async fn run(state: &State) -> Result<()> {
    let mut checked = None;
    let mut checked_at = Instant::now();

    loop {
        tokio::time::sleep(POLL).await;
        let inputs = Some(inputs(&state.machine.dir));
        let is_due = state.report().config_error.is_some() && checked_at.elapsed() > RECHECK_INTERVAL;
        if inputs == checked && !is_due {
            continue;
        }

        // The API server may reload the operator's file, but not one that lacks the key of a stored Secret.
        if would_start(state).await
            && let Err(error) = encryption::write_merged(&state.machine, &state.keys.shared.keyring)
        {
            tracing::warn!(error = format!("{error:#}"), "failed to update the encryption configuration");
        }
        checked = inputs;
        checked_at = Instant::now();
    }
}

/// Tells the other masters what this one's files say. It is apart from the check, which waits for theirs to say the same.
pub(super) async fn publish_shared(state: &State) -> Result<()> {
    state.ready.cancelled().await;
    let store = StoreClient::local(&state.machine)?;
    let key = format!("{SHARED_CONFIG_PREFIX}{}", state.machine.installation.name);
    let mut published = None;

    loop {
        // A file that cannot be read is reported by the check.
        if let Ok(machine) = Machine::load(&state.machine.dir) {
            let record =
                Record { running: state.shared_config.clone(), files: shared_config::digests(&machine, &state.keys) };
            if published.as_ref() != Some(&record) {
                match store.put(&key, serde_json::to_vec(&record)?).await {
                    Ok(()) => published = Some(record),
                    Err(error) => tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to publish the configuration's digests; retrying"
                    ),
                }
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

fn inputs(dir: &Path) -> Inputs {
    Inputs {
        texts: [config::FILE_NAME, SETTINGS_FILE].map(|name| fs::read(dir.join(name)).ok()),
        named_files: Machine::load(dir).ok().map(|machine| NamedFiles::read(&machine).files),
        program: inode(&installed_program()),
    }
}

/// The file that a restart executes.
fn installed_program() -> PathBuf {
    let name = env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
    let on_path = if name.contains('/') { None } else { xebec_machine::shell::find_program(&name) };
    on_path.unwrap_or_else(|| name.into())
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
