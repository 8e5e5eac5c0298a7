//! Limits on what a decoder builds, charged as it allocates. A few bytes of input can take hundreds in memory.

use std::cell::Cell;

use super::{Census, Error};
use crate::GroupVersionKind;

/// Values between two calls of [`Budget::reserving`]'s function.
const RESERVATION_STEP_VALUES: usize = 1024;

/// The maps and values that a decoder may still build, the zero values that it adds included.
pub struct Budget<'a> {
    limit: Census,
    spent: Cell<Census>,
    reserve: Option<&'a dyn Fn(Census) -> bool>,
}

impl<'a> Budget<'a> {
    /// The limit of a request body. The largest CRDs in common use have about 10,000 maps.
    pub const BODY: Census = Census { maps: 65_536, values: 500_000 };
    /// The limit of an object after a patch or a webhook: twice a body's, since `managedFields` mirror the object.
    pub const OBJECT: Census = Census { maps: 2 * Self::BODY.maps, values: 2 * Self::BODY.values };
    pub(super) const UNLIMITED: Census = Census { maps: usize::MAX, values: usize::MAX };

    /// A budget of which nothing is spent.
    pub fn new(limit: Census) -> Self {
        Self { limit, spent: Cell::default(), reserve: None }
    }

    /// For callers that have no budget of their own. No request carries a list kind.
    pub(super) fn of_kind(gvk: &GroupVersionKind) -> Self {
        Self::new(if gvk.kind.ends_with("List") { Self::UNLIMITED } else { Self::OBJECT })
    }

    /// Calls `reserve` now and then with all that is spent. Decoding fails when it returns `false`.
    #[must_use]
    pub fn reserving(self, reserve: &'a dyn Fn(Census) -> bool) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    /// What the decoders have built so far.
    pub fn spent(&self) -> Census {
        self.spent.get()
    }

    /// The error that names the exceeded limit, if one is exceeded.
    pub fn excess(&self) -> Option<Error> {
        let spent = self.spent();
        let (limit, unit) = if spent.maps > self.limit.maps {
            (self.limit.maps, "maps")
        } else if spent.values > self.limit.values {
            (self.limit.values, "values")
        } else {
            return None;
        };
        Some(Error::Type(format!("the object exceeds the limit of {limit} {unit}")))
    }

    pub(super) fn charge(&self, built: Census) -> Result<(), Error> {
        let before = self.spent();
        let spent = before.plus(built);
        self.spent.set(spent);
        if let Some(error) = self.excess() {
            return Err(error);
        }

        let is_due = spent.values / RESERVATION_STEP_VALUES > before.values / RESERVATION_STEP_VALUES;
        match self.reserve {
            Some(reserve) if is_due && !reserve(spent) => Err(Error::Type("no memory to decode the object".to_owned())),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::codec::{self, wire::put_bytes};

    const SMALL: Census = Census { maps: 100, values: 1000 };

    fn pod() -> GroupVersionKind {
        GroupVersionKind::new("", "v1", "Pod")
    }

    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, number, content);
        out
    }

    /// A message whose `metadata.managedFields[0].fieldsV1` is `raw`.
    fn with_raw(raw: &[u8]) -> Vec<u8> {
        field(1, &field(17, &field(7, raw)))
    }

    #[test]
    fn every_way_to_write_maps_is_stopped_at_the_limit() {
        let maps = Value::from(vec![json!({"": 0}); 900]).to_string().into_bytes();
        let containers = |item: Value| json!({"spec": {"containers": vec![item; 900]}});
        let from_json = |object: Value, budget: &Budget<'_>| {
            codec::decode_json_within(&pod(), object.to_string().as_bytes(), budget).is_ok()
        };
        let from_protobuf =
            |bytes: Vec<u8>, budget: &Budget<'_>| codec::decode_protobuf_within(&pod(), &bytes, budget).is_ok();
        let check = |name: &str, decodes: &dyn Fn(&Budget<'_>) -> bool| {
            let budget = Budget::new(SMALL);
            assert!(!decodes(&budget) && budget.excess().is_some(), "{name}");
            assert!(budget.spent().maps <= SMALL.maps + 5, "{name}: {:?}", budget.spent());
            assert!(decodes(&Budget::new(Budget::BODY)), "{name}");
        };

        check("untyped", &|budget| codec::decode_untyped_within(&maps, budget).is_ok());
        check("null items", &|budget| from_json(containers(Value::Null), budget));
        check("empty items", &|budget| from_json(containers(json!({})), budget));
        check("in place", &|budget| codec::decode_owned_within(&pod(), containers(json!({})), budget).is_ok());
        check("empty messages", &|budget| from_protobuf(field(2, &field(2, b"").repeat(900)), budget));
        check("a raw field twice", &|budget| {
            from_protobuf(with_raw(&[field(1, b"{}"), field(1, &maps)].concat()), budget)
        });
    }

    #[test]
    fn envelopes_do_not_nest() {
        let nested = |levels| {
            (0..levels).fold(with_raw(&field(1, b"{}")), |inner, _| with_raw(&field(1, &codec::wrap(&pod(), &inner))))
        };

        assert!(codec::decode_protobuf_within(&pod(), &nested(1), &Budget::new(SMALL)).is_err());
        assert!(codec::decode_protobuf(&pod(), &nested(1)).is_ok());
        assert!(codec::decode_protobuf(&pod(), &nested(5000)).is_err());
    }

    #[test]
    fn decoding_stops_when_no_memory_is_granted() {
        let budget = Budget::new(Budget::BODY).reserving(&|_| false);
        assert!(codec::decode_untyped_within(json!(vec![0; 9000]).to_string().as_bytes(), &budget).is_err());
        assert_eq!(budget.spent().values, RESERVATION_STEP_VALUES);
    }

    #[test]
    fn errors_below_a_long_key_stay_short() {
        let json = format!(r#"{{"{}": {{{}"a": 1}}}}"#, "é".repeat(50_000), r#""a": 1,"#.repeat(200));
        let strict = codec::decode_untyped(json.as_bytes()).unwrap().strict;
        assert!(strict[0].to_string().ends_with("é.a\""));
        assert!(codec::strict_decoding_message(&strict).len() < 250_000);
    }
}
