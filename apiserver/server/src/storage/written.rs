//! The object that a write responds with.

use crate::registry::ServedResource;
use bytes::Bytes;
use serde_json::Value;
use xebec_api::{Status, codec, meta};

/// The outcome of a write.
#[derive(Debug)]
pub struct Written {
    /// The object as stored, with its resourceVersion.
    pub object: WrittenObject,
    /// Whether it is new.
    pub created: bool,
}

/// An object in the version served.
#[derive(Debug)]
pub enum WrittenObject {
    /// Any object.
    Decoded(Value),
    /// The protobuf envelope of an object that is served as it is stored.
    Encoded(Bytes),
}

impl WrittenObject {
    /// The form to keep during a commit. A `Value` is thousands of allocations, which leave the CPU's cache while the
    /// commit waits; freeing it before, and responding from `encoded`, is cheaper than walking it afterwards.
    pub(super) fn new(served: &ServedResource, object: Value, encoded: &Bytes) -> Self {
        if served.is_served_as_stored() { Self::Encoded(encoded.clone()) } else { Self::Decoded(object) }
    }

    /// The object with the revision of its commit as resourceVersion.
    pub(super) fn committed_at(self, revision: i64) -> Result<Self, Status> {
        Ok(match self {
            Self::Decoded(mut object) => {
                meta::set_resource_version(&mut object, revision.unsigned_abs());
                Self::Decoded(object)
            }
            Self::Encoded(envelope) => Self::Encoded(
                codec::set_resource_version(&envelope, revision.unsigned_abs()).map_err(unreadable)?.into(),
            ),
        })
    }

    /// The object, decoded if necessary.
    pub fn into_value(self) -> Result<Value, Status> {
        match self {
            Self::Decoded(object) => Ok(object),
            Self::Encoded(envelope) => codec::decode_any(&envelope).map_err(unreadable),
        }
    }
}

fn unreadable(error: codec::Error) -> Status {
    Status::internal_error(&format!("the written object cannot be read: {error}"))
}
