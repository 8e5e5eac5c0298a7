//! A terminal's screen as data for the browser, which gets text and colours and never an escape sequence.

use serde::Serialize;
use vt100::{Cell, Color, Screen};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Frame {
    rows: Vec<Vec<Run>>,
    /// Whether arrow keys send `ESC O` instead of `ESC [`.
    application_cursor: bool,
    bracketed_paste: bool,
}

/// Neighbouring cells that look the same.
#[derive(Debug, PartialEq, Serialize)]
struct Run {
    text: String,
    #[serde(flatten)]
    style: Style,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct Style {
    /// CSS colours.
    #[serde(skip_serializing_if = "Option::is_none")]
    color: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    background: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    classes: Vec<&'static str>,
}

impl Frame {
    pub fn new(screen: &Screen) -> Self {
        let (rows, columns) = screen.size();
        let cursor = (!screen.hide_cursor() && screen.scrollback() == 0).then(|| screen.cursor_position());

        let runs = |row| {
            let mut runs = Vec::<Run>::new();
            for column in 0..columns.get() {
                let Some(cell) = screen.cell(row, column).filter(|cell| !cell.is_wide_continuation()) else { continue };
                let text = if cell.has_contents() { cell.contents() } else { " " };
                let style = style(cell, cursor == Some((row, column)));
                match runs.last_mut() {
                    Some(run) if run.style == style && !cell.is_wide() => run.text.push_str(text),
                    _ => runs.push(Run { text: text.to_owned(), style }),
                }
            }
            runs
        };

        Self {
            rows: (0..rows.get()).map(runs).collect(),
            application_cursor: screen.application_cursor(),
            bracketed_paste: screen.bracketed_paste(),
        }
    }
}

fn style(cell: &Cell, is_cursor: bool) -> Style {
    let classes = [
        ("bold", cell.bold()),
        ("dim", cell.dim()),
        ("italic", cell.italic()),
        ("underline", cell.underline()),
        ("wide", cell.is_wide()),
        ("cursor", is_cursor),
    ];

    let mut color = css(cell.fgcolor());
    let mut background = css(cell.bgcolor());
    if cell.inverse() {
        let or = |color: Option<String>, default: &str| color.or_else(|| Some(format!("var(--console-{default})")));
        std::mem::swap(&mut color, &mut background);
        color = or(color, "background");
        background = or(background, "text");
    }

    Style { color, background, classes: classes.into_iter().filter(|(_, is)| *is).map(|(class, _)| class).collect() }
}

/// xterm's palette: sixteen named colours, a cube of six levels, and greys.
fn css(color: Color) -> Option<String> {
    let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
    let [red, green, blue] = match color {
        Color::Default => return None,
        Color::Idx(index @ ..16) => return Some(format!("var(--ansi-{index})")),
        Color::Idx(index @ 16..232) => [(index - 16) / 36, (index - 16) / 6 % 6, (index - 16) % 6].map(level),
        Color::Idx(index) => [8 + 10 * (index - 232); 3],
        Color::Rgb(red, green, blue) => [red, green, blue],
    };
    Some(format!("#{red:02x}{green:02x}{blue:02x}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_row_is_runs_of_text_with_the_cursor() {
        let mut parser = vt100::Parser::new(2.try_into().unwrap(), 8.try_into().unwrap(), 0);
        parser.process(b"\x1b[1;31m<b>\x1b[0;38;5;196mx\x1b[m");
        let expected = json!([
            {"text": "<b>", "color": "var(--ansi-1)", "classes": ["bold"]},
            {"text": "x", "color": "#ff0000"},
            {"text": " ", "classes": ["cursor"]},
            {"text": "   "},
        ]);
        assert_eq!(json!(Frame::new(parser.screen()))["rows"][0], expected);
    }
}
