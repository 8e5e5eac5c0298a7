//! From a run's history to verdicts and report.

use std::{
    fs::{self, File},
    io::BufReader,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xebec_chaos_core::{
    checks::check_all,
    history,
    report::{self, Results},
};

/// Checks `history.jsonl` in a run's folder, and writes `report.html` and `verdicts.json` beside it.
///
/// # Errors
/// The history cannot be read or the results not be written.
pub(super) fn check_folder(folder: &Path) -> Result<Results> {
    let path = folder.join("history.jsonl");
    let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let history =
        history::read(BufReader::new(file)).with_context(|| format!("{} is not a history", path.display()))?;
    let verdicts = check_all(&history);
    fs::write(folder.join("report.html"), report::render(&history, &verdicts)).context("cannot write the report")?;
    let results = Results::new(&history, verdicts);
    fs::write(folder.join("verdicts.json"), serde_json::to_vec_pretty(&results)?)
        .context("cannot write the verdicts")?;
    Ok(results)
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
