//! The admission chain: built-in plugins, then policies, then webhooks, for CREATE, UPDATE, DELETE and CONNECT.
//!
//! A subresource is admitted as its own kind: `deployments/scale` as a Scale, `pods/exec` as PodExecOptions.

mod authorizer;
mod built_in;
mod conditions;
mod config_file;
mod configuration;
mod devices;
mod equivalent;
mod freshness;
mod lookups;
mod policy;
mod webhooks;

pub use config_file::read_pod_security;
pub use configuration::WebhookConfigurations;
pub use freshness::{Freshness, Speculation, announce_change};
pub use policy::{Policies, served_kind};

use crate::handlers::ResourceRequest;
use futures::FutureExt as _;
use serde_json::Value;
use webhooks::Reinvocation;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::matching::is_exempt;
use xebec_apiserver_core::admission::{Attributes, Operation, Options, Request, Target};

/// Which parts of the chain see a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A client's request: all.
    Full,
    /// The server's own write: built-in plugins only, so that no webhook can keep a master from starting.
    BuiltIn,
    /// A write that carries out a request which is already admitted, such as the pod update of a Binding: none.
    Admitted,
}

/// The admission of one operation on one object.
pub struct Admission<'a> {
    request: &'a ResourceRequest,
    operation: Operation,
    options: Options<'a>,
    old: Option<&'a Value>,
    target: Target,
}

impl<'a> Admission<'a> {
    /// `old` is the stored object of an update or delete, as the kind of the request's subresource.
    pub fn new(
        request: &'a ResourceRequest,
        operation: Operation,
        options: Options<'a>,
        old: Option<&'a Value>,
    ) -> Self {
        let target = equivalent::target_of(&request.served, &request.info.subresource);
        Self { request, operation, options, old, target }
    }

    /// The resource, and the kind of the admitted object.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Both phases, for an operation that has no strategy to run between them.
    pub async fn admit(&self, object: &mut Value) -> Result<(), Status> {
        self.mutate(object).await?;
        self.validate(object).await
    }

    /// The mutating phase. If a policy or a webhook changes the object, the phase runs once more, for the built-in
    /// plugins and for those that ask for it.
    pub async fn mutate(&self, object: &mut Value) -> Result<(), Status> {
        if self.request.admission == Scope::Admitted {
            return Ok(());
        }

        let mut reinvocation = Reinvocation::default();
        loop {
            let name = self.name(object).to_owned();
            let attributes = self.attributes(&name);
            built_in::mutate(self.request, &attributes, object, &mut reinvocation).await?;
            if self.request.admission != Scope::Full {
                return Ok(());
            }

            policy::mutate(self.request, &attributes, object, &mut reinvocation).await?;
            if !is_exempt(&attributes) {
                webhooks::mutate(self.request, &attributes, object, &mut reinvocation).await?;
            }
            if !reinvocation.next_round() {
                return Ok(());
            }
        }
    }

    /// The validating phase.
    pub async fn validate(&self, object: &Value) -> Result<(), Status> {
        if self.request.admission == Scope::Admitted {
            return Ok(());
        }

        let attributes = self.attributes(self.name(object));
        built_in::validate(self.request, &attributes, object).await?;
        if self.request.admission != Scope::Full {
            return Ok(());
        }

        if attributes.request.resource.group == "admissionregistration.k8s.io" {
            policy::authorize_params(self.request, &attributes, object).boxed().await?;
        }
        policy::validate(self.request, &attributes, object).await?;
        if !is_exempt(&attributes) {
            webhooks::validate(self.request, &attributes, object).await?;
        }
        Ok(())
    }

    /// The request as plugins see it.
    pub fn attributes<'b>(&'b self, name: &'b str) -> Attributes<'b> {
        let ResourceRequest { served, info, ctx, recorder, .. } = self.request;
        let request = Request {
            operation: self.operation,
            resource: &served.descriptor.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name,
            old: self.old,
            ctx,
        };

        let mut attributes = Attributes::new(request, &self.target, self.options, recorder);
        attributes.features = self.request.app.objects.registry.features();
        attributes
    }

    /// Empty while a generated name is still to be chosen.
    fn name<'b>(&'b self, object: &'b Value) -> &'b str {
        let candidates = [self.old.map_or("", meta::name), &self.request.info.name, meta::name(object)];
        candidates.into_iter().find(|name| !name.is_empty()).unwrap_or_default()
    }
}
