//! Encodes responses directly from the store's types, without building prost messages.
//!
//! The repeated parts (key-values, events) are encoded separately so that they can be shared. Protobuf accepts fields
//! in any order and concatenates repeated fields, so a fresh header can precede a body encoded for another client.
//! Field numbers are those of etcd's `rpc.proto` and `kv.proto`.

use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderValue;
use prost::{
    Message,
    encoding::{encode_varint, encoded_len_varint},
};
use tonic::Status;
use xebec_proto::etcdserverpb::ResponseHeader;
use xebec_store_core::{Event, EventKind, KeyValue, RangeResponse};

/// The gRPC content type.
pub(crate) static CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
/// Size of the gRPC message prefix: compression flag and length (gRPC over HTTP/2, "Length-Prefixed-Message").
pub(crate) const PREFIX_BYTES: usize = 5;

/// A body up to this size is copied after its header, which is cheaper than a separate frame.
pub(crate) const COPIED_BYTES_MAX: usize = 4 << 10;

const NUMBER: u8 = 0;
const BYTES: u8 = 2;

/// A field tag: a field number below 16 and the wire type.
const fn tag(field: u8, kind: u8) -> u8 {
    field << 3 | kind
}

/// Encoded size of a varint field; zero is omitted.
fn number_len(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + encoded_len_varint(value.cast_unsigned()) }
}

fn put_number(field: u8, value: i64, out: &mut BytesMut) {
    if value != 0 {
        out.put_u8(tag(field, NUMBER));
        encode_varint(value.cast_unsigned(), out);
    }
}

/// Encoded size of a length-delimited field.
fn block_len(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

fn begin_block(field: u8, bytes: usize, out: &mut BytesMut) {
    out.put_u8(tag(field, BYTES));
    encode_varint(bytes as u64, out);
}

/// Encoded size of a bytes field; an empty one is omitted.
fn string_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { block_len(bytes.len()) }
}

fn put_string(field: u8, bytes: &[u8], out: &mut BytesMut) {
    if !bytes.is_empty() {
        begin_block(field, bytes.len(), out);
        out.put_slice(bytes);
    }
}

fn key_value_len(kv: &KeyValue) -> usize {
    string_len(&kv.key)
        + number_len(kv.create_revision.0)
        + number_len(kv.mod_revision.0)
        + number_len(kv.version)
        + string_len(&kv.value)
        + number_len(kv.lease.0)
}

fn put_key_value(field: u8, kv: &KeyValue, out: &mut BytesMut) {
    begin_block(field, key_value_len(kv), out);
    put_string(1, &kv.key, out);
    put_number(2, kv.create_revision.0, out);
    put_number(3, kv.mod_revision.0, out);
    put_number(4, kv.version, out);
    put_string(5, &kv.value, out);
    put_number(6, kv.lease.0, out);
}

fn event_len(event: &Event) -> usize {
    number_len(i64::from(event.kind == EventKind::Delete))
        + block_len(key_value_len(&event.kv))
        + event.prev_kv.as_ref().map_or(0, |kv| block_len(key_value_len(kv)))
}

/// The `events` of a WatchResponse.
pub(crate) fn events(events: &[Event]) -> Bytes {
    let mut out = BytesMut::with_capacity(events.iter().map(|event| block_len(event_len(event))).sum());
    for event in events {
        begin_block(11, event_len(event), &mut out);
        put_number(1, i64::from(event.kind == EventKind::Delete), &mut out);
        put_key_value(2, &event.kv, &mut out);
        if let Some(kv) = &event.prev_kv {
            put_key_value(3, kv, &mut out);
        }
    }
    out.freeze()
}

/// A RangeResponse without its header.
pub(crate) fn range_body(response: &RangeResponse) -> Bytes {
    let kvs: usize = response.kvs.iter().map(|kv| block_len(key_value_len(kv))).sum();
    let mut out = BytesMut::with_capacity(kvs + number_len(i64::from(response.more)) + number_len(response.count));
    for kv in &response.kvs {
        put_key_value(2, kv, &mut out);
    }
    put_number(3, i64::from(response.more), &mut out);
    put_number(4, response.count, &mut out);
    out.freeze()
}

/// Starts a message of `length` bytes in a buffer with `capacity`.
///
/// # Errors
/// If the length exceeds gRPC's maximum.
pub(crate) fn begin_message(length: usize, capacity: usize) -> Result<BytesMut, Status> {
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + capacity);
    put_prefix(length, &mut out)?;
    Ok(out)
}

/// Writes the prefix of a message of `length` bytes.
///
/// # Errors
/// If the length exceeds gRPC's maximum.
pub(crate) fn put_prefix(length: usize, out: &mut BytesMut) -> Result<(), Status> {
    let too_long = |_| Status::resource_exhausted(format!("message of {length} bytes exceeds the maximum size"));
    let prefix = u32::try_from(length).map_err(too_long)?;
    out.put_u8(0);
    out.put_u32(prefix);
    Ok(())
}

/// The message prefix and response header that precede a KV response body.
///
/// # Errors
/// If the length exceeds gRPC's maximum.
pub(crate) fn head(header: &ResponseHeader, body_bytes: usize) -> Result<BytesMut, Status> {
    let header_bytes = header.encoded_len();
    let copied_bytes = if body_bytes > COPIED_BYTES_MAX { 0 } else { body_bytes };
    let mut out = begin_message(block_len(header_bytes) + body_bytes, block_len(header_bytes) + copied_bytes)?;
    begin_block(1, header_bytes, &mut out);
    header.encode(&mut out).map_err(|error| Status::internal(error.to_string()))?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use xebec_proto::etcdserverpb as pb;
    use xebec_store_core::{LeaseId, Revision};

    use super::*;
    use crate::convert;

    fn kv(key: &'static str, value: usize) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: vec![7; value].into(),
            create_revision: Revision(3),
            mod_revision: Revision(i64::MAX),
            version: 300,
            lease: LeaseId(-5),
        }
    }

    #[test]
    fn the_encoding_matches_prost() {
        let header = || pb::ResponseHeader { cluster_id: 1 << 60, member_id: 7, revision: 9, raft_term: 2 };
        let empty = KeyValue { key: "b".into(), ..KeyValue::default() };
        for (kvs, more, count) in [(vec![], false, 0), (vec![kv("a", 0), empty, kv("c", 70_000)], true, 4_000)] {
            let response = RangeResponse { revision: Revision(9), kvs, more, count };
            let body = range_body(&response);
            let head = head(&header(), body.len()).unwrap();
            let wire = [&head[..], &body[..]].concat();
            let expected = convert::range_response(Some(header()), response);
            assert_eq!(wire[1..PREFIX_BYTES], u32::try_from(expected.encoded_len()).unwrap().to_be_bytes());
            assert_eq!(wire[PREFIX_BYTES..], expected.encode_to_vec());
        }
    }

    #[test]
    fn events_are_encoded_as_prost_does() {
        let deleted = KeyValue { key: "a".into(), mod_revision: Revision(8), ..KeyValue::default() };
        let found = vec![
            Event { kind: EventKind::Put, kv: kv("a", 300), prev_kv: None },
            Event { kind: EventKind::Delete, kv: deleted, prev_kv: Some(kv("a", 300)) },
        ];
        let encoded = events(&found);
        let response =
            pb::WatchResponse { events: found.into_iter().map(convert::event).collect(), ..Default::default() };
        assert_eq!(encoded, response.encode_to_vec());
    }
}
