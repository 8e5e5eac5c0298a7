//! The files that people write, read as kubectl reads them: in the encodings that editors save, and with several documents.

use std::borrow::Cow;

use serde_json::Deserializer;

use crate::{Error, encoding};

/// The text of a file, without its byte order mark. A comment may be in another encoding, such as Latin-1.
///
/// # Errors
/// It is neither UTF-8 nor UTF-16 with a byte order mark.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    encoding::decode(bytes).or_else(|error| {
        let lines = || bytes.split(|byte| *byte == b'\n');
        let has_block_scalars =
            lines().any(|line| matches!(line.trim_ascii_end(), [.., b'|' | b'>'] | [.., b'|' | b'>', b'-' | b'+']));

        // A quoted or a block scalar may hold a `#` too, and must not change.
        let ends_in_comment = |valid: &[u8]| {
            let is_plain = !has_block_scalars && !valid.contains(&b'"') && !valid.contains(&b'\'');
            valid.starts_with(b"#") || (is_plain && valid.windows(2).any(|pair| pair == b" #"))
        };
        let is_readable =
            |line: &[u8]| str::from_utf8(line).err().is_none_or(|at| ends_in_comment(&line[..at.valid_up_to()]));

        if lines().all(is_readable) { Ok(String::from_utf8_lossy(bytes)) } else { Err(error) }
    })
}

/// Each document of a file, with the number of its first line: YAML's between `---`, or JSON objects one after the other.
pub fn documents(text: &str) -> Vec<(usize, String)> {
    let text = text.trim_start_matches('\u{feff}');
    json_objects(text).unwrap_or_else(|| yaml_documents(text))
}

/// Whether a document has nothing but its marker and comments.
pub fn is_blank(document: &str) -> bool {
    let content = document.strip_prefix("---").unwrap_or(document);
    content.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "...")
}

fn json_objects(text: &str) -> Option<Vec<(usize, String)>> {
    if !text.trim_start().starts_with('{') {
        return None;
    }

    let mut stream = Deserializer::from_str(text).into_iter::<serde_json::Value>();
    let mut objects = Vec::new();
    let mut start = 0;
    let mut line = 1;
    while let Some(parsed) = stream.next() {
        parsed.ok()?;
        let object = text.get(start..stream.byte_offset())?;
        objects.push((line, object.to_owned()));
        line += object.matches('\n').count();
        start = stream.byte_offset();
    }
    Some(objects)
}

fn yaml_documents(text: &str) -> Vec<(usize, String)> {
    let mut documents: Vec<(usize, String)> = Vec::new();
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        let is_marker = |rest: &&str| rest.chars().next().is_none_or(|next| next.is_whitespace() || next == '#');
        match (line.strip_prefix("---").filter(is_marker), documents.last_mut()) {
            (Some(rest), _) => documents.push((number, format!("--- {rest}"))),
            // Files that were joined keep their byte order marks.
            (None, Some((_, document))) if document.trim_end() == "---" => {
                document.push_str(line.trim_start_matches('\u{feff}'))
            }
            (None, Some((_, document))) => document.push_str(line),
            (None, None) => documents.push((number, line.to_owned())),
        }
    }
    documents
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn values(bytes: &[u8]) -> Vec<(usize, serde_json::Value)> {
        let read = |(line, document): (usize, String)| (line, crate::read(document.as_bytes()).unwrap().value);
        documents(&text(bytes).unwrap()).into_iter().map(read).collect()
    }

    #[test]
    fn every_document_is_read_with_its_line() {
        let expected = |second| [(1, json!({"a": 1})), (second, json!({"b": 2}))];

        assert_eq!(values(b"{\"a\":\n1}\n{\"b\": 2}\n"), expected(2));
        assert_eq!(values(b"a: 1\n---# next\nb: 2\n"), expected(2));
        assert_eq!(values("a: 1\n---\n\u{feff}b: 2\n".as_bytes()), expected(2));
        assert_eq!(values(b"# caf\xe9\na: 1 # \xe9\n---\nb: 2"), expected(3));
    }

    #[test]
    fn a_value_in_another_encoding_is_rejected() {
        for bytes in [&b"a: caf\xe9"[..], b"a: 'x # caf\xe9'", b"a: |\n  # caf\xe9\n"] {
            assert_eq!(text(bytes), Err(Error::Encoding));
        }
    }
}
