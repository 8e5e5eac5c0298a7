//! PodDisruptionBudgets, as far as preemption cares: it breaks them only where nothing else helps.

use imbl::OrdMap;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::pod::PodInfo;
use crate::selector::Selector;
use crate::snapshot::Snapshot;

/// Budgets by namespace and name.
pub(crate) type Budgets = OrdMap<(String, String), Arc<Budget>>;

/// What one budget allows now.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    selector: Selector,
    allowed: i32,
    /// Pods whose disruption is counted already.
    disrupted: BTreeSet<String>,
}

impl Snapshot {
    /// Adds or changes a budget.
    pub fn set_budget(&mut self, budget: &PodDisruptionBudget) {
        let meta = &budget.metadata;
        let key = (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default());
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref()).into_iter().flatten();

        let budget = Budget {
            selector: Selector::from_labels(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref())),
            allowed: status.map_or(0, |status| status.disruptions_allowed),
            disrupted: disrupted.map(|(name, _)| name.clone()).collect(),
        };
        self.budgets.insert(key, Arc::new(budget));
    }

    /// Removes a budget.
    pub fn remove_budget(&mut self, namespace: &str, name: &str) {
        self.budgets.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// The pods whose eviction breaks a budget, if all of them are evicted in this order (upstream
    /// `filterPodsWithPDBViolation`).
    pub(crate) fn breaking(&self, pods: &[Arc<PodInfo>]) -> BTreeSet<String> {
        let mut left: BTreeMap<&(String, String), i32> = BTreeMap::new();
        let mut breaking = BTreeSet::new();

        for pod in pods {
            let own = self.budgets.range((pod.namespace.clone(), String::new())..);
            let own = own.take_while(|((namespace, _), _)| *namespace == pod.namespace);
            for (key, budget) in own {
                if budget.selector.matches(&pod.labels) && !budget.disrupted.contains(&pod.name) {
                    let left = left.entry(key).or_insert(budget.allowed);
                    *left -= 1;
                    if *left < 0 {
                        breaking.insert(pod.uid.clone());
                    }
                }
            }
        }
        breaking
    }
}
