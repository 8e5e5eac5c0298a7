//! `xebec config show` and `xebec config diff`. Neither prints a secret, or the content of a file.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::json;
use xebec_installer_core::{
    config_revisions::{Change, Revision},
    settings::Settings,
};

use super::output::{OutputFlags, columns, table};
use crate::{
    machine::{
        Machine,
        keys::Keys,
        records::{MANIFESTS_KEY, SETTINGS_KEY},
        sealed::Sealed,
        shared_config::{self, Revisions},
        store_client::StoreClient,
    },
    manifests::sync::StoredManifests,
};

pub(super) const NO_REVISION: &str = "the cluster has no configuration of its own yet; see `xebec status`";
const DIGEST_LETTERS_SHOWN: usize = 12;

fn describe_file(keys: &Keys) -> impl Fn(&str) -> String {
    |content| format!("content {}", &keys.digest(content)[..DIGEST_LETTERS_SHOWN])
}

/// The revision with this number, or the current one.
pub(super) fn find(revisions: &Revisions, number: Option<u64>) -> Result<&Revision> {
    let history = revisions.history.value().context(NO_REVISION)?;
    let number = number.unwrap_or(history.current.number);
    let found = history.revisions().find(|revision| revision.number == number);
    found.with_context(|| format!("there is no revision {number}; `xebec config show` lists those that are kept"))
}

pub(super) async fn show(machine: &Machine, number: Option<u64>, output: OutputFlags) -> Result<()> {
    let keys = Keys::load(machine)?;
    let store = StoreClient::local(machine)?;
    let revisions = Revisions::read(machine, &keys).await?;
    let shown = find(&revisions, number)?;
    let mut settings = shown.config.shown(describe_file(&keys));
    settings.extend(store.get_json::<Settings>(SETTINGS_KEY).await?.unwrap_or_default().0);

    // A rollback repeats a content; a master counts as running the newest revision that has it.
    let masters = shared_config::masters(&store).await?.into_iter();
    let mut running: BTreeMap<_, _> = masters.filter_map(|(name, master)| Some((name, master?.running))).collect();
    let mut history = Vec::new();
    for revision in revisions.history.value().context(NO_REVISION)?.revisions() {
        let digest = shared_config::digest(&revision.config, &keys);
        let names: Vec<_> = running.extract_if(.., |_, own| *own == digest).map(|(name, _)| name).collect();
        let time = format!("{:.0}", revision.time);
        history.push(json!({"revision": revision.number, "time": time, "from": revision.master, "runningOn": names}));
    }

    let mut stored = Sealed::<StoredManifests>::new(machine, &keys, MANIFESTS_KEY)?;
    stored.refresh().await?;
    let manifests: Vec<_> = stored.value().iter().flat_map(|stored| stored.files.0.keys().cloned()).collect();

    let document =
        json!({"revision": shown.number, "settings": settings, "revisions": history, "manifests": manifests});
    let mut tables = vec![
        table(["SETTING", &format!("IN REVISION {}", shown.number)], settings.into_iter().map(<[String; 2]>::from)),
        columns([("REVISION", "revision"), ("TIME", "time"), ("FROM", "from"), ("RUNNING ON", "runningOn")], &history),
    ];
    if !manifests.is_empty() {
        tables.push(table(["MANIFEST"], manifests.into_iter().map(|name| [name])));
    }
    output.print(&tables.join("\n"), &document);
    Ok(())
}

pub(super) async fn diff(machine: &Machine, output: OutputFlags) -> Result<()> {
    let keys = Keys::load(machine)?;
    let revisions = Revisions::read(machine, &keys).await?;
    let current = revisions.history.value().map(|history| history.current.config.clone()).unwrap_or_default();

    // An invalid file is an error here, where other commands would use the last good one.
    let changes = current.changes_to(&shared_config::read(&Machine::load(&machine.dir)?), describe_file(&keys));
    output.print(&describe(&changes), &json!({"items": changes}));
    Ok(())
}

fn describe(changes: &[Change]) -> String {
    if changes.is_empty() {
        return "this master's files have the cluster's configuration".to_owned();
    }

    let mut lines = Vec::new();
    for Change { setting, from, to } in changes {
        lines.extend(from.as_ref().map(|value| format!("- {setting}: {value}")));
        lines.extend(to.as_ref().map(|value| format!("+ {setting}: {value}")));
    }
    lines.join("\n")
}
