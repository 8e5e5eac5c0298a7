//! The table of medians and ratios.

/// One measurement of one turn.
pub struct Figure {
    pub name: &'static str,
    pub value: f64,
}

/// The figures of all turns of one side.
pub struct Series {
    name: &'static str,
    pub figures: Vec<Figure>,
}

impl Series {
    pub fn new(name: &'static str) -> Self {
        Self { name, figures: Vec::new() }
    }

    fn median(&self, name: &str) -> Option<f64> {
        let mut values: Vec<f64> =
            self.figures.iter().filter(|figure| figure.name == name).map(|figure| figure.value).collect();
        values.sort_by(f64::total_cmp);

        let last = values.len().checked_sub(1)?;
        Some(f64::midpoint(values[last / 2], values[values.len() / 2]))
    }
}

/// A Markdown table with a row for each of our measurements.
pub fn table(title: &str, ours: &Series, others: &[Series]) -> String {
    let mut text = format!("| {title} | {} |", ours.name);
    for other in others {
        text += &format!(" {1} | {0} / {1} |", ours.name, other.name);
    }
    text += &format!("\n|---|---|{}\n", "---|---|".repeat(others.len()));

    let mut names = Vec::new();
    for figure in &ours.figures {
        if !names.contains(&figure.name) {
            names.push(figure.name);
        }
    }

    for name in names {
        let own = ours.median(name).unwrap_or_default();
        text += &format!("| {name} | {} |", rounded(own));
        for other in others {
            text += &match other.median(name) {
                Some(theirs) if theirs > 0.0 => format!(" {} | {:.2} |", rounded(theirs), own / theirs),
                Some(theirs) => format!(" {} | |", rounded(theirs)),
                None => " | |".to_owned(),
            };
        }
        text.push('\n');
    }
    text
}

pub fn rounded(value: f64) -> String {
    if value >= 100.0 || value.fract() == 0.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(name: &'static str, figures: &[(&'static str, f64)]) -> Series {
        Series { name, figures: figures.iter().map(|&(name, value)| Figure { name, value }).collect() }
    }

    #[test]
    fn a_ratio_is_of_medians_and_needs_a_divisor() {
        let ours = series("new", &[("cpu", 9.0), ("lost", 0.0), ("cpu", 1.0), ("cpu", 2.5), ("failover", 7.0)]);
        let theirs = series("old", &[("cpu", 4.0), ("lost", 0.0), ("cpu", 6.0)]);

        let expected = "| size | new | old | new / old |\n\
            |---|---|---|---|\n\
            | cpu | 2.50 | 5 | 0.50 |\n\
            | lost | 0 | 0 | |\n\
            | failover | 7 | | |\n";
        assert_eq!(table("size", &ours, &[theirs]), expected);
    }
}
