//! What a matrix prints and leaves in its folder.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use xebec_chaos_core::matrix::Measurement;

use super::cell::{Attempt, Cell, Outcome};
use crate::names;

const LEGEND: &str = "successful requests, median wait, longest wait, time until normal, changes";

/// Prints an attempt as soon as it has ended.
pub(crate) fn print_attempt(cell: Cell, attempt: &Attempt) {
    let etcd = attempt.etcd.as_ref().map(|etcd| format!("  (etcd: {})", figures(etcd))).unwrap_or_default();
    let violations: String = attempt.violations.iter().map(|violation| format!("\n    FAILED: {violation}")).collect();
    println!("{:<36}{}{etcd}{violations}", cell.to_string(), figures(&attempt.xebec));
}

/// Prints the table, and writes it and each address's figures to the folder. Fails if a cell does.
pub(crate) fn conclude(outcomes: &[Outcome], folder: &Path) -> Result<()> {
    let table = table(outcomes);
    print!("\nEach cell: {LEGEND}.\n\n{table}");

    let cells = outcomes.iter().map(
        |outcome| json!({"cell": outcome.cell.to_string(), "passes": outcome.passes(), "attempts": outcome.attempts}),
    );
    let details = serde_json::to_string_pretty(&cells.collect::<Vec<_>>())?;
    for (name, text) in [("matrix.md", table), ("matrix.json", details)] {
        fs::write(folder.join(name), text)
            .with_context(|| format!("failed to write {name} in {}", folder.display()))?;
    }

    let failed: Vec<_> = outcomes.iter().filter(|outcome| !outcome.passes()).map(|it| it.cell.to_string()).collect();
    ensure!(failed.is_empty(), "{} of {} cells failed: {}", failed.len(), outcomes.len(), failed.join("; "));
    println!("\npassed: {} cells", outcomes.len());
    Ok(())
}

/// `outcomes` are in the order of [`Cell::all`].
fn table(outcomes: &[Outcome]) -> String {
    let rows: Vec<_> = outcomes.chunk_by(|one, next| one.cell.fault == next.cell.fault).collect();
    let columns: Vec<_> = rows.first().into_iter().copied().flatten().map(|outcome| outcome.cell.column()).collect();
    let mut table = format!("| fault | {} |\n|---|{}\n", columns.join(" | "), "---|".repeat(columns.len()));

    for row in rows {
        let cells: Vec<_> = row.iter().map(text).collect();
        table += &format!("| `{}` | {} |\n", names::name(&row[0].cell.fault), cells.join(" | "));
    }
    table
}

fn text(outcome: &Outcome) -> String {
    let attempt = outcome.deciding_attempt();
    let verdict = if outcome.passes() { "" } else { "**FAILED** " };
    let etcd = attempt.etcd.as_ref().map(|etcd| format!("<br>etcd: {}", figures(etcd))).unwrap_or_default();
    format!("{verdict}{}{etcd}", figures(&attempt.xebec))
}

fn figures(measurement: &Measurement) -> String {
    let worst = measurement.worst();
    let normal = worst.normal_after.map_or_else(|| "never".to_owned(), |after| format!("{:.1} s", after.as_secs_f64()));
    format!(
        "{:.0} %, {} ms, {:.1} s, {normal}, {}",
        worst.succeeded_percent,
        worst.median_wait.as_millis(),
        worst.longest_wait.as_secs_f64(),
        measurement.changes
    )
}
