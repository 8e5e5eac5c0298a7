//! Frames of a watch: JSON lines, or protobuf with a length in front (apimachinery `pkg/util/framer`).

use crate::cache::Entry;
use bytes::{BufMut as _, Bytes};
use prost::encoding::{encode_varint, encoded_len_varint};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::Status;

/// The type of an event about an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// The object was created, or now matches the selectors.
    Added,
    /// The object changed.
    Modified,
    /// The object was deleted, or no longer matches the selectors.
    Deleted,
}

impl EventType {
    fn name(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// How frames are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// One JSON object a line.
    JsonLines,
    /// Four bytes of length, then a `metav1.WatchEvent` in protobuf.
    Protobuf,
}

/// Encodes an object as JSON, or as protobuf in its envelope. Two pieces, so that one can be the cache's own bytes.
pub type Render = Arc<dyn Fn(&Entry) -> [Bytes; 2] + Send + Sync>;
/// Encodes a `Status`.
pub type RenderStatus = Arc<dyn Fn(&Status) -> Bytes + Send + Sync>;
/// The pieces of one frame.
pub type Frame = [Bytes; 4];

/// Encodes events for one watcher.
#[derive(Clone)]
pub struct FrameEncoder {
    /// How frames are delimited.
    pub framing: Framing,
    /// Encodes objects.
    pub render: Render,
    /// Encodes errors.
    pub render_status: RenderStatus,
}

impl FrameEncoder {
    pub(super) fn event(&self, kind: EventType, entry: &Entry) -> Frame {
        self.frame(kind.name(), (self.render)(entry))
    }

    /// A bookmark at `revision`; `initial` marks the end of the initial events.
    pub(super) fn bookmark(&self, revision: i64, initial: bool) -> Frame {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": Value::Null});
        if initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let json = Bytes::from(json!({"metadata": metadata}).to_string());
        let entry = Entry::new(revision, serde_json::Map::new(), BTreeMap::new(), json);
        self.frame("BOOKMARK", (self.render)(&entry))
    }

    /// An ERROR event with `status`.
    pub fn error(&self, status: &Status) -> Frame {
        self.frame("ERROR", [Bytes::new(), (self.render_status)(status)])
    }

    fn frame(&self, kind: &str, [prefix, body]: [Bytes; 2]) -> Frame {
        if self.framing == Framing::JsonLines {
            return [["{\"type\":\"", kind, "\",\"object\":"].concat().into(), prefix, body, "}\n".into()];
        }

        // WatchEvent { string type = 1; RawExtension object = 2 { bytes raw = 1 } }
        let field_len = |content: u64| 1 + encoded_len_varint(content) as u64 + content;
        let object_len = (prefix.len() + body.len()) as u64;
        let event_len = field_len(kind.len() as u64) + field_len(field_len(object_len));

        let mut head = Vec::with_capacity(32);
        head.put_u32(u32::try_from(event_len).unwrap_or(u32::MAX));
        head.put_u8(0x0a);
        encode_varint(kind.len() as u64, &mut head);
        head.put_slice(kind.as_bytes());
        head.put_u8(0x12);
        encode_varint(field_len(object_len), &mut head);
        head.put_u8(0x0a);
        encode_varint(object_len, &mut head);
        [head.into(), prefix, body, Bytes::new()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(framing: Framing, kind: EventType, json: Vec<u8>) -> Vec<u8> {
        let encoder = FrameEncoder {
            framing,
            render: Arc::new(|entry| [entry.json().slice(..1), entry.json().slice(1..)]),
            render_status: Arc::new(|status| Bytes::from(status.to_value().to_string())),
        };
        encoder.event(kind, &Entry::new(3, serde_json::Map::new(), BTreeMap::new(), json.into())).concat()
    }

    #[test]
    fn json_frames_are_lines() {
        let out = encode(Framing::JsonLines, EventType::Added, b"{\"a\":1}".to_vec());
        assert_eq!(&out[..], b"{\"type\":\"ADDED\",\"object\":{\"a\":1}}\n");
    }

    #[test]
    fn protobuf_frames_carry_their_length() {
        let out = encode(Framing::Protobuf, EventType::Deleted, vec![b'x'; 300]);
        let length = u32::from_be_bytes([out[0], out[1], out[2], out[3]]) as usize;
        assert_eq!(length, out.len() - 4);
        assert_eq!(&out[4..13], b"\x0a\x07DELETED");
        assert_eq!(&out[13..19], &[0x12, 0xaf, 0x02, 0x0a, 0xac, 0x02]);
    }
}
