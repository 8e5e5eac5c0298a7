//! Who made a write, and when. It is put to [`crate::ATTRIBUTION_KEY`] in the write's own transaction.

use crate::wire::{Cursor, FormatError, put_signed, put_text, time_of};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The first byte of an encoded attribution. A later release may append fields without changing it.
const FORMAT: u8 = 1;
/// Longer names of users are cut, in bytes. A ServiceAccount's has at most 339.
const USER_BYTES_MAX: usize = 512;
/// Longer texts of the other fields are cut, in bytes.
const TEXT_BYTES_MAX: usize = 128;
/// Nearly every attribution fits into this many bytes, and so into one allocation.
const USUAL_BYTES_MAX: usize = 256;

/// The request that made a write. A field that does not apply is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Author {
    /// The user whose permissions the request had.
    pub user: String,
    /// The authenticated user, if that one impersonated `user`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub impersonator: String,
    /// The `User-Agent` header, which the client chooses.
    pub user_agent: String,
    /// The IP address of the connection's other end.
    pub address: String,
    /// The request's verb, as RBAC names it; or `undo`, or `purge`.
    pub verb: String,
    /// `status`, `scale`, `eviction`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    /// The ID that all transactions of one undo share.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub undo: String,
}

impl Author {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for name in [&self.user, &self.impersonator] {
            put_text(out, &name[..name.floor_char_boundary(USER_BYTES_MAX)]);
        }
        for text in [&self.user_agent, &self.address, &self.verb, &self.subresource, &self.undo] {
            put_text(out, &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        }
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            user: cursor.text()?,
            impersonator: cursor.text()?,
            user_agent: cursor.text()?,
            address: cursor.text()?,
            verb: cursor.text()?,
            subresource: cursor.text()?,
            undo: cursor.text()?,
        })
    }
}

/// The author and the time of one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribution {
    /// The API server's clock just before the commit. It is kept in microseconds.
    pub time: Timestamp,
    /// The request.
    pub author: Author,
}

impl Attribution {
    /// The stored value: about 100 bytes, and never more than 2 KiB.
    pub fn encode(&self) -> Vec<u8> {
        Self::encode_parts(self.time, &self.author)
    }

    /// As [`Self::encode`], for an author that is shared.
    pub fn encode_parts(time: Timestamp, author: &Author) -> Vec<u8> {
        let mut out = Vec::with_capacity(USUAL_BYTES_MAX);
        out.push(FORMAT);
        put_signed(&mut out, time.as_microsecond());
        author.encode(&mut out);
        out
    }

    /// Reads a stored value.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor(bytes);
        if cursor.array::<1>()? != [FORMAT] {
            return Err(FormatError::Invalid("format of an attribution"));
        }
        Ok(Self { time: time_of(cursor.signed()?)?, author: Author::decode(&mut cursor)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_fixed() {
        let author = Author { user: "al".into(), verb: "undo".into(), undo: "7".into(), ..Author::default() };
        let attribution = Attribution { time: time_of(3).unwrap(), author };
        let stored = b"\x01\x06\x02al\0\0\0\x04undo\0\x017";

        assert_eq!(attribution.encode(), stored);
        assert_eq!(Attribution::decode(stored), Ok(attribution));
        for length in 0..stored.len() {
            assert!(Attribution::decode(&stored[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let author = Author { user: "€".repeat(9000), user_agent: "€".repeat(9000), ..Author::default() };
        let stored = Attribution { time: Timestamp::UNIX_EPOCH, author }.encode();

        let author = Attribution::decode(&stored).unwrap().author;
        assert_eq!((author.user.len(), author.user_agent.len()), (510, 126));
    }
}
