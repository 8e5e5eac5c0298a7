//! Which credentials pulled each image, so that a pod cannot run a private image only because another pod has pulled it to
//! the node (KEP-2535).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::credentials::repository;

/// Credentials remembered per image; beyond that, one is forgotten, and its pods pull again.
const CREDENTIALS_MAX: usize = 100;

/// The pulls of one node. An image without a record was put there by the operator, and any pod may use it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PullRecords {
    /// By image ID.
    images: BTreeMap<String, Record>,
    /// Pulls with a pod's credentials that have begun and not ended, by repository. They cover the time between the
    /// image's arrival and its record, a crash included.
    unfinished: BTreeMap<String, u32>,
    /// Earlier records were lost, so an image without one may be private.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    incomplete: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Record {
    /// It was pulled anonymously or with the node's credentials.
    public: bool,
    /// The pod credentials that pulled it: their hashes, and the UIDs of their Secrets or ServiceAccounts.
    credentials: BTreeSet<String>,
}

impl PullRecords {
    /// What stands in for records that cannot be read: every cached image needs a pull before its next use.
    pub fn lost() -> Self {
        Self { incomplete: true, ..Self::default() }
    }

    /// Whether a pod with credentials of these hashes may use a cached image without asking the registry.
    pub fn allow(&self, id: &str, names: &[String], hashes: &[String]) -> bool {
        match self.images.get(id) {
            Some(record) => record.public || hashes.iter().any(|hash| record.credentials.contains(hash)),
            None => !self.incomplete && !names.iter().any(|name| self.unfinished.contains_key(&repository(name))),
        }
    }

    /// Notes that a pull with a pod's credentials begins.
    pub fn begin(&mut self, image: &str) {
        *self.unfinished.entry(repository(image)).or_default() += 1;
    }

    /// Notes that such a pull has failed, or has been recorded.
    pub fn end(&mut self, image: &str) {
        self.unfinished.entry(repository(image)).and_modify(|count| *count = count.saturating_sub(1));
        self.unfinished.retain(|_, count| *count > 0);
    }

    /// Records a pull: with the pod credential of this hash, or without any.
    pub fn record(&mut self, id: &str, hash: Option<String>) {
        let record = self.images.entry(id.to_owned()).or_default();
        if record.credentials.len() >= CREDENTIALS_MAX {
            record.credentials.pop_first();
        }
        record.public |= hash.is_none();
        record.credentials.extend(hash);
    }

    /// Removes an image that was removed.
    pub fn forget(&mut self, id: &str) {
        self.images.remove(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_image_is_for_those_who_could_pull_it() {
        let mut records = PullRecords::default();
        let allowed = |records: &PullRecords| {
            ["a", "b"].map(|hash| records.allow("id", &["docker.io/me/app:1".to_owned()], &[hash.to_owned()]))
        };
        assert_eq!(allowed(&records), [true, true], "preloaded");
        records.begin("me/app:2");
        assert_eq!(allowed(&records), [false, false]);
        records.record("id", Some("a".into()));
        records.end("me/app:2");
        assert_eq!(allowed(&records), [true, false]);
        records.record("id", None);
        assert_eq!(allowed(&records), [true, true]);
    }
}
