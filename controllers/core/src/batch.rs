//! The writes of one reconcile, bounded in number and in bytes: a template may be large, and `replicas` any number.

use std::time::Duration;

use serde_json::Value;

use crate::{action::Action, replicaset::BURST_PODS_MAX};

/// Memory of a batch's bodies. The write that exceeds it is the last, so that every batch makes progress.
const BYTES_MAX: usize = 8 << 20;
/// Memory that a map takes at least, and any other value.
const MAP_BYTES: usize = 640;
const VALUE_BYTES: usize = 64;
/// Time until the next batch, unless the watch events of this one wake the key before.
const NEXT_BATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Batch {
    actions: Vec<Action>,
    writes: usize,
    bytes: usize,
}

impl Batch {
    /// The first batch of `actions`. The others are never built, if the iterator is lazy.
    pub(crate) fn first_of(actions: impl IntoIterator<Item = Action>) -> Vec<Action> {
        let mut batch = Self::default();
        batch.fill(actions);
        batch.finish()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.actions.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.writes >= BURST_PODS_MAX || self.bytes >= BYTES_MAX
    }

    /// Takes actions until the batch is full.
    pub(crate) fn fill(&mut self, actions: impl IntoIterator<Item = Action>) {
        let mut actions = actions.into_iter();
        while !self.is_full()
            && let Some(action) = actions.next()
        {
            if let Action::Create { body, .. } | Action::Update { body, .. } | Action::Patch { body, .. } = &action {
                self.bytes += memory_bytes(body);
            }
            self.writes += usize::from(!matches!(action, Action::Event { .. } | Action::Wake { .. }));
            self.actions.push(action);
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Action> {
        if self.is_full() {
            self.actions.push(Action::Wake { after: NEXT_BATCH_DELAY });
        }
        self.actions
    }
}

fn memory_bytes(value: &Value) -> usize {
    match value {
        Value::Object(map) => MAP_BYTES + map.iter().map(|(key, value)| key.len() + memory_bytes(value)).sum::<usize>(),
        Value::Array(items) => VALUE_BYTES + items.iter().map(memory_bytes).sum::<usize>(),
        Value::String(text) => VALUE_BYTES + text.len(),
        _ => VALUE_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_plan_ends_at_a_number_or_a_size_and_is_woken_again() {
        for (text_bytes, writes) in [(0, BURST_PODS_MAX), (1 << 20, 8), (2 * BYTES_MAX, 1)] {
            let pod = k8s_openapi::api::core::v1::Pod::default();
            let batch = Batch::first_of(std::iter::repeat_with(|| Action::patch(&pod, "x".repeat(text_bytes).into())));
            assert_eq!(batch[writes..], [Action::Wake { after: NEXT_BATCH_DELAY }]);
        }
    }
}
