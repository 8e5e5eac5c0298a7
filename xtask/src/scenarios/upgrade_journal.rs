//! What a return to the last release does to the journal: the history from before stays, and what the store has compacted meanwhile is
//! a reported gap.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{compaction, testbed::STEP_MAX, writer::Writer};
use crate::{lifecycle::hosts::Host, wait};

const CHANGES: &str = "/xebec.io/v1/changes?name=journal";
const AUTHOR: &str = "alice";

/// Makes a change that each master's journal has, and returns its revision.
pub(super) fn change(masters: &[Arc<Host>], writer: &Writer) -> Result<i64> {
    masters[0].eventually("kubectl get configmap journal || kubectl create configmap journal")?;
    let revision = label(&masters[0], "recorded")?;

    for master in masters {
        wait::until("the journal has a change", STEP_MAX, || require_listed(&writer.get(master, CHANGES)?, revision))?;
    }
    Ok(revision)
}

/// Makes a change that the store forgets at once, and returns its revision.
pub(super) fn change_and_compact(master: &Host) -> Result<i64> {
    let revision = label(master, "compacted")?;
    let later = label(master, "later")?;

    master.script(&compaction::commands(&master.address, "/etc/xebec/pki", &later.to_string()))?;
    Ok(revision)
}

/// Returns what `xebec changes` prints. A last release that has a journal may have recorded the `compacted` change.
pub(super) fn check(masters: &[Arc<Host>], writer: &Writer, recorded: i64, compacted: i64) -> Result<String> {
    let mut has_gap = false;
    for master in masters {
        let list = wait::until(&format!("{} accounts for both changes", master.name), STEP_MAX, || {
            let list = writer.get(master, CHANGES)?;
            require_listed(&list, recorded)?;
            ensure!(
                is_in_gap(&list, compacted) || require_listed(&list, compacted).is_ok(),
                "no gap has {compacted}: {list}"
            );
            Ok(list)
        })?;
        has_gap |= is_in_gap(&list, compacted);
    }

    let printed = masters[0].eventually("xebec changes configmap/journal --namespace default")?;
    ensure!(printed.contains(AUTHOR), "`xebec changes` lacks the earlier history:\n{printed}");
    ensure!(!has_gap || printed.contains("warning: changes from"), "`xebec changes` hides the gap:\n{printed}");
    Ok(printed)
}

fn label(master: &Host, value: &str) -> Result<i64> {
    // Not `kubectl label`, which prints the resourceVersion from before its change.
    let patch = serde_json::json!({"metadata": {"labels": {"step": value}}});
    let revision = master.eventually(&format!(
        "kubectl --as={AUTHOR} --as-group=system:masters patch configmap journal -p '{patch}' \
         -o jsonpath={{.metadata.resourceVersion}} 2>/dev/null"
    ))?;
    revision.parse().with_context(|| format!("`{revision}` is no revision"))
}

fn require_listed(list: &Value, revision: i64) -> Result<()> {
    let mut changes = list["changes"].as_array().into_iter().flatten();
    let is_listed = changes.any(|change| change["id"] == revision && change["author"]["user"] == AUTHOR);
    ensure!(is_listed, "the journal lacks {AUTHOR}'s change {revision}: {list}");
    Ok(())
}

/// A journal that is only behind has yet to find out what it lacks.
fn is_in_gap(list: &Value, revision: i64) -> bool {
    list["gaps"].as_array().into_iter().flatten().any(|gap| {
        let revisions = gap["firstRevision"].as_i64().zip(gap["lastRevision"].as_i64());
        gap["cause"] != "behind" && revisions.is_some_and(|(first, last)| (first..=last).contains(&revision))
    })
}
