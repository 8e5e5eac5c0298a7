//! The EndpointSlices of one Service, found without reading those of its whole namespace.

use std::sync::Arc;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use xebec_client::{Cache, ObjectKey};

/// The label that ties a slice to its Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
const INDEX: &str = "service";

#[derive(Clone)]
pub(crate) struct ServiceSlices(Cache<EndpointSlice>);

impl ServiceSlices {
    pub(crate) fn new(slices: &Cache<EndpointSlice>) -> Self {
        slices.add_index(INDEX, |slice| service_of(slice).iter().map(ToString::to_string).collect());
        Self(slices.clone())
    }

    pub(crate) fn of(&self, service: &ObjectKey) -> Vec<Arc<EndpointSlice>> {
        self.0.indexed(INDEX, &service.to_string())
    }
}

pub(crate) fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_LABEL)?;
    Some(ObjectKey::new(slice.metadata.namespace.clone().unwrap_or_default(), name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slice(namespace: &str, name: &str, service: &str) -> EndpointSlice {
        let metadata = json!({"namespace": namespace, "name": name, "labels": {SERVICE_LABEL: service}});
        serde_json::from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": []})).unwrap()
    }

    #[test]
    fn a_lookup_reads_only_the_services_own_slices_and_follows_their_label() {
        let cache = Cache::fixed([slice("a", "one", "web"), slice("a", "two", "db"), slice("b", "three", "web")]);
        let slices = ServiceSlices::new(&cache);
        let web = ObjectKey::new("a", "web");

        let reads_before = cache.reads();
        assert_eq!(slices.of(&web), [Arc::new(slice("a", "one", "web"))]);
        assert_eq!(cache.reads() - reads_before, 1);

        cache.apply(slice("a", "two", "web"));
        assert_eq!(slices.of(&web).len(), 2);
    }
}
