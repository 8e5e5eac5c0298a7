//! PEM (RFC 7468) in its strict form: lines of 64 characters, no headers, and no text between blocks.

use base64::{Engine as _, engine::general_purpose::STANDARD};

/// The bytes that one line encodes.
const LINE_BYTES: usize = 48;

/// One block.
pub fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// The blocks of `text`, each in the strict form. The API server admits only certificates; a malformed block is skipped.
pub(super) fn certificates(text: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut body: Option<String> = None;
    for line in text.lines() {
        let is_header = line.contains(':');
        if line.starts_with("-----BEGIN ") {
            body = Some(String::new());
        } else if line.starts_with("-----END ") {
            let der = body.take().and_then(|body| STANDARD.decode(body).ok());
            blocks.extend(der.map(|der| encode("CERTIFICATE", &der)));
        } else if !is_header && let Some(body) = &mut body {
            body.extend(line.split_whitespace());
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_headers_are_dropped_and_lines_are_wrapped() {
        let body = "A".repeat(68);
        let text = format!("a comment\n-----BEGIN CERTIFICATE-----\r\na: b\n\n{body}\r\n-----END CERTIFICATE-----");

        let strict = format!("-----BEGIN CERTIFICATE-----\n{}\nAAAA\n-----END CERTIFICATE-----\n", "A".repeat(64));
        assert_eq!(certificates(&text), [strict]);
    }
}
