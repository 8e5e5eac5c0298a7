//! How commands show their plans and tables.

use std::fmt::Display;

use anyhow::Result;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use xebec_installer_core::plan::Plan;
use xebec_machine::text::escape_controls;

pub use crate::error_text::one_line;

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

/// The flag of the commands that report.
#[derive(Args, Clone, Copy, Default)]
pub struct OutputFlags {
    /// Output format
    #[arg(long, short, value_enum, value_name = "FORMAT", default_value = "text")]
    output: Format,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
}

impl OutputFlags {
    pub fn is_json(self) -> bool {
        self.output == Format::Json
    }

    pub fn print(self, text: &str, document: &Value) {
        match self.output {
            Format::Text => outln!("{}", text.trim_end()),
            Format::Json => outln!("{document:#}"),
        }
    }

    /// Prints `items` as a [table](columns), or as they are.
    pub fn print_items<const N: usize>(self, header: [(&str, &str); N], items: &[Value]) {
        self.print(&columns(header, items), &json!({"items": items}));
    }
}

/// A table of objects. Each column has a heading and the field that it shows.
pub fn columns<const N: usize>(header: [(&str, &str); N], items: &[Value]) -> String {
    let cell = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    table(header.map(|(heading, _)| heading), items.iter().map(|item| header.map(|(_, field)| cell(&item[field]))))
}

/// Prints each step, and performs it unless this is a dry run.
pub async fn carry_out<S: Display>(
    plan: Plan<S>,
    dry_run: bool,
    mut perform: impl AsyncFnMut(S) -> Result<()>,
) -> Result<()> {
    for warning in &plan.warnings {
        errln!("warning: {warning}");
    }

    let count = plan.steps.len();
    for (step, number) in plan.steps.into_iter().zip(1..) {
        if dry_run {
            outln!("{number}. {step}");
        } else {
            errln!("[{number}/{count}] {step}");
            Box::pin(perform(step)).await?;
        }
    }

    if dry_run {
        outln!("dry run: nothing was changed");
    }
    Ok(())
}

/// Rows in aligned columns.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| escape_controls(&cell).into_owned()));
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
