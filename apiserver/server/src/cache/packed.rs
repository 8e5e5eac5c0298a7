//! Cached pods of one template share most of their bytes (ADR 0202).
//!
//! Such a pod is kept as an LZ4 block, with an earlier pod of its template as the dictionary.

use bytes::Bytes;
use quick_cache::sync::Cache;
use std::sync::LazyLock;

/// Templates whose dictionary is remembered. A packed object keeps its own alive.
const TEMPLATES_MAX: usize = 1024;
/// LZ4 refers back at most 64 KiB, which must cover the dictionary and the object.
const OBJECT_BYTES_MAX: usize = 32 * 1024;
/// So that a small object does not keep a much larger one in memory.
const DICTIONARY_RATIO_MAX: usize = 2;
/// An object that shrinks less becomes the dictionary. So that of a pending pod soon gives way to that of a running one.
const COMPRESSION_RATIO_MIN: usize = 4;

static DICTIONARIES: LazyLock<Cache<Box<str>, Bytes>> = LazyLock::new(|| Cache::new(TEMPLATES_MAX));

/// The bytes of an object.
#[derive(Debug)]
pub(super) enum Packed {
    Plain(Bytes),
    Compressed { dictionary: Bytes, block: Box<[u8]>, length: usize },
}

impl Packed {
    /// Objects with the same `template` are expected to be alike. If they are not, that costs only memory.
    pub(super) fn of_template(template: &str, bytes: Bytes) -> Self {
        if bytes.len() > OBJECT_BYTES_MAX {
            return Self::Plain(bytes);
        }

        if let Some(dictionary) = DICTIONARIES.get(template) {
            if dictionary.len() > DICTIONARY_RATIO_MAX * bytes.len() {
                return Self::Plain(bytes);
            }

            let block = lz4_flex::block::compress_with_dict(&bytes, &dictionary);
            if block.len() * COMPRESSION_RATIO_MIN <= bytes.len() {
                // A copy, since the block was allocated for the worst case.
                return Self::Compressed { dictionary, block: block.as_slice().into(), length: bytes.len() };
            }
        }

        DICTIONARIES.insert(template.into(), bytes.clone());
        Self::Plain(bytes)
    }

    pub(super) fn bytes(&self) -> Bytes {
        match self {
            Self::Plain(bytes) => bytes.clone(),
            Self::Compressed { dictionary, block, length } => {
                let bytes = lz4_flex::block::decompress_with_dict(block, *length, dictionary);
                bytes.expect("this process has compressed the block with this dictionary").into()
            }
        }
    }

    /// The length of [`Self::bytes`].
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Plain(bytes) => bytes.len(),
            Self::Compressed { length, .. } => *length,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    /// Random bytes, which compress only by a dictionary. Each part is a seed and a length.
    fn object(parts: &[(u64, usize)]) -> Bytes {
        let part = |&(seed, length): &(u64, usize)| {
            let mut bytes = vec![0; length];
            StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
            bytes
        };
        parts.iter().flat_map(part).collect()
    }

    /// The bytes that the object does not share.
    fn own_bytes(template: &str, object: Bytes) -> usize {
        let packed = Packed::of_template(template, object.clone());
        assert_eq!((packed.bytes(), packed.len()), (object.clone(), object.len()));
        match packed {
            Packed::Plain(bytes) => bytes.len(),
            Packed::Compressed { block, .. } => block.len(),
        }
    }

    #[test]
    fn pods_share_their_spec_and_then_their_status() {
        let pending = |name| object(&[(name, 100), (0, 1800)]);
        let running = |name| object(&[(name, 100), (0, 1800), (1, 1200)]);

        assert_eq!(own_bytes("web-", pending(10)), 1900);
        assert!(own_bytes("web-", pending(11)) < 200);
        assert_eq!(own_bytes("web-", running(10)), 3100);
        assert!(own_bytes("web-", running(11)) < 200);
        assert!(own_bytes("web-", pending(12)) < 200);
        assert_eq!(own_bytes("other-", pending(12)), 1900);
    }

    #[test]
    fn an_object_outlives_the_replacement_of_its_dictionary() {
        Packed::of_template("replaced-", object(&[(0, 2000)]));
        let packed = Packed::of_template("replaced-", object(&[(0, 2000), (1, 10)]));
        assert!(matches!(packed, Packed::Compressed { .. }));

        assert_eq!(own_bytes("replaced-", object(&[(2, 2000)])), 2000);
        assert_eq!(packed.bytes(), object(&[(0, 2000), (1, 10)]));
    }

    #[test]
    fn neither_a_large_object_nor_a_large_dictionary_is_kept_for_others() {
        for _ in 0..2 {
            assert_eq!(own_bytes("large-", object(&[(0, OBJECT_BYTES_MAX + 1)])), OBJECT_BYTES_MAX + 1);
        }

        own_bytes("shrunk-", object(&[(0, 9000)]));
        assert_eq!(own_bytes("shrunk-", object(&[(0, 1000)])), 1000);
    }
}
