//! The format of a bulk request and of its response. Both are a sequence of frames: the lengths of a head and of a body as four
//! big-endian bytes each, the head in JSON, and the body.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Where a bulk request is posted.
pub const PATH: &str = "/xebec.io/v1/bulk";
/// The media type of the request and of its response.
pub const CONTENT_TYPE: &str = "application/vnd.xebec.bulk.v1";
/// Writes in one request.
pub const WRITES_MAX: usize = 32;
/// The largest body of a frame. It is well above any object that a store accepts.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

const HEAD_BYTES_MAX: usize = 8 * 1024;
const LENGTHS_BYTES: usize = 8;

/// One write. Its other headers are those of the bulk request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RequestHead {
    pub method: String,
    /// With the query.
    pub path: String,
    pub content_type: String,
    pub accept: String,
}

/// The response to one write. Each is sent as soon as it is known, so they come in any order.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResponseHead {
    /// The write's position in the request.
    pub index: usize,
    pub code: u16,
    pub content_type: String,
}

/// Why bytes are no frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("a frame's head exceeds {HEAD_BYTES_MAX} bytes, or its body {BODY_BYTES_MAX}")]
    TooLarge,
    #[error("invalid head of a frame: {0}")]
    Head(#[from] serde_json::Error),
}

/// Appends a frame.
pub fn put_frame(out: &mut BytesMut, head: &impl Serialize, body: &[u8]) {
    let head = serde_json::to_vec(head).expect("a head has only text and numbers");
    out.reserve(LENGTHS_BYTES + head.len() + body.len());
    for part in [&head[..], body] {
        out.put_u32(u32::try_from(part.len()).unwrap_or(u32::MAX));
    }
    out.put_slice(&head);
    out.put_slice(body);
}

/// Removes the first frame; `None` if it is not complete yet.
pub fn take_frame<Head: DeserializeOwned>(received: &mut BytesMut) -> Result<Option<(Head, Bytes)>, FrameError> {
    let Some(mut lengths) = received.get(..LENGTHS_BYTES) else { return Ok(None) };
    let head_bytes = lengths.get_u32() as usize;
    let body_bytes = lengths.get_u32() as usize;
    if head_bytes > HEAD_BYTES_MAX || body_bytes > BODY_BYTES_MAX {
        return Err(FrameError::TooLarge);
    }
    if received.len() < LENGTHS_BYTES + head_bytes + body_bytes {
        return Ok(None);
    }

    received.advance(LENGTHS_BYTES);
    let head = serde_json::from_slice(&received.split_to(head_bytes))?;
    Ok(Some((head, received.split_to(body_bytes).freeze())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_once_its_last_byte_has_arrived() {
        let head = ResponseHead { index: 3, code: 201, content_type: "a/b".into() };
        let mut frame = BytesMut::new();
        put_frame(&mut frame, &head, b"body");

        let mut received = BytesMut::new();
        for byte in frame {
            assert!(take_frame::<ResponseHead>(&mut received).unwrap().is_none());
            received.put_u8(byte);
        }
        assert_eq!(take_frame(&mut received).unwrap(), Some((head, Bytes::from("body"))));
        assert!(received.is_empty());
    }

    #[test]
    fn a_huge_frame_is_not_waited_for() {
        let mut received = BytesMut::from(&[0xff; LENGTHS_BYTES][..]);
        assert!(matches!(take_frame::<ResponseHead>(&mut received), Err(FrameError::TooLarge)));
    }
}
