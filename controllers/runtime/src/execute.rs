use std::{collections::HashSet, sync::Arc};

use futures::{StreamExt, stream};
use http::{Method, Request};
use kube::{Client, ResourceExt as _, core::PartialObjectMeta};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use xebec_api::deletion_cause;
use xebec_api::url::Url;
use xebec_client::{EventType, ObjectKey, Recorder, error_text::server_message, failure};
use xebec_controllers_core::{Action, DeleteOptions, Failure, Propagation, Resource, Target, csr};
use xebec_failpoints::control_loops::Bug;
use xebec_pki::{Authority, SignOptions, Usage};

use crate::{
    accounts::{self, Delegation},
    dependencies::{Independent, Step, stages},
    pages::{self, Part},
    write_events,
};

/// Writes of one key in flight at once.
const WRITES_AT_ONCE_MAX: usize = 32;
/// Writes of one controller in flight at once. By default the API server queues 300 requests of a flow, and rejects more.
const CONTROLLER_WRITES_AT_ONCE_MAX: usize = 6 * WRITES_AT_ONCE_MAX;
/// Upstream's writes under its own name, which GitOps tools are told to ignore.
const AGGREGATION_CONTROLLER: &str = "clusterrole-aggregation-controller";
/// The lifetime that a token Secret's token is asked for with, in case the API server signs none without an expiry.
const SECRET_TOKEN_SECONDS: i64 = 10 * 365 * 24 * 3600;

/// An expectation: a write that the caches must show before its key is reconciled again.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrite {
    pub(crate) resource: Resource,
    pub(crate) key: ObjectKey,
    pub(crate) uid: Option<String>,
    /// The version that the write made, or the one to which a deletion was bound.
    pub(crate) version: Option<u64>,
    /// Whether it was a deletion.
    pub(crate) removed: bool,
}

/// Why actions were not carried out to the end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A conflict with another writer.
    #[error("{action}: {}", xebec_client::error_text::server_message(.source))]
    Outdated { action: String, source: Box<kube::Error> },
    /// The cached owner is stale.
    #[error("owner {0} is deleted or being deleted")]
    OwnerGone(Box<Target>),
    /// The API server rejected or could not be reached.
    #[error("{action}: {}", xebec_client::error_text::server_message(.source))]
    Request { action: String, failure: Option<Box<Failure>>, source: Box<kube::Error> },
    /// The CA failed to sign.
    #[error("{action}: {source}")]
    Sign { action: String, source: xebec_pki::Error },
    /// The caches do not show our own writes yet.
    #[error("the informer caches do not show this controller's last writes yet")]
    Behind,
    /// The reconcile needs work that runs in the background, and that enqueues its key when it ends.
    #[error("the reconcile waits for work in the background")]
    Deferred,
    /// A request could not be built, because a name is not valid in a URL.
    #[error("{action}: {source}")]
    Malformed { action: String, source: http::Error },
    /// A TokenRequest succeeded without a token.
    #[error("{action}: the TokenRequest response has no token")]
    NoToken { action: String },
}

impl Error {
    /// Whether this happens in ordinary running.
    pub(crate) fn is_expected(&self) -> bool {
        matches!(self, Self::Outdated { .. } | Self::OwnerGone(_) | Self::Behind)
    }
}

/// Carries actions out through the API, under the fence of one leadership.
#[derive(Clone)]
pub(crate) struct Executor {
    pub(crate) client: Client,
    delegate: Option<(Delegation, Client)>,
    update_only: &'static [&'static str],
    independent: Independent,
    /// Overrides the one that follows from the user agent.
    field_manager: Option<&'static str>,
    /// What the API server must find again in the transaction of each deletion.
    deletion_cause: Option<&'static str>,
    recorder: Recorder,
    authority: Option<Arc<Authority>>,
    writes: Arc<Semaphore>,
}

/// What came of a list of actions.
pub(crate) struct Execution {
    pub(crate) written: Vec<PendingWrite>,
    pub(crate) wake: Option<std::time::Duration>,
    /// The first error that is not an ordinary conflict, or else the first conflict.
    pub(crate) result: Result<(), Error>,
    /// The objects whose write has failed.
    failed: HashSet<Target>,
    /// The resources of which a creation has failed.
    failed_creations: HashSet<Resource>,
    /// Whether the remaining actions depend on one that has failed.
    is_blocked: bool,
}

impl Execution {
    fn may_run(&self, step: &Step) -> bool {
        !self.is_blocked && step.creates().is_none_or(|resource| !self.failed_creations.contains(resource))
    }

    fn fail(&mut self, step: &Step, error: Error) {
        self.failed.extend(step.object().cloned());
        self.failed_creations.extend(step.creates().cloned());
        self.is_blocked |= step.is_prerequisite || error.is_expected();

        match &self.result {
            Err(first) if !first.is_expected() || error.is_expected() => {
                tracing::debug!(%error, "another action failed")
            }
            _ => self.result = Err(error),
        }
    }
}

impl Executor {
    /// The executor of `controller`; `client_as` creates the client of a ServiceAccount.
    pub(crate) fn new<E>(
        controller: &str,
        client_as: impl Fn(Option<&str>) -> Result<Client, E>,
        recorder: Recorder,
        authority: Option<Arc<Authority>>,
    ) -> Result<Self, E> {
        let delegate = Delegation::of(controller).map(|to| Ok((to, client_as(Some(to.account))?))).transpose()?;
        let client = client_as(accounts::account(controller))?;
        Ok(Self {
            client,
            delegate,
            update_only: accounts::update_only(controller),
            independent: Independent::of(controller),
            field_manager: (controller == AGGREGATION_CONTROLLER).then_some(AGGREGATION_CONTROLLER),
            deletion_cause: match controller {
                "namespace-controller" => Some(deletion_cause::NAMESPACE),
                "garbage-collector-controller" => Some(deletion_cause::OWNERS),
                _ => None,
            },
            recorder,
            authority,
            writes: Arc::new(Semaphore::new(CONTROLLER_WRITES_AT_ONCE_MAX)),
        })
    }

    /// Carries out every action that [depends](crate::dependencies) on none that has failed.
    pub(crate) async fn run(&self, actions: Vec<Action>) -> Execution {
        self.run_after(0, actions).await
    }

    /// As [`Self::run`], for a key whose last attempts have ended in this many `failures`.
    pub(crate) async fn run_after(&self, failures: u32, actions: Vec<Action>) -> Execution {
        let wakes = actions.iter().filter_map(|action| match action {
            Action::Wake { after } => Some(*after),
            _ => None,
        });
        let mut done = Execution {
            written: Vec::new(),
            wake: wakes.min(),
            result: Ok(()),
            failed: HashSet::new(),
            failed_creations: HashSet::new(),
            is_blocked: false,
        };

        for mut stage in stages(actions, self.independent) {
            stage.retain(|step| step.object().is_none_or(|object| !done.failed.contains(object)));
            self.run_stage(stage, failures, &mut done).await;
            if done.is_blocked {
                break;
            }
        }
        done
    }

    /// Creations start slowly, so that a quota or a broken webhook is met by one request and not by hundreds
    /// (upstream's `slowStartBatch`). Each retry starts with another one, or one that is always refused would starve the rest.
    async fn run_stage(&self, mut stage: Vec<Step>, failures: u32, done: &mut Execution) {
        let starts_slowly = stage.first().is_some_and(|step| matches!(step.action, Action::Create { .. }));
        if starts_slowly {
            let first = failures as usize % stage.len();
            stage.rotate_left(first);
        }

        let mut size = if starts_slowly { 1 } else { usize::MAX };
        let mut rest = stage.into_iter().peekable();

        while rest.peek().is_some_and(|step| done.may_run(step)) {
            let batch: Vec<Step> = rest.by_ref().take(size).collect();
            let run = |step: Step| async move {
                let result = self.one(step.action.clone()).await;
                let found = self.read_back(&step.action, result.as_ref().err()).await;
                (step, result, found)
            };
            let results: Vec<_> = stream::iter(batch).map(run).buffered(WRITES_AT_ONCE_MAX).collect().await;

            for (step, result, found) in results {
                done.written.extend(found);
                self.record_events(&step, result.as_ref().err());
                match result {
                    Ok(written) => done.written.extend(written),
                    Err(error) => done.fail(&step, error),
                }
            }
            // Upstream only doubles. Each small batch costs a request, a commit and an update of the endpoints on every node.
            size = size.saturating_mul(2).max(WRITES_AT_ONCE_MAX);
        }
    }

    /// The object's version after a write whose response was lost. It may have been committed, and the next reconcile must not
    /// decide on a cache without it: a Deployment would exceed its surge.
    async fn read_back(&self, action: &Action, error: Option<&Error>) -> Option<PendingWrite> {
        let Error::Request { source, .. } = error? else { return None };
        let target = match action {
            Action::Update { target, subresource: None, .. } => target,
            // The next reconcile may be of another template, and create another name.
            Action::Create { target, .. } if target.resource.kind == "ReplicaSet" => target,
            _ => return None,
        };
        if failure::status(source).is_some_and(|(code, _)| code != http::StatusCode::GATEWAY_TIMEOUT) {
            return None;
        }

        let object = self.send(Method::GET, target, None, &Value::Null).await.ok()?;
        Some(written(target, &object, false))
    }

    fn record_events(&self, step: &Step, error: Option<&Error>) {
        for event in step.events.iter().cloned() {
            self.record(match error {
                None => Some(event),
                Some(error) => write_events::after_failure(event, &step.action, error),
            });
        }
    }

    fn record(&self, event: Option<Action>) {
        if let Some(Action::Event { involved, warning, reason, message }) = event {
            let kind = if warning { EventType::Warning } else { EventType::Normal };
            let other = write_events::source_of_reason(reason).map(|source| self.recorder.for_component(source));
            other.as_ref().unwrap_or(&self.recorder).event_on(*involved, kind, reason, message);
        }
    }

    async fn one(&self, action: Action) -> Result<Option<PendingWrite>, Error> {
        let name = action.to_string();
        tracing::debug!(action = name, "executing action");

        match action {
            Action::Wake { .. } => Ok(None),
            event @ Action::Event { .. } => {
                self.record(Some(event));
                Ok(None)
            }
            Action::Verify { target, uid } => self.verify(&name, target, &uid).await,
            Action::Create { target, body } => self.create(&name, target, body).await,
            Action::Update { target, subresource, body } => {
                let settled = settle(&name, &target, self.send(Method::PUT, &target, subresource, &body).await);
                if let Err(Error::Request { failure: Some(failure), .. }) = &settled {
                    self.record(write_events::of_rejected_update(&target, &body, &failure.message));
                }
                settled
            }
            Action::Patch { target, subresource, body } => {
                let answer = self.patch(&target, subresource, &body).await;
                settle(&name, &target, answer)
            }
            Action::Delete { target, options } => self.delete(&name, &target, &options).await,
            Action::DeleteAll { resource, namespace } => {
                let target = Target { resource, namespace: Some(namespace), name: String::new() };
                self.delete_all(&name, &target).await
            }
            Action::Sign { target, order } => self.sign(&name, &target, *order).await,
            Action::FillToken { target, uid, account, body } => {
                self.fill_token(&name, &target, &uid, &account, body).await
            }
        }
    }

    async fn patch(&self, target: &Target, subresource: Option<&str>, patch: &Value) -> Result<Value, kube::Error> {
        if !self.update_only.contains(&&*target.resource.plural) {
            return self.send(Method::PATCH, target, subresource, patch).await;
        }
        // A UID or resourceVersion in the patch replaces the object's, and so stays a precondition.
        let mut object = self.send(Method::GET, target, None, &Value::Null).await?;
        json_patch::merge(&mut object, patch);
        self.send(Method::PUT, target, subresource, &object).await
    }

    async fn send(
        &self,
        method: Method,
        target: &Target,
        subresource: Option<&str>,
        body: &Value,
    ) -> Result<Value, kube::Error> {
        let name = Some(target.name.as_str()).filter(|name| !name.is_empty() && method != Method::POST);
        let mut path = target.resource.path(target.namespace.as_deref(), name, subresource);
        if let Some(manager) = self.field_manager.filter(|_| method != Method::GET) {
            path = Url::from_escaped(path).query("fieldManager", manager).into();
        } else if let Some(cause) = self.deletion_cause.filter(|_| method == Method::DELETE) {
            path = Url::from_escaped(path).query(deletion_cause::PARAMETER, cause).into();
        }

        let content = if method == Method::PATCH { patch_content_type(target, body) } else { "application/json" };
        let body = body.to_string();

        let delegate = self.delegate.as_ref().filter(|(to, _)| to.covers(&method, &target.resource.plural));
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::CONTENT_TYPE, content)
            .header(http::header::ACCEPT, "application/json")
            .body(body.into_bytes())
            .map_err(kube::Error::HttpError)?;

        let client = delegate.map_or(&self.client, |(_, client)| client);
        let writes_one_object = request.method() == Method::POST || (request.method() != Method::GET && name.is_some());
        if writes_one_object {
            let _permit = self.writes.acquire().await;
            xebec_client::write(client, request).await
        } else if request.method() == Method::DELETE {
            // The response has all objects of the collection, and begins only when they are deleted. So it is not read.
            client.request_stream(request).await.map(|_unread| Value::Null)
        } else {
            client.request(request).await
        }
    }

    async fn verify(&self, action: &str, target: Target, uid: &str) -> Result<Option<PendingWrite>, Error> {
        match self.send(Method::GET, &target, None, &Value::Null).await {
            Ok(object) => {
                let meta = &object["metadata"];
                let same = meta["uid"] == uid && meta["deletionTimestamp"].is_null();
                if same { Ok(None) } else { Err(Error::OwnerGone(Box::new(target))) }
            }
            Err(error) if failure::is_not_found(&error) => Err(Error::OwnerGone(Box::new(target))),
            Err(error) => Err(refused(action, None, error)),
        }
    }

    async fn create(&self, action: &str, target: Target, body: Value) -> Result<Option<PendingWrite>, Error> {
        match self.send(Method::POST, &target, None, &body).await {
            Ok(object) => {
                self.record(write_events::of_creation(&target.resource.kind, &object, None));
                Ok(Some(written(&target, &object, false)))
            }
            // A terminating namespace would delete the object anyway.
            Err(error) if failure::is_namespace_terminating(&error) && target.resource.kind != "ReplicaSet" => Ok(None),
            Err(error) if failure::is_namespace_terminating(&error) && Bug::RejectedSetCountsAsCreated.is_enabled() => {
                Ok(None)
            }
            // A Deployment's step must end here, or its status would report the ReplicaSet as created.
            Err(error) if failure::is_namespace_terminating(&error) || failure::is_already_exists(&error) => {
                Err(Error::Outdated { action: action.to_owned(), source: Box::new(error) })
            }
            Err(error) => {
                let message = server_message(&error);
                self.record(write_events::of_creation(&target.resource.kind, &body, Some(&message)));
                Err(refused(action, Some(Failure { reason: "FailedCreate", message }), error))
            }
        }
    }

    async fn delete(
        &self,
        action: &str,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<Option<PendingWrite>, Error> {
        let mut body = json!({ "kind": "DeleteOptions", "apiVersion": "v1" });
        if let Some(uid) = &options.uid {
            body["preconditions"]["uid"] = json!(uid);
        }
        if let Some(version) = &options.resource_version {
            body["preconditions"]["resourceVersion"] = json!(version);
        }
        if let Some(seconds) = options.grace_period_seconds {
            body["gracePeriodSeconds"] = json!(seconds);
        }
        if let Some(propagation) = options.propagation {
            body["propagationPolicy"] = json!(propagation.as_str());
        }

        match self.send(Method::DELETE, target, None, &body).await {
            Ok(_) => Ok(Some(PendingWrite {
                resource: target.resource.clone(),
                key: ObjectKey::new(target.namespace.clone().unwrap_or_default(), &target.name),
                uid: options.uid.clone(),
                // The response may be the object before its deletion, whose version proves nothing.
                version: options.resource_version.as_deref().and_then(|version| version.parse().ok()),
                removed: true,
            })),
            Err(error) if failure::is_not_found(&error) => Ok(None),
            Err(error) if failure::is_conflict(&error) => {
                Err(Error::Outdated { action: action.to_owned(), source: Box::new(error) })
            }
            Err(error) => {
                let failure = Failure { reason: "FailedDelete", message: server_message(&error) };
                Err(refused(action, Some(failure), error))
            }
        }
    }

    async fn delete_all(&self, action: &str, target: &Target) -> Result<Option<PendingWrite>, Error> {
        let body = json!({ "kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background" });
        let Err(error) = self.send(Method::DELETE, target, None, &body).await else { return Ok(None) };

        // Not every resource has the verb `deletecollection`, and it ends at the first object that admission refuses.
        // An overloaded server is not asked for more.
        if failure::status(&error).is_some_and(|(code, _)| !matches!(code, 429 | 503 | 504)) {
            return self.delete_each(action, target).await.map(|()| None);
        }
        Err(refused(action, Some(Failure { reason: "FailedDelete", message: server_message(&error) }), error))
    }

    /// Deletes a collection's objects one by one, and returns the first error.
    async fn delete_each(&self, action: &str, collection: &Target) -> Result<(), Error> {
        let path = collection.resource.path(collection.namespace.as_deref(), None, None);
        let mut targets = Vec::new();
        let add = |object: PartialObjectMeta| targets.push(Target { name: object.name_any(), ..collection.clone() });
        pages::visit(&self.client, &path, Part::Metadata, add).await.map_err(|error| refused(action, None, error))?;

        let options = &DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::default() };
        let delete = |target: Target| async move { self.delete(action, &target, options).await.err() };
        let errors: Vec<_> = stream::iter(targets).map(delete).buffered(WRITES_AT_ONCE_MAX).collect().await;
        errors.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    async fn sign(
        &self,
        action: &str,
        target: &Target,
        order: csr::SigningParameters,
    ) -> Result<Option<PendingWrite>, Error> {
        let Some(authority) = self.authority.clone() else { return Ok(None) };
        let usages = [(order.server_auth, Usage::Server), (order.client_auth, Usage::Client)];
        let options = SignOptions {
            usages: usages.into_iter().filter(|(wanted, _)| *wanted).map(|(_, usage)| usage).collect(),
            validity: order.validity,
        };

        let mut request = order.request;
        let pem = String::from_utf8_lossy(&request.spec.request.0).into_owned();
        let certificate =
            authority.sign_csr(&pem, &options).map_err(|source| Error::Sign { action: action.to_owned(), source })?;

        let status = request.status.get_or_insert_default();
        status.certificate = Some(k8s_openapi::ByteString(certificate.into_bytes()));
        let Action::Update { body, .. } = Action::update_status(&request) else { return Ok(None) };
        let answer = self.send(Method::PUT, target, Some("status"), &body).await;
        settle(action, target, answer)
    }

    async fn fill_token(
        &self,
        action: &str,
        target: &Target,
        uid: &str,
        account: &str,
        mut body: Value,
    ) -> Result<Option<PendingWrite>, Error> {
        let accounts = Target {
            resource: Resource::of::<k8s_openapi::api::core::v1::ServiceAccount>(),
            namespace: target.namespace.clone(),
            name: account.to_owned(),
        };
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "metadata": { "annotations": { xebec_api::token_request::LEGACY_TOKEN_ANNOTATION: "true" } },
            "spec": {
                "expirationSeconds": SECRET_TOKEN_SECONDS,
                "boundObjectRef": {
                    "kind": "Secret", "apiVersion": "v1", "name": target.name, "uid": uid,
                },
            },
        });

        let path = accounts.resource.path(accounts.namespace.as_deref(), Some(account), Some("token"));
        let request = Request::post(path)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(request.to_string().into_bytes())
            .map_err(|source| Error::Malformed { action: action.to_owned(), source })?;
        let answer: Value = self.client.request(request).await.map_err(|error| refused(action, None, error))?;

        let token = answer["status"]["token"].as_str().unwrap_or_default();
        if token.is_empty() {
            return Err(Error::NoToken { action: action.to_owned() });
        }

        body["data"]["token"] = json!(base64::Engine::encode(&base64::engine::general_purpose::STANDARD, token));
        let answer = self.patch(target, None, &body).await;
        settle(action, target, answer)
    }
}

fn settle(action: &str, target: &Target, answer: Result<Value, kube::Error>) -> Result<Option<PendingWrite>, Error> {
    match answer {
        Ok(object) => Ok(Some(written(target, &object, false))),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) if failure::is_conflict(&error) => {
            Err(Error::Outdated { action: action.to_owned(), source: Box::new(error) })
        }
        Err(error) => {
            let failure = Failure { reason: "FailedUpdate", message: server_message(&error) };
            Err(refused(action, Some(failure), error))
        }
    }
}

fn written(target: &Target, object: &Value, removed: bool) -> PendingWrite {
    let text = |field: &str| object["metadata"][field].as_str().map(str::to_owned);
    PendingWrite {
        resource: target.resource.clone(),
        key: ObjectKey::new(
            target.namespace.clone().unwrap_or_default(),
            text("name").unwrap_or_else(|| target.name.clone()),
        ),
        uid: text("uid"),
        version: text("resourceVersion").and_then(|version| version.parse().ok()),
        removed,
    }
}

fn refused(action: &str, failure: Option<Failure>, error: kube::Error) -> Error {
    Error::Request { action: action.to_owned(), failure: failure.map(Box::new), source: Box::new(error) }
}

/// A patch of a pod's conditions has only the fields that change, so the API server must merge the conditions by their type.
fn patch_content_type(target: &Target, patch: &Value) -> &'static str {
    let is_pod = target.resource.group.is_empty() && target.resource.plural == "pods";
    if is_pod && patch["status"]["conditions"].is_array() {
        "application/strategic-merge-patch+json"
    } else {
        "application/merge-patch+json"
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::StreamBody;
    use hyper::body::{Bytes, Frame};
    use k8s_openapi::api::core::v1::Secret;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_objects_of_a_deleted_collection_are_not_read() {
        let endless = tower::service_fn(|_: Request<kube::client::Body>| async {
            let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
            Ok::<_, Infallible>(http::Response::new(body))
        });
        let client = Client::new(endless, "default");
        let recorder = Recorder::start(client.clone(), "test", "test", CancellationToken::new());
        let executor = Executor::new("namespace-controller", |_| Ok::<_, ()>(client.clone()), recorder, None).unwrap();

        let deletion =
            executor.one(Action::DeleteAll { resource: Resource::of::<Secret>(), namespace: "a".to_owned() });
        let result = tokio::time::timeout(std::time::Duration::from_secs(60), deletion).await;

        assert!(matches!(result, Ok(Ok(None))));
    }
}
