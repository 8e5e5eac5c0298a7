//! What an object and a write cost in the store and in memory.

use std::borrow::Cow;
use std::ops::{AddAssign, SubAssign};

use xebec_api::codec;
use xebec_api::typed::network_policy;

/// What an update may add in a namespace that may not grow, so that statuses, Leases and finalizers keep working.
const SMALL_GROWTH_BYTES: u64 = 1 << 10;
/// The part of a pod's decoded size that counts: the masters decode only some of its fields (ADR 111).
const DECODED_PART_OF_POD: u64 = 8;

/// The control loops keep a resolved NetworkPolicy both decoded and as JSON.
const COPIES_OF_RESOLVED_POLICY: u64 = 2;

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

/// The namespace that an object counts against: its own, but for a resolved NetworkPolicy, which may be far larger than the policy
/// that it was made of.
pub fn charged_namespace<'a>(namespace: &'a str, stored: &[u8]) -> Cow<'a, str> {
    if namespace != network_policy::NAMESPACE {
        return namespace.into();
    }

    let annotations = codec::decode_at(stored, &["metadata", "annotations"]).unwrap_or_default();
    let source = annotations[network_policy::SOURCE].as_str().and_then(|source| source.split_once('/'));
    source.map_or(namespace.into(), |(of_policy, _)| of_policy.to_owned().into())
}

impl Size {
    /// Of an object in its stored form, which is empty where there is none.
    pub fn of(namespace: &str, stored: &[u8]) -> Self {
        let plain = Self::plain(stored.len() as u64);
        if namespace == network_policy::NAMESPACE {
            return Self { memory_bytes: plain.memory_bytes * COPIES_OF_RESOLVED_POLICY, ..plain };
        }
        let Some((type_name, decoded_bytes)) = codec::decoded_size(stored) else { return plain };

        let part = if type_name == "core.v1.Pod" { DECODED_PART_OF_POD } else { 1 };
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
    pub fn between(namespace: &str, old: &[u8], new: &[u8]) -> Self {
        let is_update = !old.is_empty() && !new.is_empty();

        // Most writes change a status. They are spared the estimates, and the next count corrects what that misses.
        let is_small = is_update && old.len().abs_diff(new.len()) as u64 <= SMALL_GROWTH_BYTES;
        let size =
            |stored: &[u8]| if is_small { Size::plain(stored.len() as u64) } else { Size::of(namespace, stored) };
        Self { old: size(old), new: size(new), is_deletion_step: false }
    }

    pub(super) fn is_growth(self) -> bool {
        self.new.stored_bytes > self.old.stored_bytes
    }

    pub(super) fn is_small_update(self) -> bool {
        self.old.stored_bytes > 0 && self.new.stored_bytes <= self.old.stored_bytes + SMALL_GROWTH_BYTES
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use xebec_api::GroupVersionKind;

    use super::*;

    fn size(group: &str, kind: &str, object: &Value) -> Size {
        Size::of("a", &codec::encode_envelope(&GroupVersionKind::new(group, "v1", kind), object).unwrap())
    }

    #[test]
    fn many_small_parts_count_for_more_memory_than_they_are_stored_in() {
        let rules = vec![json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}); 25_000];
        let role = size("rbac.authorization.k8s.io", "Role", &json!({"rules": rules}));
        let secret = size("", "Secret", &json!({"data": {"a": "AAAA".repeat(250_000)}}));

        assert!(role.memory_bytes > 5 * role.stored_bytes, "{role:?}");
        assert!(secret.memory_bytes < secret.stored_bytes + 2_000, "{secret:?}");
    }

    #[test]
    fn a_resolved_policy_counts_against_the_namespace_of_its_policy() {
        let map = json!({"metadata": {"annotations": {network_policy::SOURCE: "shop/deny-all"}}});
        let map = codec::encode_envelope(&GroupVersionKind::new("", "v1", "ConfigMap"), &map).unwrap();

        assert_eq!(charged_namespace(network_policy::NAMESPACE, &map), "shop");
        assert_eq!(charged_namespace(network_policy::NAMESPACE, b"ciphertext"), network_policy::NAMESPACE);
        assert_eq!(charged_namespace("other", &map), "other");
    }
}
