//! The subset of HPACK (RFC 7541) needed to locate an `:authority` literal. A full decoder returns fields, but not
//! their offsets.

use std::ops::Range;

/// The field's name, and its number in the static table (appendix A).
const AUTHORITY: &[u8] = b":authority";
const AUTHORITY_INDEX: usize = 1;

/// Characters by the length of their Huffman code, from one bit on. The code is canonical: codes count up in this order (appendix B). Longer
/// ones are for the backslash, control characters and what is not ASCII.
const CHARACTERS: [&[u8]; 15] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
    b"^}",
    b"<`{",
];

/// The continuation bit of an integer and the Huffman flag of a string; and the mask of the other bits.
const HIGH_BIT: u8 = 0x80;
const LOW_BITS: u8 = 0x7f;
/// Maximum continuation bytes of an integer; more would exceed any frame's length.
const INTEGER_BYTES_MAX: usize = 3;

/// A string in a header block.
#[derive(Debug, PartialEq, Eq)]
pub struct Literal {
    /// Its byte range, including the length prefix.
    pub place: Range<usize>,
    pub text: Vec<u8>,
}

/// The `:authority` literal among the fields starting at `from`; `None` if it is indexed or malformed.
pub fn authority(bytes: &[u8], from: usize) -> Option<Literal> {
    let mut fields = Fields { bytes, at: from };
    loop {
        // Representations are told apart by their first bits (section 6).
        let (index_bits, has_value) = match bytes.get(fields.at)?.leading_zeros() {
            0 => (7, false),
            1 => (6, true),
            2 => (5, false),
            _ => (4, true),
        };
        let index = fields.integer(index_bits)?;
        if !has_value {
            continue;
        }

        let is_authority = match index {
            0 => fields.string()?.text().is_some_and(|name| name == AUTHORITY),
            index => index == AUTHORITY_INDEX,
        };
        let start = fields.at;
        let value = fields.string()?;
        if is_authority {
            return Some(Literal { place: start..fields.at, text: value.text()? });
        }
    }
}

/// Appends a string that is not Huffman-coded (sections 5.1 and 5.2).
pub fn put_literal(out: &mut Vec<u8>, text: &[u8]) {
    let low_bits = |number: usize| number.to_le_bytes()[0] & LOW_BITS;
    match text.len().checked_sub(LOW_BITS.into()) {
        None => out.push(low_bits(text.len())),
        Some(mut rest) => {
            out.push(LOW_BITS);
            while rest > LOW_BITS.into() {
                out.push(HIGH_BIT | low_bits(rest));
                rest >>= 7;
            }
            out.push(low_bits(rest));
        }
    }
    out.extend_from_slice(text);
}

/// A cursor in a header block.
struct Fields<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl<'b> Fields<'b> {
    fn take(&mut self, count: usize) -> Option<&'b [u8]> {
        let taken = self.bytes.get(self.at..self.at + count)?;
        self.at += count;
        Some(taken)
    }

    /// Reads an integer with a prefix of `bits` bits (section 5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let all_set = (1 << bits) - 1;
        let mut value = usize::from(self.take(1)?[0]) & all_set;
        if value < all_set {
            return Some(value);
        }

        for number in 0..INTEGER_BYTES_MAX {
            let byte = self.take(1)?[0];
            value += usize::from(byte & LOW_BITS) << (7 * number);
            if byte & HIGH_BIT == 0 {
                return Some(value);
            }
        }
        None
    }

    fn string(&mut self) -> Option<Coded<'b>> {
        let is_huffman = self.bytes.get(self.at)? & HIGH_BIT != 0;
        let length = self.integer(7)?;
        Some(Coded { is_huffman, bytes: self.take(length)? })
    }
}

/// An encoded string.
struct Coded<'b> {
    is_huffman: bool,
    bytes: &'b [u8],
}

impl Coded<'_> {
    fn text(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }

        let mut text = Vec::new();
        // The bits since the last character: how many, and how far they are above the first code of that length.
        let mut bits = 0;
        let mut above = 0;
        for bit in self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| (byte >> shift) & 1)) {
            let characters = CHARACTERS.get(bits)?;
            above = 2 * above + usize::from(bit);
            if let Some(character) = characters.get(above) {
                text.push(*character);
                bits = 0;
                above = 0;
            } else {
                bits += 1;
                above -= characters.len();
            }
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authority_is_found_in_the_standards_examples() {
        let found = |place| Some(Literal { place, text: b"www.example.com".to_vec() });
        // C.3.1, C.4.1.
        assert_eq!(authority(b"\x82\x86\x84\x41\x0fwww.example.com", 0), found(4..20));
        assert_eq!(authority(b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff", 0), found(4..17));
        // C.3.2 refers to it.
        assert_eq!(authority(b"\x82\x86\x84\xbe\x58\x08no-cache", 0), None);
    }

    #[test]
    fn other_fields_are_skipped_and_the_name_may_be_a_literal() {
        // A table size update, a path that looks like the field, and a never-indexed field.
        let before = b"\x3f\xe1\x1f\x04\x03\x41\x01x\x10\x01k\x01v";
        let block = [&before[..], b"\x00\x0a:authority\x01h"].concat();
        assert_eq!(authority(&block, 0), Some(Literal { place: block.len() - 2..block.len(), text: b"h".to_vec() }));
        for length in 0..block.len() {
            assert_eq!(authority(&block[..length], 0), None, "cut after {length}");
        }
    }

    #[test]
    fn strings_of_any_length_round_trip() {
        for length in [0, 126, 127, 128, 254, 255, 256, 16_510, 16_511] {
            let mut block = vec![0x41];
            let text = vec![b'x'; length];
            put_literal(&mut block, &text);
            assert_eq!(authority(&block, 0), Some(Literal { place: 1..block.len(), text }));
        }
    }
}
