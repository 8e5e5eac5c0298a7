//! JSON and protobuf, by the schema.
//!
//! An object in memory is the `Value` that Go's `encoding/json` would have printed: [`decode_json`] and
//! [`decode_protobuf`] give the same `Value` for the same object, and [`encode_protobuf`] gives upstream's bytes.
//!
//! At rest and on the wire protobuf travels in an envelope ([`Unknown`]): `k8s\0` and a message with `apiVersion`,
//! `kind` and the object's own bytes (apimachinery `pkg/runtime/serializer/protobuf/protobuf.go`).

mod base64;
mod budget;
mod canonical;
mod census;
mod decoded_size;
pub mod envelope;
mod error;
mod json;
mod mask;
pub mod protobuf_fields;
mod protobuf_partial;
mod protobuf_read;
pub mod protobuf_typed;
mod protobuf_write;
mod readable;
mod scalar;
mod stored_json;
mod wire;

pub use budget::Budget;
pub use canonical::{canonicalize, decode_owned, decode_owned_within};
pub use census::Census;
pub use decoded_size::decoded_size;
pub use envelope::{
    CONTENT_TYPE_PROTOBUF, MAGIC, Unknown, append_write_nonce, decode_any, decode_envelope, decode_watch_event,
    encode_envelope, encode_list, encode_watch_event, set_resource_version, wrap,
};
pub use error::{Error, StrictError};
pub use json::{
    Decoded, decode_json, decode_json_within, decode_untyped, decode_untyped_within, decode_value, decode_value_within,
    peek_type, strict_decoding_message, validate_fields,
};
pub use mask::{FieldMask, replace_at};
pub use protobuf_partial::{decode_at, decode_outline, decode_without, is_same_at, protobuf_to_json};
pub use protobuf_read::{decode_protobuf, decode_protobuf_within};
pub use protobuf_write::encode_protobuf;
pub use readable::check_readable;
pub use stored_json::decode_stored_json;

/// Deepest nesting of a protobuf message that is still read or written.
pub const DEPTH_MAX: usize = 100;
/// Largest protobuf message, in bytes, that is still read.
pub const MESSAGE_BYTES_MAX: usize = 1 << 30;
