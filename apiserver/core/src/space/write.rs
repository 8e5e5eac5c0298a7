//! What an object and a write cost in the store and in memory.

use std::ops::{AddAssign, SubAssign};

use xebec_api::codec;

/// An update within so many bytes is no growth, so that statuses, Leases and finalizers keep working in a refused namespace.
const SMALL_GROWTH_BYTES: u64 = 1 << 10;
/// The part of an object's decoded size that counts. The limit on memory allows for several copies, of which few are decoded.
const DECODED_PART: u64 = 2;
/// Of a pod, the masters decode only some fields (ADR 111).
const DECODED_PART_OF_POD: u64 = 8;

/// The bytes of one object, or of many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// In the store.
    pub stored_bytes: u64,
    /// What counts toward the limit on memory: the stored bytes, or more if the object has many small parts.
    pub memory_bytes: u64,
}

/// A write of one object.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// What becomes history.
    pub old: Size,
    /// What is stored.
    pub new: Size,
    /// Whether a deletion cannot go on without it.
    pub is_deletion_step: bool,
}

impl Size {
    /// Of an object in its stored form, which is empty where there is none.
    pub fn of(stored: &[u8]) -> Self {
        let plain = Self::plain(stored.len() as u64);
        let Some((type_name, decoded_bytes)) = codec::decoded_size(stored) else { return plain };

        let part = if type_name == "core.v1.Pod" { DECODED_PART_OF_POD } else { DECODED_PART };
        Self { memory_bytes: plain.memory_bytes.max(decoded_bytes as u64 / part), ..plain }
    }

    /// Of bytes that are not decoded.
    pub const fn plain(bytes: u64) -> Self {
        Self { stored_bytes: bytes, memory_bytes: bytes }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.stored_bytes += other.stored_bytes;
        self.memory_bytes += other.memory_bytes;
    }
}

/// It saturates, since an object may have been created through another server.
impl SubAssign for Size {
    fn sub_assign(&mut self, other: Self) {
        self.stored_bytes = self.stored_bytes.saturating_sub(other.stored_bytes);
        self.memory_bytes = self.memory_bytes.saturating_sub(other.memory_bytes);
    }
}

impl Write {
    /// From the stored forms before and after it, which are empty where there is no object.
    pub fn between(old: &[u8], new: &[u8]) -> Self {
        let is_update = !old.is_empty() && !new.is_empty();

        // Most writes change a status. They are spared the estimates, and the next count corrects what that misses.
        let is_small = is_update && old.len().abs_diff(new.len()) as u64 <= SMALL_GROWTH_BYTES;
        let size = |stored: &[u8]| if is_small { Size::plain(stored.len() as u64) } else { Size::of(stored) };
        Self { old: size(old), new: size(new), is_deletion_step: false }
    }

    pub(super) fn is_growth(self) -> bool {
        let allowed_bytes = if self.old.stored_bytes == 0 { 0 } else { self.old.stored_bytes + SMALL_GROWTH_BYTES };
        self.new.stored_bytes > allowed_bytes
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use xebec_api::GroupVersionKind;

    use super::*;

    fn size(group: &str, kind: &str, object: &Value) -> Size {
        Size::of(&codec::encode_envelope(&GroupVersionKind::new(group, "v1", kind), object).unwrap())
    }

    #[test]
    fn many_small_parts_count_for_more_memory_than_they_are_stored_in() {
        let rules = vec![json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}); 25_000];
        let role = size("rbac.authorization.k8s.io", "Role", &json!({"rules": rules}));
        let secret = size("", "Secret", &json!({"data": {"a": "AAAA".repeat(250_000)}}));

        assert!(role.memory_bytes > 5 * role.stored_bytes, "{role:?}");
        assert_eq!(secret.memory_bytes, secret.stored_bytes);
    }

    #[test]
    fn a_creation_is_growth_and_a_small_update_is_not() {
        let grows = |old: usize, new: usize| Write::between(&vec![0; old], &vec![0; new]).is_growth();

        assert_eq!([grows(0, 100), grows(5_000, 20_000)], [true; 2]);
        assert_eq!([grows(5_000, 5_100), grows(1_000_000, 1_000_000), grows(100, 0)], [false; 3]);
    }
}
