//! Where go-yaml departs from the YAML 1.2 that the parser follows.

use serde_saphyr::granit_parser::{ErrorKind, Event, ScalarStyle, ScanError, Span};

use crate::builder;

/// Text that is parsed again for one document, in bytes. The parser stops at its first error, so each repair takes a pass.
const REPARSED_BYTES_MAX: usize = 8 << 20;

/// Inserts the spaces that go-yaml does without: before a comment, and before a further line of a quoted scalar. Neither
/// changes a value or a line number. Returns `None` if nothing is missing.
pub(crate) fn add_missing_spaces(source: &str) -> Option<String> {
    let mut text = source.to_owned();
    let mut reparsed_bytes = 0;
    while reparsed_bytes < REPARSED_BYTES_MAX
        && let Some(error) = first_error(&text)
    {
        let before = text.get(..error.marker().byte_offset()?)?;
        let spaces = match error.kind() {
            ErrorKind::CommentNotSeparated => 1,
            ErrorKind::InvalidQuotedScalarIndent | ErrorKind::TabInIndentation => indentation_of_last_line(before) + 1,
            _ => break,
        };

        text.insert_str(before.len(), &" ".repeat(spaces));
        reparsed_bytes += text.len();
    }

    (text.len() > source.len()).then_some(text)
}

fn first_error(text: &str) -> Option<ScanError> {
    builder::events(text).take_while(|event| !matches!(event, Ok((Event::DocumentEnd { .. }, _)))).find_map(Result::err)
}

/// Of the last line that is not blank. The indicators of block collections count as indentation.
fn indentation_of_last_line(text: &str) -> usize {
    let line = text.trim_end().lines().next_back().unwrap_or_default();
    line.len() - line.trim_start_matches([' ', '-', '?', ':']).len()
}

/// The parser ends a block scalar with a line break even if the input ends without one; go-yaml does not.
pub(crate) fn without_added_newline<'a>(scalar: &'a str, style: ScalarStyle, span: &Span, source: &str) -> &'a str {
    let is_added = matches!(style, ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. })
        && span.end.byte_offset() == Some(source.len())
        && !source.trim_end_matches(' ').ends_with(['\n', '\r']);
    if is_added { scalar.strip_suffix('\n').unwrap_or(scalar) } else { scalar }
}
