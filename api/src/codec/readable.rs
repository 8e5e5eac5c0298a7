//! Checking that stored protobuf can be decoded, without decoding it.
//!
//! A watch cache checks every version of every object. Most of a version repeats the previous one, or another pod of the same
//! template, so the parts that have passed are remembered by their hash.

use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::quality::FixedState;
use serde_json::value::RawValue;

use super::protobuf_partial::{field_set, open};
use super::protobuf_read::{Limits, element, entry, message};
use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, Error};
use crate::schema::{Container, Element, Scalar, Schema, Type, built_in_schema};

const PASSED_SLOTS: usize = 4096;
/// A shorter message is checked as quickly as it is looked up.
const REMEMBERED_BYTES_MIN: usize = 24;

/// Hashes of messages that have passed. Each has one slot, and replaces what was there.
static PASSED: [AtomicU64; PASSED_SLOTS] = [const { AtomicU64::new(0) }; PASSED_SLOTS];

/// Checks that an enveloped object can be decoded, at a fraction of the cost. It rejects packed lists, which Go never writes.
pub fn check_readable(envelope: &[u8]) -> Result<(), Error> {
    let (ty, raw) = open(envelope)?;
    check_fields(built_in_schema(), ty, raw, DEPTH_MAX)
}

fn check_message(schema: &Schema, ty: &Type, bytes: &[u8], depth: usize) -> Result<(), Error> {
    if bytes.len() < REMEMBERED_BYTES_MIN {
        return check_fields(schema, ty, bytes, depth);
    }

    let hash = FixedState::default().hash_one((ty.name, depth, bytes));
    let slot = &PASSED[hash as usize % PASSED_SLOTS];
    if slot.load(Ordering::Relaxed) != hash {
        check_fields(schema, ty, bytes, depth)?;
        slot.store(hash, Ordering::Relaxed);
    }
    Ok(())
}

fn check_fields(schema: &Schema, ty: &Type, bytes: &[u8], depth: usize) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
    let is_json = |text: &[u8]| serde_json::from_slice::<&RawValue>(text).is_ok();

    let mut reader = Reader::new(bytes)?;
    while let Some((number, wire)) = reader.next()? {
        let Some(field) = ty.numbered(number) else { continue };
        match (field.element, wire) {
            _ if field.container == Container::Map => {
                entry(schema, field.element, message(wire)?, Limits::trusted(depth))?;
            }
            (Element::Scalar(Scalar::String | Scalar::Bytes), Wire::Bytes(_)) => {}
            (Element::Type(id), Wire::Bytes(bytes)) if schema.get(id).special.is_none() => {
                check_message(schema, schema.get(id), bytes, depth)?;
            }
            (Element::Type(id), Wire::Bytes(bytes)) if field_set(schema.get(id), bytes).is_some_and(is_json) => {}
            _ => {
                element(schema, field.element, wire, None, Limits::trusted(depth))?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::GroupVersionKind;
    use crate::codec::encode_envelope;

    #[test]
    fn damage_is_found_each_time_in_an_object_that_has_passed() {
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]}});
        let mut stored = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();
        assert!(check_readable(&stored).is_ok());

        let quantity = stored.windows(4).position(|text| text == b"64Mi").unwrap();
        stored[quantity] = b'x';
        assert!(check_readable(&stored).is_err());
        assert!(check_readable(&stored).is_err());
    }
}
