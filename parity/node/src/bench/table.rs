//! The results, as a table in Markdown.

use std::fmt;

#[derive(Default)]
pub(super) struct Table(Vec<Row>);

struct Row {
    name: String,
    ours: f64,
    /// `None` if stock has no such part.
    stock: Option<f64>,
    is_rate: bool,
}

impl Table {
    /// Less is better. `measured` is ours, and then stock's if there is one.
    pub(super) fn cost<T>(&mut self, name: &str, measured: &[T], figure: impl Fn(&T) -> f64) {
        self.add(name, measured, figure, false);
    }

    /// More is better.
    pub(super) fn rate<T>(&mut self, name: &str, measured: &[T], figure: impl Fn(&T) -> f64) {
        self.add(name, measured, figure, true);
    }

    fn add<T>(&mut self, name: &str, measured: &[T], figure: impl Fn(&T) -> f64, is_rate: bool) {
        let row =
            Row { name: name.to_owned(), ours: figure(&measured[0]), stock: measured.get(1).map(figure), is_rate };
        eprintln!("{row}");
        self.0.push(row);
    }
}

/// With three significant digits, or as a whole number.
fn rounded(figure: f64) -> String {
    let decimals = [100.0, 10.0, 1.0].iter().take_while(|bound| figure < **bound).count();
    format!("{figure:.decimals$}")
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, ours, .. } = self;
        let Some(stock) = self.stock else { return write!(out, "| {name} | | {} | |", rounded(*ours)) };

        let ratio = if self.is_rate { ours / stock } else { stock / ours };
        let ratio = if ratio.is_finite() { format!("{ratio:.1}") } else { String::new() };
        write!(out, "| {name} | {} | {} | {ratio} |", rounded(stock), rounded(*ours))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| Measurement | Stock | Xebec | Ratio |\n|---|---|---|---|")?;
        self.0.iter().try_for_each(|row| writeln!(out, "{row}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_above_one_favors_xebec_for_costs_and_for_rates() {
        let mut table = Table::default();
        table.cost("cost", &[0.5, 12.0], |figure| *figure);
        table.rate("rate", &[3_000.0, 1_000.0], |figure| *figure);
        table.cost("too small to measure", &[0.0, 1.0], |figure| *figure);
        table.cost("only ours", &[2.0], |figure| *figure);

        let text = table.to_string();
        assert_eq!(
            text.lines().skip(2).collect::<Vec<_>>(),
            [
                "| cost | 12.0 | 0.500 | 24.0 |",
                "| rate | 1000 | 3000 | 3.0 |",
                "| too small to measure | 1.00 | 0.000 |  |",
                "| only ours | | 2.00 | |"
            ]
        );
    }
}
