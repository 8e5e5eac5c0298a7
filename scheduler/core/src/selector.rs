//! Label selectors that the scheduler extends with `matchLabelKeys` and the selectors of Services.

use k8s_openapi::api::core::v1::NodeSelectorTerm;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use std::collections::BTreeMap;
use xebec_api::typed::selector;

use crate::label_index::Label;

/// Labels of an object.
pub(crate) type Labels = BTreeMap<String, String>;

/// A label selector. The default matches everything.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Selector {
    requirements: LabelSelector,
    matches_nothing: bool,
}

impl Selector {
    /// An absent selector matches nothing, an empty one everything (`LabelSelectorAsSelector`).
    pub(crate) fn from_labels(selector: Option<&LabelSelector>) -> Self {
        Self { requirements: selector.cloned().unwrap_or_default(), matches_nothing: selector.is_none() }
    }

    /// Adds `key=value`.
    pub(crate) fn require(&mut self, key: &str, value: &str) {
        self.requirements.match_expressions.get_or_insert_default().push(LabelSelectorRequirement {
            key: key.to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![value.to_owned()]),
        });
    }

    /// Labels that every matching object has.
    pub(crate) fn required_labels(&self) -> impl Iterator<Item = Label<'_>> {
        let expressions = self.requirements.match_expressions.iter().flatten();
        let equalities = expressions.filter_map(|each| match each.values.as_deref() {
            Some([value]) if each.operator == "In" => Some((&each.key, value)),
            _ => None,
        });
        self.requirements.match_labels.iter().flatten().chain(equalities)
    }

    pub(crate) fn has_requirements(&self) -> bool {
        !selector::is_empty(&self.requirements)
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        !self.matches_nothing && selector::matches(&self.requirements, Some(labels))
    }
}

/// Whether a node selector term matches a node.
pub(crate) fn term_accepts(term: &NodeSelectorTerm, name: &str, labels: &Labels) -> bool {
    selector::term_matches(term, name, Some(labels))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_label_selectors_match_nothing_and_empty_ones_everything() {
        assert!(!Selector::from_labels(None).matches(&Labels::new()));
        assert!(Selector::from_labels(Some(&LabelSelector::default())).matches(&Labels::new()));
    }
}
