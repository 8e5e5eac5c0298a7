//! How `xebec changes` and `xebec undo` speak to a person: colours, local times, and a question before a write.

use std::{
    env,
    io::{self, IsTerminal as _, Write as _},
};

use anyhow::{Context as _, Result, ensure};
use jiff::{Timestamp, tz::TimeZone};
use xebec_journal_core::text::{Line, LineKind};
use xebec_machine::text::escape_controls;

/// How a line stands out.
#[derive(Clone, Copy)]
pub enum Style {
    Plain,
    Bold,
    Faint,
    Removed,
    Added,
}

/// Lines for standard output. Each is escaped before it is coloured, so that no name or value adds a line or a colour.
pub struct Screen {
    text: String,
    is_coloured: bool,
}

impl Screen {
    /// With colours on a terminal, unless `NO_COLOR` is set.
    pub fn of_stdout() -> Self {
        let is_refused = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || env::var_os("TERM").is_some_and(|name| name == "dumb");
        Self::new(io::stdout().is_terminal() && !is_refused)
    }

    pub fn new(is_coloured: bool) -> Self {
        Self { text: String::new(), is_coloured }
    }

    pub fn line(&mut self, style: Style, text: &str) {
        let text = escape_controls(text);
        let code = match style {
            Style::Plain => None,
            Style::Bold => Some(1),
            Style::Faint => Some(2),
            Style::Removed => Some(31),
            Style::Added => Some(32),
        };
        match code.filter(|_| self.is_coloured) {
            Some(code) => self.text += &format!("\u{1b}[{code}m{text}\u{1b}[0m\n"),
            None => self.text += &format!("{text}\n"),
        }
    }

    /// The lines of a difference, with their signs.
    pub fn difference(&mut self, indent: &str, lines: &[Line]) {
        for Line { kind, text } in lines {
            let style = match kind {
                LineKind::Removed => Style::Removed,
                LineKind::Added => Style::Added,
                LineKind::Note => Style::Plain,
            };
            self.line(style, &format!("{indent}{} {text}", kind.sign()));
        }
    }

    /// The lines so far, which it then forgets.
    pub fn take(&mut self) -> String {
        std::mem::take(&mut self.text)
    }

    /// Prints the lines so far. Returns whether they are still read: `head` closes its pipe early.
    pub fn flush(&mut self) -> Result<bool> {
        match io::stdout().write_all(self.take().as_bytes()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(error).context("failed to write to standard output"),
        }
    }
}

/// `2026-01-05 14:03:07`, which `--since` and `--at` take too.
pub fn local_time(time: Timestamp, zone: &TimeZone) -> String {
    zone.to_datetime(time).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

/// Asks on the terminal, and fails unless the answer is yes.
pub fn confirm(question: &str) -> Result<()> {
    ensure!(io::stdin().is_terminal(), "nothing was changed: there is no terminal to ask on; give --yes");
    write!(io::stderr(), "{} [y/N] ", escape_controls(question))?;

    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("failed to read the answer")?;
    ensure!(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()), "nothing was changed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_adds_neither_a_line_nor_a_colour() {
        let printed = |is_coloured| {
            let mut screen = Screen::new(is_coloured);
            screen.difference("", &[Line { kind: LineKind::Added, text: "a\n\u{1b}[2J".into() }]);
            screen.take()
        };
        assert_eq!(printed(false), "+ a\\n\\u001b[2J\n");
        assert_eq!(printed(true), "\u{1b}[32m+ a\\n\\u001b[2J\u{1b}[0m\n");
    }
}
