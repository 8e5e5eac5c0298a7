//! Cached objects in compressed form (ADR 0111).
//!
//! A decoded pod takes over 10 KiB. Packed, it is its encoding compressed against that of a sibling, so that what the pods of one
//! template have in common is stored once. It also exists decoded while it changes or a controller keeps reading it.

use lz4_flex::block::{compress_prepend_size_with_dict, decompress_size_prepended_with_dict};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::list_watch::Error;

pub(crate) type Decode<K> = fn(&[u8]) -> Result<K, Error>;

/// A decoded object is dropped after a whole interval without use.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// One object.
pub(crate) struct Packed<K> {
    dictionary: Arc<[u8]>,
    compressed: Box<[u8]>,
    decode: Decode<K>,
    decoded: Mutex<Option<Decoded<K>>>,
}

struct Decoded<K> {
    object: Arc<K>,
    is_used: bool,
}

impl<K> Packed<K> {
    /// Whether both are known to be the same version of an object, without decoding either.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.dictionary, &other.dictionary) && self.compressed == other.compressed
    }

    pub(crate) fn get(&self) -> Arc<K> {
        if let Some(decoded) = &*self.decoded.lock() {
            return Arc::clone(&decoded.object);
        }

        let encoded = decompress_size_prepended_with_dict(&self.compressed, &self.dictionary);
        let encoded = encoded.expect("it was compressed with this dictionary");
        Arc::new((self.decode)(&encoded).expect("it was decoded before it was packed"))
    }
}

/// Packs the objects of one cache.
pub(crate) struct Packer<K> {
    /// Names a group of similar objects.
    group_of: fn(&K) -> String,
    decode: Decode<K>,
    /// The encoding of each group's first object.
    dictionaries: Mutex<HashMap<String, Arc<[u8]>>>,
    /// The objects that are decoded, each once.
    decoded: Mutex<Vec<Weak<Packed<K>>>>,
}

impl<K> Packer<K> {
    pub(crate) fn new(group_of: fn(&K) -> String, decode: Decode<K>) -> Self {
        Self { group_of, decode, dictionaries: Mutex::default(), decoded: Mutex::default() }
    }

    /// Packs the bytes that `object` was decoded from.
    pub(crate) fn pack(&self, object: &K, encoded: &[u8]) -> Arc<Packed<K>> {
        let group = (self.group_of)(object);
        let dictionary = Arc::clone(self.dictionaries.lock().entry(group).or_insert_with(|| encoded.into()));

        let compressed = compress_prepend_size_with_dict(encoded, &dictionary).as_slice().into();
        Arc::new(Packed { dictionary, compressed, decode: self.decode, decoded: Mutex::default() })
    }

    /// Keeps the decoded form of an object that is likely to be read again soon.
    pub(crate) fn keep_decoded(&self, packed: &Arc<Packed<K>>, object: &Arc<K>) {
        let before = packed.decoded.lock().replace(Decoded { object: Arc::clone(object), is_used: true });
        if before.is_none() {
            self.decoded.lock().push(Arc::downgrade(packed));
        }
    }

    /// Drops the decoded objects that were not used since the last sweep, and the dictionaries without objects.
    pub(crate) fn sweep(&self) {
        let mut candidates = std::mem::take(&mut *self.decoded.lock());
        candidates.retain(|packed| {
            let Some(packed) = packed.upgrade() else { return false };
            let mut decoded = packed.decoded.lock();
            decoded.take_if(|decoded| !std::mem::take(&mut decoded.is_used));
            decoded.is_some()
        });
        self.decoded.lock().extend(candidates);

        self.dictionaries.lock().retain(|_, dictionary| Arc::strong_count(dictionary) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pack(packer: &Packer<Value>, name: &str) -> (Value, Arc<Packed<Value>>) {
        let object = json!({"name": name, "template": (0..500).map(|number| number * 7919).collect::<Vec<u32>>()});
        let packed = packer.pack(&object, object.to_string().as_bytes());
        (object, packed)
    }

    #[test]
    fn siblings_share_a_dictionary_for_as_long_as_one_of_them_exists() {
        let packer = Packer::new(|_| String::new(), |json| Ok(serde_json::from_slice(json)?));
        let first = pack(&packer, "first");
        let (object, second) = pack(&packer, "second");
        drop(first);
        packer.sweep();

        assert!(second.compressed.len() < object.to_string().len() / 20, "{}", second.compressed.len());
        assert_eq!(*second.get(), object);

        drop(second);
        packer.sweep();
        assert!(packer.dictionaries.lock().is_empty());
    }

    #[test]
    fn an_object_stays_decoded_only_while_it_is_used() {
        let packer = Packer::new(|_| String::new(), |json| Ok(serde_json::from_slice(json)?));
        let (_, packed) = pack(&packer, "a");
        let object = packed.get();

        for _ in 0..3 {
            packer.keep_decoded(&packed, &object);
            packer.sweep();
            assert!(Arc::ptr_eq(&packed.get(), &object));
        }

        packer.sweep();
        assert_eq!(Arc::strong_count(&object), 1);
        assert!(packer.decoded.lock().is_empty());
    }
}
