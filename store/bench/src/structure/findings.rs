//! Scenario results as a Markdown table.

use std::{fmt::Write as _, time::Duration};

/// One figure.
#[derive(Clone, Debug)]
pub struct Finding {
    what: &'static str,
    unit: &'static str,
    value: f64,
}

/// One side's results in one scenario, in order.
#[derive(Clone, Debug, Default)]
pub struct Findings(Vec<Finding>);

impl Findings {
    /// Adds a figure.
    pub fn add(&mut self, what: &'static str, unit: &'static str, value: f64) {
        eprintln!("    {what}: {} {unit}", shown(value));
        self.0.push(Finding { what, unit, value });
    }

    /// Adds a time in milliseconds.
    pub fn millis(&mut self, what: &'static str, time: Duration) {
        self.add(what, "ms", time.as_secs_f64() * 1_000.0);
    }

    /// Adds a time in seconds.
    pub fn seconds(&mut self, what: &'static str, time: Duration) {
        self.add(what, "s", time.as_secs_f64());
    }

    /// Adds a size.
    pub fn mib(&mut self, what: &'static str, bytes: u64) {
        self.add(what, "MiB", bytes as f64 / 1_048_576.0);
    }

    /// The figure of that name.
    pub fn of(&self, what: &str) -> Option<f64> {
        self.0.iter().find(|finding| finding.what == what).map(|finding| finding.value)
    }
}

/// Renders each side's results under a scenario's title, omitting figures that a side lacks.
pub fn render(title: &str, sides: &[(&'static str, Findings)]) -> String {
    let names: Vec<&str> = sides.iter().map(|(name, _)| *name).collect();
    let mut text = format!("\n| {title} | unit | {} |\n|---|---|{}\n", names.join(" | "), "---|".repeat(names.len()));
    let mut rows: Vec<(&str, &str)> = Vec::new();
    for finding in sides.iter().flat_map(|(_, findings)| &findings.0) {
        if !rows.iter().any(|(what, _)| *what == finding.what) {
            rows.push((finding.what, finding.unit));
        }
    }
    for (what, unit) in rows {
        let values: Vec<String> =
            sides.iter().map(|(_, findings)| findings.of(what).map_or("-".to_owned(), shown)).collect();
        let _infallible = writeln!(text, "| {what} | {unit} | {} |", values.join(" | "));
    }
    text
}

/// These figures have at most three significant digits.
fn shown(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_that_only_one_side_has_is_a_dash_on_the_other() {
        let mut ours = Findings::default();
        let mut theirs = Findings::default();
        ours.millis("write p99", Duration::from_micros(12_345));
        ours.mib("resident", 300 << 20);
        theirs.millis("write p99", Duration::from_millis(2));
        let table = render("big list", &[("xebec", ours), ("etcd", theirs)]);
        let rows: Vec<&str> = table.lines().skip(1).collect();
        assert_eq!(
            rows,
            [
                "| big list | unit | xebec | etcd |",
                "|---|---|---|---|",
                "| write p99 | ms | 12.3 | 2.00 |",
                "| resident | MiB | 300 | - |"
            ]
        );
    }
}
