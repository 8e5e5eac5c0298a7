//! Splits a container's log, requested with `timestamps=true`, into lines.

use jiff::Timestamp;

/// Longest line, in bytes; a longer one is continued on the next.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// A line's time, or nothing for a continuation, and its text.
pub type Line = (String, String);

#[derive(Default)]
pub struct Splitter {
    partial: Vec<u8>,
    /// Lines up to this time were sent before a reconnect: `sinceTime` has whole seconds only.
    seen_until: Option<Timestamp>,
}

impl Splitter {
    pub fn after(seen_until: Option<Timestamp>) -> Self {
        Self { partial: Vec::new(), seen_until }
    }

    pub fn push(&mut self, bytes: &[u8]) -> Vec<Line> {
        let mut lines = Vec::new();
        for byte in bytes {
            // Not within a UTF-8 sequence, unless the bytes are none.
            let is_boundary = byte & 0xc0 != 0x80 || self.partial.len() >= LINE_BYTES_MAX + 3;
            if *byte == b'\n' || (self.partial.len() >= LINE_BYTES_MAX && is_boundary) {
                lines.extend(self.finish());
            }
            if *byte != b'\n' {
                self.partial.push(*byte);
            }
        }
        lines
    }

    /// The line that has no end yet.
    pub fn finish(&mut self) -> Option<Line> {
        let bytes = std::mem::take(&mut self.partial);
        let line = String::from_utf8_lossy(&bytes);
        let timed = line.split_once(' ').and_then(|(time, text)| Some((time.parse::<Timestamp>().ok()?, text)));
        match timed {
            Some((time, _)) if self.seen_until.is_some_and(|seen| time <= seen) => None,
            Some((time, text)) => {
                self.seen_until = None;
                Some((time.to_string(), text.trim_end_matches('\r').to_owned()))
            }
            None if line.is_empty() || self.seen_until.is_some() => None,
            None => Some((String::new(), line.into_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_joined_across_chunks_and_not_repeated_after_a_reconnect() {
        let mut splitter = Splitter::after("2026-01-01T00:00:00.5Z".parse().ok());
        assert_eq!(splitter.push(b"2026-01-01T00:00:00.5Z old\n2026-01-01T00:00:00.6Z n"), []);
        assert_eq!(splitter.push(b"ew\r\n"), [("2026-01-01T00:00:00.6Z".into(), "new".into())]);
    }

    #[test]
    fn an_endless_line_is_split_between_characters() {
        let text = "€".repeat(LINE_BYTES_MAX);
        let mut splitter = Splitter::default();
        let lines: Vec<_> = splitter.push(text.as_bytes()).into_iter().chain(splitter.finish()).collect();
        assert_eq!((lines.len(), lines.into_iter().map(|(_, text)| text).collect::<String>()), (3, text));
    }
}
