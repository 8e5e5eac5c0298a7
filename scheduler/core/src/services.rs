//! The selectors of Services, by which pods without constraints of their own are spread.

use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::Service;
use xebec_api::typed::selector::contains;

use crate::{PodInfo, Snapshot, label_index::LabelIndex, selector::Labels};

/// The Services of one namespace that have a selector.
#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    selectors: OrdMap<Arc<str>, Arc<Labels>>,
    /// Each Service under one label of its selector, which all of its pods have.
    names: LabelIndex<Arc<str>>,
}

impl Snapshot {
    /// Adds or changes a Service; its selector is what pods are spread by when they ask for nothing themselves.
    pub fn set_service(&mut self, service: &Service) {
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let name: Arc<str> = service.metadata.name.as_deref().unwrap_or_default().into();
        self.remove_service(namespace, &name);

        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let Some(selector) = selector.filter(|selector| !selector.is_empty()) else { return };

        let services = self.services.entry(namespace.into()).or_default();
        let label = services.names.rarest(selector.iter()).expect("the selector is not empty");
        services.names.insert(label, name.clone());
        services.selectors.insert(name, Arc::new(selector.clone()));
    }

    /// Removes a Service.
    pub fn remove_service(&mut self, namespace: &str, name: &str) {
        let Some(services) = self.services.get_mut(namespace) else { return };
        let Some((name, selector)) = services.selectors.remove_with_key(name) else { return };

        for label in selector.iter() {
            services.names.remove(label, &name);
        }
        if services.selectors.is_empty() {
            self.services.remove(namespace);
        }
    }

    /// The selectors of the Services a pod belongs to.
    pub(crate) fn services_of(&self, pod: &PodInfo) -> Vec<&Arc<Labels>> {
        let Some(services) = self.services.get(pod.namespace.as_str()) else { return Vec::new() };

        let names = pod.labels.iter().flat_map(|label| services.names.get(label));
        names.map(|name| &services.selectors[name]).filter(|selector| contains(selector, Some(&pod.labels))).collect()
    }
}
