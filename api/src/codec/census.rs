//! The size of a decoded document, in the units that decide its memory.

use serde_json::Value;

use super::{Budget, decode_envelope, decode_protobuf_within, decode_untyped_within};

/// The number of values in a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Maps that take memory of their own.
    pub maps: usize,
    /// All values.
    pub values: usize,
}

impl Census {
    pub(super) const MAP: Self = Self { maps: 1, values: 0 };
    pub(super) const VALUE: Self = Self { maps: 0, values: 1 };

    /// Counts JSON as far as it is well-formed, and no further than just beyond [`Budget::OBJECT`].
    #[deprecated(note = "decode within a `Budget`, and read `Budget::spent`")]
    pub fn of_json(json: &[u8]) -> Self {
        let budget = Budget::new(Budget::OBJECT);
        drop(decode_untyped_within(json, &budget));
        budget.spent()
    }

    /// The same for a protobuf envelope of a built-in kind.
    #[deprecated(note = "decode within a `Budget`, and read `Budget::spent`")]
    pub fn of_envelope(bytes: &[u8]) -> Self {
        let Ok(unknown) = decode_envelope(bytes) else { return Self::default() };
        // Without a kind, the worst is assumed: two bytes are the least for a message.
        let Ok(gvk) = unknown.gvk() else { return Self { maps: unknown.raw.len() / 2, values: unknown.raw.len() } };
        let budget = Budget::new(Budget::OBJECT);
        drop(decode_protobuf_within(&gvk, unknown.raw, &budget));
        budget.spent()
    }

    /// Counts a zero value, which has no lists and is only as deep as the schema's structs.
    pub(super) fn of_zero(zero: &Value) -> Self {
        match zero {
            Value::Object(map) if !map.is_empty() => {
                map.values().map(Self::of_zero).fold(Self::VALUE.plus(Self::MAP), Self::plus)
            }
            _ => Self::VALUE,
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { maps: self.maps + other.maps, values: self.values + other.values }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(deprecated)]
    fn the_leaves_of_managed_fields_are_no_maps() {
        assert_eq!(Census::of_json(br#"{"a": [{}, {"b": "{,\"{"}], "f:c": {}}"#), Census { maps: 3, values: 6 });
    }
}
