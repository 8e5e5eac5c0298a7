//! Numbers and texts as the journal encodes them: LEB128, zigzag for signs, and a length before each text.

use jiff::Timestamp;

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// They end too early.
    #[error("the data is truncated")]
    Truncated,
    /// The named part does not have its checksum.
    #[error("checksum mismatch in the {0}")]
    Checksum(&'static str),
    /// The named field has a value that no encoder writes.
    #[error("invalid {0}")]
    Invalid(&'static str),
}

pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_signed(out: &mut Vec<u8>, number: i64) {
    put_number(out, ((number << 1) ^ (number >> 63)) as u64);
}

pub(crate) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_number(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

pub(crate) fn time_of(microseconds: i64) -> Result<Timestamp, FormatError> {
    Timestamp::from_microsecond(microseconds).map_err(|_| FormatError::Invalid("time"))
}

/// The bytes that are left to decode.
pub(crate) struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], FormatError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn number(&mut self) -> Result<u64, FormatError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(FormatError::Invalid("number"))
    }

    pub fn signed(&mut self) -> Result<i64, FormatError> {
        let number = self.number()?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// A length or a count of at most `max`.
    pub fn length(&mut self, max: usize) -> Result<usize, FormatError> {
        usize::try_from(self.number()?).ok().filter(|length| *length <= max).ok_or(FormatError::Invalid("length"))
    }

    pub fn text(&mut self) -> Result<String, FormatError> {
        let length = self.length(self.0.len())?;
        str::from_utf8(self.take(length)?).map(str::to_owned).map_err(|_| FormatError::Invalid("text"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_numbers_round_trip() {
        for number in [0, 1, -1, 63, 64, -65, i64::MAX, i64::MIN] {
            let mut bytes = Vec::new();
            put_signed(&mut bytes, number);
            assert_eq!(Cursor(&bytes).signed(), Ok(number));
        }
        assert_eq!(Cursor(&[0xff; 11]).number(), Err(FormatError::Invalid("number")));
    }
}
