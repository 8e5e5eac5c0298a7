//! The files in which a running master notes what its next start and the commands need to know without the store.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::State;
use crate::{
    commands::token,
    files,
    machine::{INSTALLATION_FILE, Installation, LAST_GOOD_FILE, MEMBERS_FILE, SETTINGS_FILE, kubernetes_version},
};

/// Pause between two checks that the API server is ready.
const READY_POLL: Duration = Duration::from_millis(250);

pub(super) async fn keep(state: &State) -> Result<()> {
    while state.machine.check_ready().await.is_err() {
        tokio::time::sleep(READY_POLL).await;
    }
    let mut changes = state.cluster.subscribe();
    // Before the first backup, which holds the last good configuration.
    write_or_warn(state);
    state.ready.cancel();

    // For the tokens that an earlier release made. Creating a token does it too.
    if let Err(error) = token::let_tokens_read_nodes(&state.machine).await {
        tracing::warn!(error = format!("{error:#}"), "failed to let bootstrap tokens read Nodes");
    }

    loop {
        changes.changed().await?;
        write_or_warn(state);
    }
}

fn write_or_warn(state: &State) {
    if let Err(error) = write(state) {
        tracing::warn!(error = format!("{error:#}"), "failed to write the master's records; retrying");
    }
}

fn write(state: &State) -> Result<()> {
    let dir = &state.machine.dir;
    files::write(&dir.join(LAST_GOOD_FILE), &state.config_text)?;

    let cluster = state.cluster.borrow().clone();
    if cluster.members.is_empty() {
        return Ok(());
    }
    if let Some(settings) = cluster.settings {
        let noted = kubernetes_version::with_note(settings, cluster.raised_version.as_deref());
        files::write_json(&dir.join(SETTINGS_FILE), &noted)?;
    }
    files::write_json(&dir.join(MEMBERS_FILE), &cluster.members)?;

    // Last, since `init`, `join` and `restore` wait for it. Read again: they may have added a node since this process started.
    let path = dir.join(INSTALLATION_FILE);
    let mut installation: Installation = files::read_json(&path)?.context("the installation is gone")?;
    if let Some(master) = &mut installation.master
        && (!master.has_data || master.force_new_cluster)
    {
        master.has_data = true;
        master.force_new_cluster = false;
        files::write_json(&path, &installation)?;
    }
    Ok(())
}
