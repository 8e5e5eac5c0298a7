//! From a run's history to verdicts and report.

use std::{
    fs::{self, File},
    io::BufReader,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xebec_chaos_core::{
    checks::{check_each, undo},
    export,
    history::settings,
    report::{Results, faults_left_out, render},
    verdict::Judgement,
};

use super::{
    flags::{Export, Flags},
    recorder::read_rounds,
};

/// Checks `history.jsonl` in a run's folder, and writes `report.html`, `verdicts.json` and the exports beside it. Returns
/// the results, a line for each reason for which faults were left out, and one for the checkers that had nothing to check.
///
/// # Errors
/// The history cannot be read or the results not be written.
pub(super) fn check_folder(folder: &Path, flags: &Flags) -> Result<(Results, Vec<String>)> {
    let path = folder.join("history.jsonl");
    let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let (history, mut settings) =
        settings::read(BufReader::new(file)).with_context(|| format!("{} is not a history", path.display()))?;
    if let Some(outage_max) = flags.outage_max {
        settings.outage_max = u64::try_from(outage_max.as_nanos())?;
    }

    for format in &flags.export {
        let (name, text) = match format {
            Export::Porcupine => ("porcupine.json", export::porcupine(&history)),
            Export::Elle => ("elle.edn", export::elle(&history)),
        };
        fs::write(folder.join(name), text).with_context(|| format!("failed to write {name}"))?;
    }

    let rounds = read_rounds(&path).with_context(|| format!("cannot read {}", undo::ROUNDS_FILE))?;
    let mut verdicts = check_each(&history, &settings);
    verdicts.push(undo::check(&rounds, &history, &settings));

    fs::write(folder.join("report.html"), render(&history, &settings, &verdicts)).context("cannot write the report")?;
    let (empty, verdicts): (Vec<_>, Vec<_>) =
        verdicts.into_iter().partition(|verdict| verdict.outcome == Judgement::Empty);
    let results = Results::new(&history, verdicts);
    fs::write(folder.join("verdicts.json"), serde_json::to_vec_pretty(&results)?)
        .context("cannot write the verdicts")?;

    let left_out = faults_left_out(&history, &settings).into_iter();
    let mut lines: Vec<_> =
        left_out.map(|(reason, names)| format!("left out ({reason}): {}", names.join(" "))).collect();
    if !empty.is_empty() {
        let names: Vec<&str> = empty.iter().map(|verdict| verdict.checker.as_str()).collect();
        lines.push(format!("nothing to check: {}", names.join(" ")));
    }
    Ok((results, lines))
}

/// Reads the `verdicts.json` of each folder.
///
/// # Errors
/// One of them cannot be read.
pub(super) fn results(folders: &[PathBuf]) -> Result<Vec<Results>> {
    let read = |folder: &PathBuf| {
        let path = folder.join("verdicts.json");
        let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_slice(&text)
            .with_context(|| format!("{} has an unknown format: run --check on its folder", path.display()))
    };
    folders.iter().map(read).collect()
}
