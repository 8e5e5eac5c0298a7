//! Runs MutatingAdmissionPolicies and ValidatingAdmissionPolicies: by policy name, then binding name, then param.

mod invocations;
mod params;
mod source;

pub use params::{authorize_params, served_kind};
pub use source::Policies;

use super::authorizer::with_authorizer;
use super::equivalent::Equivalents;
use super::lookups::with_snapshot;
use super::webhooks::Reinvocation;
use crate::admission::Chain;
use crate::authz::Authorizer;
use crate::request::ResourceRequest;
use futures::FutureExt as _;
use invocations::{Bound, Matched, matching};
use serde_json::Value;
use source::BoundPolicy;
use xebec_api::{GroupResource, Status, meta};
use xebec_apiserver_core::admission::policy::{Inputs, Mutation, Policy, Report};
use xebec_apiserver_core::admission::{Attributes, Target};
use xebec_apiserver_core::cel::AccessDecisions;

/// The variables that are the same for all bindings and params of one policy.
struct Context<'a> {
    authorizer: &'a Authorizer,
    request: &'a ResourceRequest,
    equivalents: &'a Equivalents<'a>,
    seen_as: &'a Target,
    old_object: Value,
    admission_request: Value,
    namespace: Value,
}

impl<'a> Context<'a> {
    async fn new(
        authorizer: &'a Authorizer,
        request: &'a ResourceRequest,
        attributes: &Attributes<'_>,
        equivalents: &'a Equivalents<'a>,
        seen_as: &'a Target,
    ) -> Result<Self, Status> {
        let name = attributes.request.namespace;
        let mut namespace = Value::Null;
        if !name.is_empty() && !attributes.is_namespace() {
            let found = with_snapshot(request, |snapshot| snapshot.get("", "namespaces", "", name)).await?;
            let found = found.ok_or_else(|| Status::not_found(&GroupResource::new("", "namespaces"), name))?;
            namespace = Value::clone(&found);
        }

        let old_object = equivalents.convert_to(seen_as, attributes.request.old.unwrap_or(&Value::Null)).await?;
        Ok(Self {
            authorizer,
            request,
            equivalents,
            seen_as,
            old_object,
            admission_request: attributes.to_value(seen_as),
            namespace,
        })
    }

    fn inputs<'i>(&'i self, object: &'i Value, params: &'i Value) -> Inputs<'i> {
        let Self { old_object, admission_request, namespace, .. } = self;
        Inputs { object, old_object, request: admission_request, namespace, params }
    }

    /// Whether the policy's match conditions hold; the inner error is for the failure policy.
    async fn conditions_hold(
        &self,
        policy: &Policy,
        (object, params): (&Value, &Value),
        decisions: &mut AccessDecisions,
    ) -> Result<Result<bool, String>, Status> {
        let seen = self.equivalents.convert_to(self.seen_as, object).await?;
        let inputs = self.inputs(&seen, params);
        Ok(with_authorizer(self.authorizer, self.request, decisions, |decisions| {
            policy.conditions.evaluate(&inputs, decisions)
        })
        .await)
    }

    /// The object after one mutation; the inner error is for the failure policy.
    async fn mutated(
        &self,
        (policy, mutation): (&Policy, &Mutation),
        (object, params): (&Value, &Value),
        decisions: &mut AccessDecisions,
    ) -> Result<Result<Value, String>, Status> {
        let seen = self.equivalents.convert_to(self.seen_as, object).await?;
        let inputs = self.inputs(&seen, params);
        let patch = with_authorizer(self.authorizer, self.request, decisions, |decisions| {
            policy.patch(mutation, &inputs, decisions)
        })
        .await;
        let descriptor = &self.equivalents.resource(self.seen_as).descriptor;
        match patch.and_then(|patch| patch.apply_to(descriptor, &self.seen_as.kind, &seen)) {
            Ok(patched) => self.equivalents.convert_back(self.seen_as, &patched).await.map(Ok),
            Err(error) => Ok(Err(error)),
        }
    }
}

/// One round of the mutating policies. All are matched against the object as it is before the round.
pub async fn mutate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    // A DELETE has no object to mutate.
    if object.is_null() {
        return Ok(());
    }

    let policies = chain.policies.current(request, attributes, true).await?;
    if policies.is_empty() {
        return Ok(());
    }

    // Boxed, to keep its state out of the future of every request.
    run_mutating(&chain.authorizer, request, attributes, &policies, object, reinvocation).boxed().await
}

async fn run_mutating(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    policies: &[BoundPolicy],
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let equivalents = Equivalents::of(request);
    let mut decisions = AccessDecisions::new();
    for Matched { policy, outcome } in matching(request, attributes, &equivalents.targets, policies, object).await? {
        let (seen_as, bindings) = match outcome {
            Ok(matched) => matched,
            Err(error) => {
                policy.mutation_failed(attributes, None, &error)?;
                continue;
            }
        };

        let context = Context::new(authorizer, request, attributes, &equivalents, seen_as).await?;
        for Bound { binding, params } in bindings {
            let failed = |error: &str| policy.mutation_failed(attributes, Some(binding), error);
            let all_params = match params {
                Ok(all_params) => all_params,
                Err(error) => {
                    failed(&error)?;
                    continue;
                }
            };

            for params in all_params {
                let identity = format!("policy/{}/{}/{}", binding.name, meta::namespace(&params), meta::name(&params));
                if !reinvocation.is_due(&identity) {
                    continue;
                }

                match context.conditions_hold(policy, (object, &params), &mut decisions).await? {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(error) => {
                        failed(&error)?;
                        continue;
                    }
                }

                let before = object.clone();
                for mutation in &policy.mutations {
                    match context.mutated((policy, mutation), (object, &params), &mut decisions).await? {
                        Ok(mutated) => *object = mutated,
                        Err(error) => failed(&error)?,
                    }
                }
                reinvocation.invoked(identity, policy.is_reinvocable, *object != before);
            }
        }
    }
    Ok(())
}

/// The validating policies. All run, for their warnings and audit annotations; the client gets the first denial.
pub async fn validate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let policies = chain.policies.current(request, attributes, false).await?;
    if policies.is_empty() {
        return Ok(());
    }
    run_validating(&chain.authorizer, request, attributes, &policies, object).boxed().await
}

async fn run_validating(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    policies: &[BoundPolicy],
    object: &Value,
) -> Result<(), Status> {
    let equivalents = Equivalents::of(request);
    let mut decisions = AccessDecisions::new();
    let mut report = Report::default();
    for Matched { policy, outcome } in matching(request, attributes, &equivalents.targets, policies, object).await? {
        let (seen_as, bindings) = match outcome {
            Ok(matched) => matched,
            Err(error) => {
                report.add_error(policy, None, &error);
                continue;
            }
        };

        let context = Context::new(authorizer, request, attributes, &equivalents, seen_as).await?;
        let seen = equivalents.convert_to(seen_as, object).await?;
        for Bound { binding, params } in bindings {
            let params = params.inspect_err(|error| report.add_error(policy, Some(binding), error));
            for params in params.unwrap_or_default() {
                let inputs = context.inputs(&seen, &params);
                let validated =
                    with_authorizer(authorizer, request, &mut decisions, |known| policy.validate(&inputs, known)).await;
                report.add(attributes, policy, binding, validated);
            }
        }
    }
    report.finish(attributes)
}
