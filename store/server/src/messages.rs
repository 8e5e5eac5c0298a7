//! Tracks gRPC message boundaries in a byte stream.

use crate::encode::PREFIX_BYTES;

/// Finds the messages in a byte stream that may be split anywhere (gRPC over HTTP/2: a flag byte, a big-endian
/// four-byte length, the message).
#[derive(Debug, Default)]
pub(crate) struct Messages {
    prefix_read: usize,
    /// The part of the length prefix read so far.
    length: u32,
    message_left: usize,
}

/// The messages that start in a piece of the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Begun {
    /// Their number.
    pub count: u64,
    /// The size of the longest.
    pub longest: usize,
}

impl Messages {
    /// Whether the stream is at a message boundary.
    pub fn are_whole(&self) -> bool {
        self.prefix_read == 0 && self.message_left == 0
    }

    /// The messages whose length prefix is completed by these bytes.
    pub fn begun_in(&mut self, mut bytes: &[u8]) -> Begun {
        let mut begun = Begun::default();
        loop {
            let passed = self.message_left.min(bytes.len());
            self.message_left -= passed;
            let [byte, rest @ ..] = &bytes[passed..] else {
                return begun;
            };

            // The length shifts the flag byte out.
            self.length = self.length << 8 | u32::from(*byte);
            self.prefix_read += 1;
            bytes = rest;

            if self.prefix_read == PREFIX_BYTES {
                self.message_left = self.length as usize;
                self.prefix_read = 0;
                begun.count += 1;
                begun.longest = begun.longest.max(self.message_left);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_however_the_stream_is_split() {
        let mut stream = Vec::new();
        for length in [0u32, 3, 700, 1] {
            stream.push(1);
            stream.extend_from_slice(&length.to_be_bytes());
            stream.extend(std::iter::repeat_n(0xff, length as usize));
        }

        for piece in [1, 2, 5, 7, 300, stream.len()] {
            let mut messages = Messages::default();
            let begun: Vec<Begun> = stream.chunks(piece).map(|bytes| messages.begun_in(bytes)).collect();
            let count = begun.iter().map(|begun| begun.count).sum();
            let longest = begun.iter().map(|begun| begun.longest).max();
            assert_eq!(
                Begun { count, longest: longest.unwrap() },
                Begun { count: 4, longest: 700 },
                "pieces of {piece}"
            );
            assert!(messages.are_whole(), "pieces of {piece}");

            messages.begun_in(&stream[..stream.len() - 1]);
            assert!(!messages.are_whole());
        }
    }
}
