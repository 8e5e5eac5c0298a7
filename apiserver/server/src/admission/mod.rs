//! The admission chain: built-in plugins, then policies, then webhooks, for CREATE, UPDATE, DELETE and CONNECT.
//!
//! A subresource is admitted as its own kind: `deployments/scale` as a Scale, `pods/exec` as PodExecOptions.

mod authorizer;
mod built_in;
mod conditions;
mod config_file;
mod configuration;
mod denied_writes;
mod devices;
mod equivalent;
mod lookups;
mod policy;
mod step_metrics;
mod webhook_metrics;
mod webhooks;

pub use config_file::read_pod_security;
pub(crate) use denied_writes::DeniedWrites;
pub use policy::served_kind;
pub use step_metrics::encode_step_metrics;

use crate::authz::Authorizer;
use crate::egress::Egress;
use crate::request::{AdmissionScope, ResourceRequest};
use configuration::WebhookConfigurations;
use futures::FutureExt as _;
use policy::Policies;
use serde_json::Value;
use std::sync::Arc;
use step_metrics::StepTimer;
use webhooks::Reinvocation;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::matching::is_exempt;
use xebec_apiserver_core::admission::{Attributes, Operation, Options, Plugins, PodSecurity, Request, Target};

/// The plugins, policies and webhooks of a server.
pub struct Chain {
    plugins: Plugins,
    pod_security: PodSecurity,
    policies: Policies,
    webhooks: WebhookConfigurations,
    /// For permissions that depend on the object, and for the `authorizer` of CEL expressions.
    authorizer: Arc<Authorizer>,
}

impl Chain {
    /// Policies and webhooks are read when a request first needs them. Webhooks are reached through `egress`.
    pub fn new(plugins: Plugins, pod_security: PodSecurity, authorizer: Arc<Authorizer>, egress: Egress) -> Self {
        let webhooks = WebhookConfigurations::new(egress);
        Self { plugins, pod_security, policies: Policies::default(), webhooks, authorizer }
    }

    /// The webhooks whose calls from this server keep failing, as `/xebec.io/v1/selfcheck` lists them.
    pub fn failing_webhooks(&self, now: jiff::Timestamp) -> Vec<Value> {
        self.webhooks.failing(now)
    }
}

/// The admission of one operation on one object.
pub struct Admission<'a> {
    chain: &'a Chain,
    request: &'a ResourceRequest,
    operation: Operation,
    options: Options<'a>,
    old: Option<&'a Value>,
    target: Target,
}

impl<'a> Admission<'a> {
    /// `old` is the stored object of an update or delete, as the kind of the request's subresource.
    pub fn new(
        chain: &'a Chain,
        request: &'a ResourceRequest,
        operation: Operation,
        options: Options<'a>,
        old: Option<&'a Value>,
    ) -> Self {
        let target = equivalent::target_of(&request.served, &request.info.subresource);
        Self { chain, request, operation, options, old, target }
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
        if self.request.admission == AdmissionScope::Admitted {
            return Ok(());
        }

        let mut timer = StepTimer::start("admit", self.operation);
        let mut reinvocation = Reinvocation::default();
        loop {
            let name = self.name(object).to_owned();
            let attributes = self.attributes(&name);
            let result = built_in::mutate(self.chain, self.request, &attributes, object, &mut reinvocation).await;
            timer.end_part("BuiltIn", result)?;
            if !self.request.has_configured_admission(&attributes.request) {
                return Ok(());
            }

            let result = policy::mutate(self.chain, self.request, &attributes, object, &mut reinvocation).await;
            timer.end_part("MutatingAdmissionPolicy", result)?;
            if !is_exempt(&attributes) {
                let result = webhooks::mutate(self.chain, self.request, &attributes, object, &mut reinvocation).await;
                timer.end_part("MutatingAdmissionWebhook", result)?;
            }
            if !reinvocation.next_round() {
                return Ok(());
            }
        }
    }

    /// The validating phase.
    pub async fn validate(&self, object: &Value) -> Result<(), Status> {
        if self.request.admission == AdmissionScope::Admitted {
            return Ok(());
        }

        let mut timer = StepTimer::start("validate", self.operation);
        let attributes = self.attributes(self.name(object));
        let result = built_in::validate(self.chain, self.request, &attributes, object).await;
        timer.end_part("BuiltIn", result)?;
        if !self.request.has_configured_admission(&attributes.request) {
            return Ok(());
        }

        if attributes.request.resource.group == "admissionregistration.k8s.io" {
            let result =
                policy::authorize_params(&self.chain.authorizer, self.request, &attributes, object).boxed().await;
            timer.end_part("PolicyParameters", result)?;
        }
        let result = policy::validate(self.chain, self.request, &attributes, object).await;
        timer.end_part("ValidatingAdmissionPolicy", result)?;
        if !is_exempt(&attributes) {
            let result = webhooks::validate(self.chain, self.request, &attributes, object).await;
            timer.end_part("ValidatingAdmissionWebhook", result)?;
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
        attributes.features = self.request.objects.registry.features();
        attributes
    }

    /// Empty while a generated name is still to be chosen.
    fn name<'b>(&'b self, object: &'b Value) -> &'b str {
        let candidates = [self.old.map_or("", meta::name), &self.request.info.name, meta::name(object)];
        candidates.into_iter().find(|name| !name.is_empty()).unwrap_or_default()
    }
}
