//! A DaemonSet's rolling update. It also removes old pods from nodes that get no new one, such as tainted ones.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::RollingUpdateDaemonSet;

use super::{Changes, Plan, wants};
use crate::{deployment::resolve_percent, meta, replicaset::count};

impl<'a> Plan<'a> {
    fn rolls(&self) -> bool {
        self.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }

    fn bounds(&self) -> Option<&RollingUpdateDaemonSet> {
        self.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    /// `maxSurge` for this number of nodes. The field may be left over after a change to `OnDelete`.
    pub(super) fn max_surge(&self, nodes: i32) -> i32 {
        match self.bounds().and_then(|bounds| bounds.max_surge.as_ref()) {
            Some(value) if self.rolls() => resolve_percent(value, nodes, true),
            _ => 0,
        }
    }

    /// Replaces pods of older templates. Every node that wants a pod has one by now.
    pub(super) fn roll(&self, changes: &mut Changes<'a>) {
        if !self.rolls() {
            return;
        }

        let nodes = self.observed.nodes.iter().filter(|node| wants(self.spec, node).0);
        let wanted: BTreeSet<&str> = nodes.map(|node| meta::name(&**node)).collect();
        if self.max_surge(count(wanted.len())) > 0 {
            self.surge(&wanted, changes);
        } else {
            self.delete_old(count(wanted.len()), changes);
        }
    }

    /// Deletes old pods within `maxUnavailable`.
    fn delete_old(&self, desired: i32, changes: &mut Changes<'a>) {
        let mut unavailable = 0;
        let mut candidates = Vec::new();
        for node in self.by_node.keys() {
            match self.staying_on(node)[..] {
                [new] if self.is_updated(new) => unavailable += i32::from(!self.is_available(new)),
                [old] if self.is_available(old) => candidates.push(old),
                // An old pod that does not serve costs nothing to replace.
                [old] => {
                    unavailable += 1;
                    changes.deletes.push(old);
                }
                _ => unavailable += 1,
            }
        }

        let given = self.bounds().and_then(|bounds| bounds.max_unavailable.as_ref());
        let limit = given.map_or(1, |value| resolve_percent(value, desired, true)).max(desired.min(1));
        changes.deletes.extend(candidates.into_iter().take(excess(limit, unavailable)));
    }

    /// Starts new pods beside old ones within `maxSurge`. [`Plan::place`] then deletes the old ones.
    fn surge(&self, wanted: &BTreeSet<&str>, changes: &mut Changes<'a>) {
        let mut available = 0;
        let mut surging = 0;
        let mut candidates = Vec::new();
        let mut misscheduled = Vec::new();
        for &node in self.by_node.keys() {
            let staying = self.staying_on(node);
            available += i32::from(staying.iter().any(|pod| self.is_available(pod)));
            surging += i32::from(staying.len() > 1);

            if let [old] = staying[..]
                && !self.is_updated(old)
            {
                // No limit applies to a pod that is unavailable.
                match (wanted.contains(node), self.is_available(old)) {
                    (true, true) => candidates.push(node),
                    (true, false) => changes.creates.push(node),
                    (false, true) => misscheduled.push(old),
                    (false, false) => changes.deletes.push(old),
                }
            }
        }

        let desired = count(wanted.len());
        changes.creates.extend(candidates.into_iter().take(excess(self.max_surge(desired), surging)));
        // These get no successor, so they go only while the desired number of pods stays available.
        changes.deletes.extend(misscheduled.into_iter().take(excess(available, desired)));
    }
}

/// By how much `number` exceeds `other`.
fn excess(number: i32, other: i32) -> usize {
    usize::try_from(number.saturating_sub(other)).unwrap_or(0)
}
