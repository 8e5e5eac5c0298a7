//! Decoded values by their encoding, so that equal ones are decoded and stored once.

use std::{collections::HashMap, sync::Arc};

/// Lookups between two prunings, beyond one for each entry that the last one left.
const PRUNE_INTERVAL_LOOKUPS: usize = 256;

#[derive(Default)]
pub(crate) struct Interner<T> {
    values: HashMap<Box<[u8]>, Arc<T>>,
    lookups_until_prune: usize,
}

impl<T> Interner<T> {
    pub(crate) fn get_or_decode<E>(
        &mut self,
        encoded: &[u8],
        decode: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        if self.lookups_until_prune == 0 {
            self.values.retain(|_, value| Arc::strong_count(value) > 1);
            self.lookups_until_prune = self.values.len() + PRUNE_INTERVAL_LOOKUPS;
        }
        self.lookups_until_prune -= 1;

        if let Some(value) = self.values.get(encoded) {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new(decode()?);
        self.values.insert(encoded.into(), Arc::clone(&value));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_in_use_are_kept() {
        let mut interner = Interner::default();
        let kept = interner.get_or_decode(b"kept", || Ok::<_, ()>(0)).unwrap();

        for number in 0..10 * PRUNE_INTERVAL_LOOKUPS {
            interner.get_or_decode(&number.to_be_bytes(), || Ok::<_, ()>(number)).unwrap();
            assert!(interner.values.len() <= PRUNE_INTERVAL_LOOKUPS + 2);
        }

        assert!(Arc::ptr_eq(&kept, &interner.get_or_decode(b"kept", || Err(())).unwrap()));
    }
}
