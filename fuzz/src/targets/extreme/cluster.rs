//! A cluster of objects that the API server would store, and the bounds on code that reads them.

use std::sync::Arc;

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_api::meta;
use xebec_apiserver_core::limits::Extent;
use xebec_extreme_objects::extreme;

use crate::{allocation, input::Input};

/// An hour after the ordinary objects were created.
pub(super) const NOW: Timestamp = Timestamp::constant(1_767_225_600, 0);
/// Parts of an input that are used.
const PARTS_MAX: usize = 6;
/// Peak memory of one decision: for a full batch, and for each byte of the objects.
const MEMORY_BYTES: (usize, usize) = (32 << 20, 512);
/// Its allocations, likewise. They stand for its time.
const ALLOCATIONS: (usize, usize) = (500_000, 16);

/// The positions of the objects of these kinds, or of all.
pub(super) fn editable(objects: &[Value], kinds: &[&str]) -> Vec<usize> {
    (0..objects.len()).filter(|index| kinds.is_empty() || kinds.contains(&meta::kind(&objects[*index]))).collect()
}

pub(super) struct Cluster {
    objects: Vec<Value>,
    bytes: usize,
}

impl Cluster {
    /// The ordinary cluster with the input's edits.
    pub(super) fn generate(ordinary: &[Value], input: &Input, kinds: &[&str]) -> Self {
        let mut objects = ordinary.to_vec();
        let editable = editable(ordinary, kinds);

        for part in input.parts.iter().take(PARTS_MAX) {
            let object = &mut objects[editable[usize::from(part.kind) % editable.len()]];
            *object = extreme(object, crc32c::crc32c_append(part.kind.into(), &part.bytes).into());
        }

        let bytes = objects.iter().map(|object| Extent::of(object).bytes).sum();
        Self { objects, bytes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn untyped(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(move |object| meta::kind(object) == kind)
    }

    /// Panics if a client cannot decode an object: its cache of the whole kind would never sync.
    pub(super) fn all<K: k8s_openapi::Resource + DeserializeOwned>(&self) -> Vec<Arc<K>> {
        self.untyped(K::KIND).map(|object| Arc::new(K::deserialize(object).expect("a client decodes it"))).collect()
    }

    pub(super) fn first<K: k8s_openapi::Resource + DeserializeOwned>(&self) -> Arc<K> {
        self.all().swap_remove(0)
    }

    /// Runs one decision, and panics if it takes more than the objects' size explains.
    pub(super) fn check<T>(&self, name: &str, decide: impl FnOnce() -> T) -> T {
        self.check_with_output(name, 0, decide)
    }

    /// The same for code whose output or search has a limit of its own, which counts like `output_bytes` of objects.
    pub(super) fn check_with_output<T>(&self, name: &str, output_bytes: usize, decide: impl FnOnce() -> T) -> T {
        let before = allocation::count();
        let (decision, peak) = allocation::peak_of(decide);
        let allocations = allocation::count() - before;

        let bytes = self.bytes + output_bytes;
        assert!(peak <= MEMORY_BYTES.0 + MEMORY_BYTES.1 * bytes, "{name} took {peak} bytes for {bytes} of objects");
        assert!(
            allocations <= ALLOCATIONS.0 + ALLOCATIONS.1 * bytes,
            "{name} allocated {allocations} times for {bytes} bytes"
        );
        decision
    }
}
