//! Limits the counts in a container's escape sequences. The terminal emulator repeats an insertion or a scroll as often as it is
//! told to, so a few bytes could keep it busy for minutes. A count beyond the screen's size has no further effect.

const ESCAPE: u8 = 0x1b;
/// Abandons the sequence that is being read.
const CANCEL: u8 = 0x18;
const SUBSTITUTE: u8 = 0x1a;

/// The place in an escape sequence, which may span messages.
#[derive(Clone, Copy, Debug, Default)]
pub enum EscapeLimits {
    #[default]
    Text,
    Escape,
    /// In a control sequence, whose first parameter is `count`.
    Control {
        count: u16,
        is_complete: bool,
    },
}

impl EscapeLimits {
    /// The output, with each count at most the screen's size.
    pub fn apply(&mut self, output: &[u8], (rows, columns): (u16, u16)) -> Vec<u8> {
        let mut limited = Vec::with_capacity(output.len());
        for &byte in output {
            let limit = match byte {
                // `b` repeats a character, which curses does only within a row.
                b'@' | b'b' => columns,
                b'L' | b'M' | b'S' | b'T' => rows,
                _ => u16::MAX,
            };
            if matches!(*self, Self::Control { count, .. } if count > limit) {
                limited.push(CANCEL);
                limited.extend(format!("\x1b[{limit}").bytes());
            }

            limited.push(byte);
            *self = self.after(byte);
        }
        limited
    }

    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (_, ESCAPE) => Self::Escape,
            (Self::Escape, b'[') => Self::Control { count: 0, is_complete: false },
            (_, CANCEL | SUBSTITUTE) | (Self::Escape, b' '..=b'~') | (Self::Control { .. }, b'@'..=b'~') => Self::Text,
            (Self::Control { count, is_complete: false }, b'0'..=b'9') => Self::Control {
                count: count.saturating_mul(10).saturating_add((byte - b'0').into()),
                is_complete: false,
            },
            (Self::Control { count, .. }, b';' | b':') => Self::Control { count, is_complete: true },
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(messages: &[&str]) -> String {
        let mut limits = EscapeLimits::default();
        String::from_utf8(messages.iter().flat_map(|message| limits.apply(message.as_bytes(), (24, 80))).collect())
            .unwrap()
    }

    #[test]
    fn a_count_beyond_the_screen_is_replaced_even_across_messages() {
        assert_eq!(limited(&["\x1b[65", "\r535@"]), "\x1b[65\r535\x18\x1b[80@");
        assert_eq!(limited(&["\x1b[9999999L"]), "\x1b[9999999\x18\x1b[24L");
        assert_eq!(limited(&["x\x1b[65535b"]), "x\x1b[65535\x18\x1b[80b");

        let ordinary = "999@\x1b[?1049h\x1b[38;2;255;0;0m\x1b[3@";
        assert_eq!(limited(&[ordinary]), ordinary);
    }
}
