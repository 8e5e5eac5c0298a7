//! Placed pods, grouped by their labels, so that a selector reads neither pods nor the groups of other workloads.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{
    PodInfo,
    label_index::LabelIndex,
    node::NodeId,
    selector::{Labels, Selector},
    snapshot::{Placement, tally},
    visits,
};

type GroupId = u64;

/// Pods with the same namespace and labels.
#[derive(Clone, Debug)]
pub(crate) struct PodGroup {
    pub(crate) labels: Arc<Labels>,
    pub(crate) active: Placement,
    pub(crate) terminating: Placement,
}

/// The groups of one namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodGroups {
    groups: OrdMap<GroupId, PodGroup>,
    ids: OrdMap<Arc<Labels>, GroupId>,
    /// Each group under each of its labels.
    index: LabelIndex<GroupId>,
}

impl PodGroups {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The group's copy of these labels.
    pub(crate) fn shared_labels(&self, labels: &Labels) -> Option<Arc<Labels>> {
        self.ids.get_key_value(labels).map(|(shared, _)| Arc::clone(shared))
    }

    /// Reads the groups with the rarest label that the selector requires, or all if it requires none.
    pub(crate) fn select(&self, selector: &Selector) -> Vec<&PodGroup> {
        let matches = |group: &&PodGroup| selector.matches(&group.labels);
        match self.index.rarest(selector.required_labels()) {
            Some(label) => self.index.get(label).map(|id| &self.groups[id]).filter(matches).collect(),
            None => self.groups.values().inspect(|_| visits::record()).filter(matches).collect(),
        }
    }

    pub(crate) fn tally(&mut self, pod: &PodInfo, node: NodeId, add: bool) {
        let id = self.ids.get(&pod.labels).copied().unwrap_or_else(|| self.add_group(&pod.labels));
        let group = &mut self.groups[&id];
        let placement = if pod.terminating { &mut group.terminating } else { &mut group.active };
        tally(placement, &node, add);

        if group.active.is_empty() && group.terminating.is_empty() {
            self.remove_group(id, &pod.labels);
        }
    }

    fn add_group(&mut self, labels: &Arc<Labels>) -> GroupId {
        let id = self.groups.get_max().map_or(0, |(last, _)| last + 1);
        let group = PodGroup { labels: labels.clone(), active: Placement::new(), terminating: Placement::new() };

        self.groups.insert(id, group);
        self.ids.insert(labels.clone(), id);
        for label in labels.iter() {
            self.index.insert(label, id);
        }
        id
    }

    fn remove_group(&mut self, id: GroupId, labels: &Labels) {
        self.groups.remove(&id);
        self.ids.remove(labels);
        for label in labels {
            self.index.remove(label, &id);
        }
    }
}
