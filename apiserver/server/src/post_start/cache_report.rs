//! Whether another master serves a resource whose watch cache this one cannot fill. Only then is this one unready: a fault that all
//! masters have must not take the other resources from their clients too.
//!
//! Each master notes on its key under `masterleases/` which caches it cannot fill, and which of the others' it has filled. While all
//! caches fill, nothing is noted or written.

use crate::objects::Objects;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use xebec_api::meta;

const ANNOTATION: &str = "xebec.io/watch-caches";

/// What one master says of its caches, by their prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CacheReport {
    unfilled: BTreeSet<String>,
    /// Only of those that another master cannot fill.
    filled: BTreeSet<String>,
}

impl CacheReport {
    /// This server's. It starts the caches that the others cannot fill, since only that shows whether it can.
    pub(super) fn of_server(objects: &Objects, others: &[Self]) -> Self {
        let unfilled = objects.caches.unfilled();

        let mut filled = BTreeSet::new();
        for prefix in others.iter().flat_map(|other| other.unfilled.difference(&unfilled)) {
            if objects.stored_resources().get(prefix).is_some_and(|served| objects.cache(served).has_reached(1)) {
                filled.insert(prefix.clone());
            }
        }
        Self { unfilled, filled }
    }

    /// From the value of a master's key. That of an earlier release has none.
    pub(super) fn read(value: &Value) -> Self {
        meta::annotation(value, ANNOTATION).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub(super) fn write(&self, value: &mut Value) {
        if *self != Self::default() {
            meta::set_annotation(value, ANNOTATION, &serde_json::json!(self).to_string());
        }
    }

    /// The other must lack nothing that this one has, or masters with different faults would all be unready.
    pub(super) fn is_worse_than(&self, other: &Self) -> bool {
        other.unfilled.is_subset(&self.unfilled) && !other.filled.is_disjoint(&self.unfilled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(unfilled: &[&str], filled: &[&str]) -> CacheReport {
        let set = |prefixes: &[&str]| prefixes.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        CacheReport { unfilled: set(unfilled), filled: set(filled) }
    }

    #[test]
    fn a_master_gives_way_only_to_one_that_has_filled_its_cache_and_lacks_no_other() {
        let own = report(&["secrets", "widgets"], &["pods"]);

        assert!(own.is_worse_than(&report(&[], &["secrets"])));
        assert!(own.is_worse_than(&report(&["widgets"], &["secrets"])));
        assert!(!own.is_worse_than(&report(&["secrets", "widgets"], &[])), "the same fault");
        assert!(!own.is_worse_than(&report(&["pods"], &["secrets", "widgets"])), "another fault");
        assert!(
            !own.is_worse_than(&CacheReport::read(&Value::Null)),
            "an earlier release, or a cache that still fills"
        );
    }
}
