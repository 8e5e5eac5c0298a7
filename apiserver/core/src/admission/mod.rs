//! Admission, pure: the built-in plugins in upstream's order (kubernetes `pkg/kubeapiserver/options/plugins.go`), and
//! what webhooks and policies match, are sent and respond.
//!
//! [`run_mutating`] runs before defaulting ends, [`run_validating`] after the strategy has validated. Plugins look
//! objects up in a [`Snapshot`].

mod always_pull;
mod attributes;
mod bound_pod;
pub mod claim_status;
mod connect;
mod devices;
mod enforcement;
mod external_ips;
mod limits;
pub mod matching;
mod namespace;
mod node;
mod node_pods;
mod permissions;
#[cfg(test)]
mod plugin_tests;
mod plugins;
mod pod;
pub mod pod_certificates;
mod pod_security;
pub mod policy;
pub mod quota;
mod runtime_class;
mod service_account;
mod storage;
pub mod webhook;

use std::sync::Arc;

use serde_json::Value;
use xebec_api::{GroupResource, Status};

pub use attributes::{Attributes, Options, Target};
pub use connect::connect_options;
pub use enforcement::is_enforcement;
pub use external_ips::deny_service_external_ips;
pub use node_pods::unlisted_token_audience;
pub use permissions::{Permission, required_permissions};

pub use plugins::Plugins;
pub use pod_security::PodSecurity;
pub(crate) use pod_security::newly_violated;

use crate::context::RequestContext;

/// What a request does, as admission sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A new object, or a POST to a subresource.
    Create,
    /// PUT, PATCH, apply.
    Update,
    /// DELETE.
    Delete,
    /// exec, attach, portforward, proxy.
    Connect,
}

/// The objects of any built-in resource. The server runs the plugins again if one of them asked for something that it
/// had to fetch first, so a plugin must have no effect but on its object and the recorder.
pub trait Snapshot {
    /// One object; `namespace` is empty for cluster-scoped resources.
    fn get(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;
    /// All objects of a namespace, or all of a cluster-scoped resource.
    fn list(&self, group: &str, resource: &str, namespace: &str) -> Vec<Arc<Value>>;
    /// Whether every lookup so far was answered. If not, an object that seemed absent may exist, and the plugins will
    /// run again.
    fn is_complete(&self) -> bool {
        true
    }
}

/// One request before admission.
pub struct Request<'a> {
    /// What is done.
    pub operation: Operation,
    /// To which resource.
    pub resource: &'a GroupResource,
    /// To which subresource, empty for none.
    pub subresource: &'a str,
    /// Where, empty at cluster scope.
    pub namespace: &'a str,
    /// To which object; empty where the name is still to be generated.
    pub name: &'a str,
    /// The stored object, for updates and deletes.
    pub old: Option<&'a Value>,
    /// The user and the time.
    pub ctx: &'a RequestContext,
}

impl Request<'_> {
    fn is(&self, group: &str, resource: &str) -> bool {
        self.resource.group == group && self.resource.resource == resource
    }

    fn creates(&self, group: &str, resource: &str) -> bool {
        self.operation == Operation::Create && self.subresource.is_empty() && self.is(group, resource)
    }

    fn forbidden(&self, why: impl AsRef<str>) -> Status {
        Status::forbidden(self.resource, self.name, why.as_ref())
    }
}

/// The mutating phase of the built-in plugins. `object` is `Null` for a delete. It runs again after a webhook has
/// changed the object, and so must be idempotent.
///
/// # Errors
/// The Status that rejects the request.
pub fn run_mutating(snapshot: &dyn Snapshot, attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    mutate(snapshot, &attributes.request, object)
}

/// The validating phase of the built-in plugins. `object` is `Null` for a delete.
///
/// # Errors
/// The Status that rejects the request.
pub fn run_validating(snapshot: &dyn Snapshot, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    Plugins::default().run_validating(attributes.features, snapshot, &attributes.request, object)
}

/// Runs the plugins that may change the object (`Null` for deletes). The server undoes nothing when it runs them again,
/// so a plugin that acts on an object's absence must first check [`Snapshot::is_complete`].
///
/// # Errors
/// The Status that rejects the request.
pub fn mutate(snapshot: &dyn Snapshot, request: &Request<'_>, object: &mut Value) -> Result<(), Status> {
    Plugins::default().mutate(snapshot, request, object)
}

#[cfg(test)]
pub(crate) mod test_world {
    use super::*;
    use std::collections::BTreeMap;

    /// Calls `check` with the attributes of a request for `resource[/subresource]` of the core group, named `p` in `ns`.
    pub fn with_attributes<T>(operation: Operation, path: &str, check: impl FnOnce(&Attributes<'_>) -> T) -> T {
        let (name, subresource) = path.split_once('/').unwrap_or((path, ""));
        let target = Target {
            resource: xebec_api::GroupVersionResource::new("", "v1", name),
            kind: xebec_api::GroupVersionKind::new("", "v1", "Kind"),
        };
        let resource = GroupResource::new("", name);
        let ctx = crate::context::test_context(crate::User::default());
        let request =
            Request { operation, resource: &resource, subresource, namespace: "ns", name: "p", old: None, ctx: &ctx };
        let options = crate::request::WriteOptions::default();
        let recorder = crate::Recorder::default();
        check(&Attributes::new(request, &target, Options::Write(&options), &recorder))
    }

    /// Objects by `group/resource/namespace/name`.
    #[derive(Default)]
    pub struct World(BTreeMap<String, Arc<Value>>);

    impl World {
        pub fn with(mut self, key: &str, object: Value) -> Self {
            self.0.insert(key.into(), Arc::new(object));
            self
        }
    }

    impl Snapshot for World {
        fn get(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
            self.0.get(&format!("{group}/{resource}/{namespace}/{name}")).cloned()
        }

        fn list(&self, group: &str, resource: &str, namespace: &str) -> Vec<Arc<Value>> {
            let prefix = format!("{group}/{resource}/{namespace}/");
            self.0.iter().filter(|(key, _)| key.starts_with(&prefix)).map(|(_, object)| object.clone()).collect()
        }
    }
}
