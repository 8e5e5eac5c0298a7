//! Which objects a list, a watch or the deletion of a collection selects.

use super::ResourceRequest;
use crate::cache::{Entry, IndexKey, NODE_NAME};
use std::sync::Arc;
use xebec_api::Status;
use xebec_api::selector::{FieldSelector, LabelSelector, Operator};
use xebec_apiserver_core::fields as core_fields;
use xebec_apiserver_core::request::ListOptions;

/// A request's name and selectors, as a predicate on an object's key and cache entry.
pub type Filter = Arc<dyn Fn(&str, &Entry) -> bool + Send + Sync>;

impl ResourceRequest {
    /// Whether the request has a label or field selector.
    pub fn has_selector(&self) -> bool {
        ["labelSelector", "fieldSelector"].iter().any(|key| self.query.get(key).is_some_and(|value| !value.is_empty()))
    }

    /// The keys of the watch cache's index that every selected object has.
    pub fn index_keys(&self, options: &ListOptions) -> Vec<IndexKey> {
        let mut keys = Vec::new();
        if self.served.descriptor.custom.is_none()
            && let Ok(fields) = FieldSelector::parse(&options.field_selector)
            && let Some(node) = fields.exact(NODE_NAME)
            && !node.is_empty()
        {
            keys.push(IndexKey::node(node));
        }

        // A conversion webhook may change labels.
        if self.served.conversion_webhook().is_none()
            && let Ok(labels) = LabelSelector::parse(&options.label_selector)
        {
            for requirement in labels.requirements() {
                if requirement.operator == Operator::In
                    && let [value] = &requirement.values[..]
                {
                    keys.push(IndexKey::label(&requirement.key, value));
                }
            }
        }
        keys
    }

    /// Which objects the options select.
    pub fn filter(&self, options: &ListOptions) -> Result<Filter, Status> {
        let bad = |error: &dyn std::fmt::Display| Status::bad_request(error.to_string());
        let labels = LabelSelector::parse(&options.label_selector).map_err(|error| bad(&error))?;
        let fields = FieldSelector::parse(&options.field_selector).map_err(|error| bad(&error))?;
        let gvk = &self.served.descriptor.gvk;
        let defined = self.served.descriptor.custom.as_ref().map(|kind| kind.selectable.as_slice());
        core_fields::check(&fields, &gvk.group, &gvk.version, &gvk.kind, defined).map_err(Status::bad_request)?;

        // The cache knows no schema: what a CRD makes selectable is read from the object.
        let selects_content =
            fields.requirements().iter().any(|r| defined.is_some_and(|defined| defined.contains(&r.field)));
        let served = selects_content.then(|| Arc::clone(&self.served));
        let name = self.info.name.clone();
        let namespaced = self.served.descriptor.namespaced;

        Ok(Arc::new(move |key: &str, entry: &Entry| {
            let own = if namespaced { key.split_once('/').map_or(key, |(_, name)| name) } else { key };
            (name.is_empty() || own == name)
                && labels.matches(Some(&entry.labels))
                && match &served {
                    Some(served) => core_fields::matches(&fields, &served.read(entry)),
                    None => fields.matches(|field| entry.field(field)),
                }
        }))
    }
}
