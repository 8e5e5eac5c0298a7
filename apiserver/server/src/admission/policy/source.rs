//! The policies and bindings in effect, each compiled once for each revision.

use crate::request::ResourceRequest;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::admission::Attributes;
use xebec_apiserver_core::admission::policy::{Binding, Policy, is_exempt};

/// A policy and its bindings, of which there is at least one.
pub type BoundPolicy = (Arc<Policy>, Vec<Arc<Binding>>);

/// Objects by name, each with its revision.
type ByName<T> = Arc<BTreeMap<Arc<str>, (i64, Arc<T>)>>;

/// The compiled objects of one resource, and the state of the cache that they were compiled from.
struct Compiled<T>(Mutex<(Option<u64>, ByName<T>)>);

impl<T> Default for Compiled<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Compiled<T> {
    async fn current(
        &self,
        request: &ResourceRequest,
        resource: &str,
        compile: fn(&Value) -> T,
    ) -> Result<ByName<T>, Status> {
        let objects = &request.objects;
        let served = objects.registry.preferred("admissionregistration.k8s.io", resource);
        let cache = request.freshness.cache(objects, served.expect("admission policies are built in")).await?;

        let mut known = self.0.lock();
        if let Some((snapshot, number)) = cache.changed_since(known.0) {
            let compiled = snapshot.iter().map(|(name, entry)| {
                let unchanged = known.1.get(name).filter(|(revision, _)| *revision == entry.revision).cloned();
                (Arc::clone(name), unchanged.unwrap_or_else(|| (entry.revision, Arc::new(compile(&entry.value())))))
            });
            *known = (Some(number), Arc::new(compiled.collect()));
        }
        Ok(Arc::clone(&known.1))
    }
}

/// The mutating and the validating policies.
#[derive(Default)]
pub struct Policies {
    mutating: (Compiled<Policy>, Compiled<Binding>),
    validating: (Compiled<Policy>, Compiled<Binding>),
}

impl Policies {
    /// The policies of one phase that were bound before the request began; none if the request is exempt.
    pub(super) async fn current(
        &self,
        request: &ResourceRequest,
        attributes: &Attributes<'_>,
        is_mutating: bool,
    ) -> Result<Vec<BoundPolicy>, Status> {
        if is_exempt(attributes) {
            return Ok(Vec::new());
        }

        let ((policies, bindings), policy_resource, binding_resource) = if is_mutating {
            (&self.mutating, "mutatingadmissionpolicies", "mutatingadmissionpolicybindings")
        } else {
            (&self.validating, "validatingadmissionpolicies", "validatingadmissionpolicybindings")
        };
        let bindings = bindings.current(request, binding_resource, Binding::parse).await?;
        if bindings.is_empty() {
            return Ok(Vec::new());
        }

        let policies = policies.current(request, policy_resource, Policy::compile).await?;
        let mut by_policy: BTreeMap<&str, Vec<Arc<Binding>>> = BTreeMap::new();
        for (_, binding) in bindings.values() {
            by_policy.entry(&binding.policy_name).or_default().push(Arc::clone(binding));
        }

        // A binding whose policy does not exist has no effect.
        Ok(by_policy
            .into_iter()
            .filter_map(|(name, bindings)| Some((Arc::clone(&policies.get(name)?.1), bindings)))
            .collect())
    }
}
