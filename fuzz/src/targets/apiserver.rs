//! Targets in the API server's pure code: what it does with a request before and after the network.

mod custom;
mod objects;
mod patches;
mod requests;

use anyhow::Result;
use serde_json::Value;
use xebec_api::{
    Status,
    codec::{self, Budget},
};

use super::{Row, Target, outcome};
use crate::{allocation, input::Input};

/// The outcome of an input that was processed to the end.
const ACCEPTED: u64 = 1;
/// Memory that one request may take, in bytes: a quarter of a master that is limited to 1 GiB.
const ALLOCATION_BYTES_MAX: usize = 256 << 20;

/// A target without state.
struct Stateless {
    seeds: fn() -> Result<Vec<Input>>,
    run: fn(&Input) -> Result<(), Rejection>,
    /// The dictionary.
    words: &'static [&'static [u8]],
    is_text: bool,
}

/// Why the API server would reject an input.
#[derive(Debug)]
struct Rejection(String);

impl From<Status> for Rejection {
    fn from(status: Status) -> Self {
        // A validation message begins with the object's name, which would make all outcomes of a kind look alike.
        Self::of(status.message.split_once(" is invalid: ").map_or(&*status.message, |(_, reason)| reason))
    }
}

impl Rejection {
    fn of(error: impl ToString) -> Self {
        Self(error.to_string())
    }
}

impl Target for Stateless {
    fn seeds(&self) -> Result<Vec<Input>> {
        (self.seeds)()
    }

    fn run(&mut self, input: &Input) -> u64 {
        (self.run)(input).map_or_else(|Rejection(reason)| outcome(&reason), |()| ACCEPTED)
    }

    fn words(&self) -> &'static [&'static [u8]] {
        self.words
    }

    fn is_text(&self) -> bool {
        self.is_text
    }

    fn allocation_bytes_max(&self) -> usize {
        ALLOCATION_BYTES_MAX
    }
}

/// The API server's targets.
pub(super) fn rows() -> Vec<Row> {
    let row = |name, about, make| Row { name, about, is_usual: true, make };
    vec![
        row("router", "request lines: path routing, query options, content negotiation", || {
            Ok(Box::new(requests::ROUTER))
        }),
        row("selector", "label and field selectors", || Ok(Box::new(requests::SELECTOR))),
        row("json", "JSON objects: decoded, defaulted, validated, stored and read back", || {
            Ok(Box::new(objects::JSON))
        }),
        row("yaml", "the same from YAML", || Ok(Box::new(objects::YAML))),
        row("protobuf", "the same from protobuf", || Ok(Box::new(objects::PROTOBUF))),
        row("json-patch", "JSON patches of stored objects", || Ok(Box::new(patches::JSON))),
        row("merge-patch", "JSON merge patches", || Ok(Box::new(patches::MERGE))),
        row("strategic", "strategic merge patches", || Ok(Box::new(patches::STRATEGIC))),
        row("apply", "server-side apply by two managers", || Ok(Box::new(patches::APPLY))),
        row("cel", "CEL rules of a CRD: compiled, and evaluated on an object", || Ok(Box::new(custom::CEL))),
        row("crd-schema", "CRD schemas: validated, and applied to an object", || Ok(Box::new(custom::SCHEMA))),
    ]
}

/// The bytes of a part; empty if the input has none at `index`.
fn part(input: &Input, index: usize) -> &[u8] {
    input.parts.get(index).map_or(&[], |part| &part.bytes)
}

/// Runs a decoder as a handler does, and asserts that it allocates no more than it charges: the budget then bounds its memory.
fn decode<T>(input_bytes: usize, decoder: impl FnOnce(&Budget<'_>) -> Result<T, codec::Error>) -> Result<T, Rejection> {
    /// For the errors of strict decoding.
    const BASE_BYTES: usize = 1 << 20;
    const BYTES_PER_INPUT_BYTE: usize = 16;
    const BYTES_PER_MAP: usize = 640;
    const BYTES_PER_VALUE: usize = 256;

    // The schema is parsed at its first use.
    xebec_api::schema::built_in_schema();
    let budget = Budget::new(Budget::BODY);
    let (decoded, peak) = allocation::peak_of(|| decoder(&budget));

    let spent = budget.spent();
    let bound =
        BASE_BYTES + BYTES_PER_INPUT_BYTE * input_bytes + BYTES_PER_MAP * spent.maps + BYTES_PER_VALUE * spent.values;
    assert!(peak <= bound, "the decoder took {peak} bytes, and charged {spent:?}");
    decoded.map_err(Rejection::of)
}

/// A part as untyped JSON, by the API server's decoder.
fn json_part(input: &Input, index: usize) -> Result<Value, Rejection> {
    let bytes = part(input, index);
    Ok(decode(bytes.len(), |budget| codec::decode_untyped_within(bytes, budget))?.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seed that is rejected would keep the fuzzer at the surface.
    #[test]
    fn every_seed_is_accepted() {
        let targets = [
            requests::ROUTER,
            requests::SELECTOR,
            objects::JSON,
            objects::YAML,
            objects::PROTOBUF,
            patches::JSON,
            patches::MERGE,
            patches::STRATEGIC,
            patches::APPLY,
            custom::CEL,
            custom::SCHEMA,
        ];
        assert_eq!(targets.len(), rows().len());

        let mut rejected = Vec::new();
        for target in targets {
            for seed in (target.seeds)().unwrap() {
                if let Err(Rejection(reason)) = (target.run)(&seed) {
                    rejected.push(format!("{}: {reason}", String::from_utf8_lossy(part(&seed, 0))));
                }
            }
        }
        assert!(rejected.is_empty(), "{}", rejected.join("\n"));
    }
}
