//! Users' text in logs and on terminals.

use std::borrow::Cow;

/// Writes control characters as JSON does, so that a name can neither begin a line, nor drive a terminal, nor reverse the text
/// behind it.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            _ if is_control(letter) => escaped.push_str(&format!("\\u{:04x}", u32::from(letter))),
            _ => escaped.push(letter),
        }
    }
    Cow::Owned(escaped)
}

/// With Unicode's separators of lines and paragraphs, and its embeddings, overrides and isolates of the writing direction.
fn is_control(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// As [`escape_controls`], for a text of several lines, which may be indented with tabs.
fn escape_lines(text: &str) -> String {
    let escape_line = |line: &str| line.split('\t').map(escape_controls).collect::<Vec<_>>().join("\t");
    text.split('\n').map(escape_line).collect::<Vec<_>>().join("\n")
}

/// Prints a text that cannot drive the terminal.
pub fn print_line(text: &str) {
    println!("{}", escape_lines(text));
}

/// The same on standard error.
pub fn print_error_line(text: &str) {
    eprintln!("{}", escape_lines(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_text_keeps_its_lines_and_loses_its_escape_sequences() {
        assert_eq!(escape_lines("a\n\tb\u{1b}[2J\r\u{9b}\n"), "a\n\tb\\u001b[2J\\r\\u009b\n");
    }

    #[test]
    fn no_name_reverses_or_ends_its_line() {
        assert_eq!(escape_controls("a\u{202e}b\u{2028}\u{2067}שלום"), "a\\u202eb\\u2028\\u2067שלום");
    }
}
