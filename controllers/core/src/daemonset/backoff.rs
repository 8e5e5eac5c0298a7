//! How often a DaemonSet replaces the failed pods of one node, so that it does not fight a kubelet that evicts them.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSet;
use xebec_cached_pod::CachedPod;

use crate::meta;

/// The delay doubles from one second up to this, and is forgotten after twice this time without a failure.
const DELAY_SECONDS_MAX: i64 = 15 * 60;

/// The last deletion of a failed pod on each node, kept between the reconciles of one DaemonSet.
#[derive(Debug, Default)]
pub struct Backoff {
    set_uid: String,
    generation: Option<i64>,
    by_node: BTreeMap<String, Deletion>,
}

#[derive(Debug)]
struct Deletion {
    pod_uid: String,
    at: Timestamp,
    delay_seconds: i64,
}

impl Backoff {
    /// Forgets old failures, and all of them after an edit of the set, which may have removed their cause.
    pub(super) fn expire(&mut self, set: &DaemonSet, now: Timestamp) {
        if self.set_uid != meta::uid(set) || self.generation != set.metadata.generation {
            *self = Self {
                set_uid: meta::uid(set).to_owned(),
                generation: set.metadata.generation,
                by_node: BTreeMap::new(),
            };
        }
        self.by_node.retain(|_, last| now < meta::after_seconds(last.at, 2 * DELAY_SECONDS_MAX));
    }

    /// How long a failed pod has to stay. A retry of the last deletion does not wait.
    pub(super) fn remaining(&self, node: &str, pod: &CachedPod, now: Timestamp) -> Option<Duration> {
        let last = self.by_node.get(node).filter(|last| last.pod_uid != meta::uid(pod))?;
        meta::until(now, meta::after_seconds(last.at, last.delay_seconds))
    }

    pub(super) fn record(&mut self, node: &str, pod: &CachedPod, now: Timestamp) {
        let delay_seconds = match self.by_node.get(node) {
            Some(last) if last.pod_uid == meta::uid(pod) => return,
            Some(last) => (2 * last.delay_seconds).min(DELAY_SECONDS_MAX),
            None => 1,
        };
        self.by_node.insert(node.to_owned(), Deletion { pod_uid: meta::uid(pod).to_owned(), at: now, delay_seconds });
    }
}
