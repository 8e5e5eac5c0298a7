//! How commands show their plans and tables.

use std::fmt::Display;

use anyhow::Result;
use clap::Args;
use xebec_installer_core::plan::Plan;

/// Flags of the commands that make a plan.
#[derive(Args, Clone, Copy)]
pub struct PlanFlags {
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Go on although a safety check fails. Run without it first: the refusal says what would be lost
    #[arg(long)]
    pub force: bool,
}

/// Prints each step, and performs it unless this is a dry run.
pub async fn carry_out<S: Display>(
    plan: Plan<S>,
    dry_run: bool,
    mut perform: impl AsyncFnMut(S) -> Result<()>,
) -> Result<()> {
    for warning in &plan.warnings {
        eprintln!("warning: {warning}");
    }

    let count = plan.steps.len();
    for (step, number) in plan.steps.into_iter().zip(1..) {
        if dry_run {
            println!("{number}. {step}");
        } else {
            eprintln!("[{number}/{count}] {step}");
            Box::pin(perform(step)).await?;
        }
    }

    if dry_run {
        println!("dry run: nothing was changed");
    }
    Ok(())
}

/// Rows in aligned columns.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = [header.map(String::from)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0) + 3;

    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}", width(column)));
        text += cells.collect::<String>().trim_end();
        text.push('\n');
    }
    text
}

/// An error and its causes on one line, without what they repeat of each other.
pub fn one_line(error: &anyhow::Error) -> String {
    xebec_client::internal::with_causes(error.as_ref()).split_whitespace().collect::<Vec<_>>().join(" ")
}
