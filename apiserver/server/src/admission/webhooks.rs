//! Calls admission webhooks: the mutating ones in order, the validating ones in parallel.

use super::Chain;
use super::configuration::PreparedWebhook;
use super::equivalent::Equivalents;
use super::lookups::with_snapshot;
use super::webhook_metrics;
use crate::authz::Authorizer;
use crate::http::waiting;
use crate::request::ResourceRequest;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::time::{Duration, Instant};
use xebec_api::Status;
use xebec_apiserver_core::admission::matching::match_rules;
use xebec_apiserver_core::admission::webhook::Verdict;
use xebec_apiserver_core::admission::{Attributes, Target};
use xebec_apiserver_core::patch::json_patch;

/// Which mutators run in the second round: those with `reinvocationPolicy: IfNeeded` whose output was changed after
/// them. There is no third round.
#[derive(Default)]
pub struct Reinvocation {
    is_second_round: bool,
    is_needed: bool,
    /// Reinvocable mutators that have run since the object last changed.
    invoked: Vec<String>,
    due: HashSet<String>,
}

impl Reinvocation {
    /// Whether the mutator with this identity runs in the current round.
    pub fn is_due(&self, mutator: &str) -> bool {
        !self.is_second_round || self.due.contains(mutator)
    }

    /// Whether a change of the object would make a mutator due.
    pub fn depends_on_changes(&self) -> bool {
        !self.invoked.is_empty()
    }

    /// Notes that a built-in plugin or a mutator changed the object.
    pub fn object_changed(&mut self) {
        self.due.extend(self.invoked.drain(..));
    }

    /// Notes that a mutator has run.
    pub fn invoked(&mut self, mutator: String, is_reinvocable: bool, changed_object: bool) {
        if changed_object {
            self.is_needed = true;
            self.object_changed();
        }
        if is_reinvocable {
            self.invoked.push(mutator);
        }
    }

    /// Begins the second round, if there is to be one.
    pub fn next_round(&mut self) -> bool {
        let was_first_round = !self.is_second_round;
        self.is_second_round = true;
        was_first_round && self.is_needed
    }
}

/// What an admitting webhook saw, and responded.
struct Invocation<'a> {
    seen_as: &'a Target,
    object: Value,
    patch: Option<Value>,
}

/// One round of the mutating webhooks.
pub async fn mutate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let webhooks = chain.webhooks.current(request, true).await?;
    if webhooks.is_empty() {
        return Ok(());
    }

    let equivalents = Equivalents::of(request);
    for (index, prepared) in webhooks.iter().enumerate() {
        let configuration = &*prepared.configuration;
        let name = &prepared.webhook.name;
        let identity = format!("webhook/{configuration}/{name}");
        if !reinvocation.is_due(&identity) {
            continue;
        }

        // Boxed, to keep its state out of the future of every request.
        let invoked = Box::pin(invoke(&chain.authorizer, request, attributes, &equivalents, prepared, object));
        let Some(invocation) = waiting(attributes.recorder, invoked).await? else { continue };

        let mut is_changed = false;
        if let Some(patch) = &invocation.patch {
            let failed = |why: &str| Status::internal_error(&format!("admission webhook {name:?} {why}"));
            if object.is_null() {
                return Err(failed("attempted to modify the object, which is not supported for this operation"));
            }
            let patched = json_patch(&invocation.object, patch);
            let patched = patched.map_err(|error| failed(&format!("returned a patch that does not apply: {error}")))?;
            let mutated = equivalents.convert_back(invocation.seen_as, &patched).await?;
            is_changed = mutated != *object;
            *object = mutated;
        }

        let round = u8::from(reinvocation.is_second_round);
        let annotation = json!({"configuration": configuration, "webhook": name, "mutated": is_changed});
        let key = format!("mutation.webhook.admission.k8s.io/round_{round}_index_{index}");
        attributes.recorder.annotate(key, annotation.to_string());

        reinvocation.invoked(identity, prepared.webhook.is_reinvocable, is_changed);
    }
    Ok(())
}

/// The validating webhooks. If several deny, the client gets the denial of the first in order.
pub async fn validate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let webhooks = chain.webhooks.current(request, false).await?;
    if webhooks.is_empty() {
        return Ok(());
    }

    let equivalents = Equivalents::of(request);
    let calls: Vec<_> =
        webhooks.iter().map(|one| invoke(&chain.authorizer, request, attributes, &equivalents, one, object)).collect();
    for result in waiting(attributes.recorder, futures::future::join_all(calls)).await {
        result?;
    }
    Ok(())
}

/// Calls a webhook if it matches; `None` if it does not.
///
/// # Errors
/// Its denial, or its failure if it fails closed.
async fn invoke<'a>(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    attributes: &Attributes<'a>,
    equivalents: &'a Equivalents<'_>,
    prepared: &PreparedWebhook,
    object: &Value,
) -> Result<Option<Invocation<'a>>, Status> {
    let Some(seen_as) = match_rules(&prepared.rules, &prepared.match_policy, attributes, &equivalents.targets) else {
        return Ok(None);
    };
    request.freshness.reject_speculation()?;

    let webhook = &prepared.webhook;
    let selectors = prepared.selectors.as_ref().map_err(|why| webhook.failure(why))?;
    if !with_snapshot(request, |snapshot| selectors.matches(snapshot, attributes, object)).await?? {
        return Ok(None);
    }

    let object = equivalents.convert_to(seen_as, object).await?;
    let old = equivalents.convert_to(seen_as, attributes.request.old.unwrap_or(&Value::Null)).await?;
    match prepared.conditions.hold(authorizer, request, attributes, seen_as, (&object, &old)).await {
        Ok(true) => {}
        Err(why) if !webhook.fails_open => {
            return Err(Status::forbidden(attributes.request.resource, attributes.request.name, &why));
        }
        Err(error) => {
            tracing::warn!(webhook = webhook.name, %error, "failed to evaluate matchConditions; skipping the webhook");
            return Ok(None);
        }
        Ok(false) => return Ok(None),
    }

    webhook.check_dry_run(attributes)?;
    let started = Instant::now();
    let outcome = call(attributes, prepared, seen_as, (&object, &old)).await;
    webhook_metrics::observe(webhook, attributes.request.operation, &outcome, started.elapsed());
    prepared.failed_calls.record(outcome.as_ref().err(), jiff::Timestamp::now());

    let patch = match outcome {
        Ok(Verdict::Allowed(patch)) => patch,
        Ok(Verdict::Denied(status)) => return Err(status),
        Err(error) => {
            tracing::warn!(
                webhook = webhook.name,
                error,
                fails_open = webhook.fails_open,
                "failed to call admission webhook"
            );
            if !webhook.fails_open {
                return Err(webhook.failure(&error));
            }

            let phase = if webhook.is_mutating { "mutation" } else { "validating" };
            let key = format!("failed-open.{phase}.webhook.admission.k8s.io/{}", webhook.name);
            attributes.recorder.annotate(key, &*webhook.name);
            None
        }
    };
    Ok(Some(Invocation { seen_as, object, patch }))
}

async fn call(
    attributes: &Attributes<'_>,
    prepared: &PreparedWebhook,
    seen_as: &Target,
    objects: (&Value, &Value),
) -> Result<Verdict, String> {
    let webhook = &prepared.webhook;
    let uid = uuid::Uuid::new_v4().to_string();
    let client = prepared.client.as_ref().map_err(|why| format!("could not get REST client: {why}"))?;
    let review = webhook.request_body(attributes, seen_as, &uid, objects).map_err(|error| error.to_string())?;
    let response = client.post(&review, Duration::from_secs(webhook.timeout_seconds)).await;
    let response = response.map_err(|error| format!("failed to call webhook: {error}"))?;
    webhook.read_response(attributes, &uid, &response).map_err(|error| error.to_string())
}
