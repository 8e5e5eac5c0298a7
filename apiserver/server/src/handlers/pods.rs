//! Binding a pod to a node, and evicting one.

use super::body::Payload;
use super::respond;
use crate::admission::Admission;
use crate::http::{Reply, options_status};
use crate::request::ResourceRequest;
use crate::storage::{Cause, ObjectUpdater, Pipeline, delete_object, update_object};
use http::StatusCode;
use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, Status, meta};
use xebec_apiserver_core::admission::{Operation, Options};
use xebec_apiserver_core::eviction::{self, Permit};
use xebec_apiserver_core::registry::check_resource_version;
use xebec_apiserver_core::request::{DeleteOptions, FieldValidation, Verb, WriteOptions};
use xebec_apiserver_core::subresource;
use xebec_failpoints::{Failpoint, is_enabled};

/// Tries of an eviction while others write the same pod.
const EVICTION_ATTEMPTS_MAX: usize = 16;

/// POST of a Binding, to `pods/{name}/binding` or to `bindings`.
pub async fn bind(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let options = request.write_options("CreateOptions")?;
    let gvk = GroupVersionKind::new("", "v1", "Binding");
    let (mut binding, warnings) = payload.object_of(&gvk, options.field_validation)?;
    request.recorder.warn_all(warnings);
    request.served.descriptor.check_namespace(&mut binding, &request.info.namespace)?;
    Admission::new(&pipeline.admission, request, Operation::Create, Options::Write(&options), None)
        .admit(&mut binding)
        .await?;

    let name = if request.info.resource == "pods" { request.info.name.as_str() } else { meta::name(&binding) };
    if meta::name(&binding) != name {
        return Err(Status::bad_request(format!(
            "name in URL does not match name in Binding object: {name} {}",
            meta::name(&binding)
        )));
    }

    let mut pods = pipeline.dependent_request(request, "", "pods", Verb::Update, name)?;
    pods.info.subresource = "binding".into();
    update_object(pipeline, &pods, name, &options, &mut Bind { request, binding: binding.clone() }).await?;

    let mut success = Status::success().to_value();
    success["code"] = json!(201);
    respond::value(request, StatusCode::CREATED, &success)
}

struct Bind<'a> {
    request: &'a ResourceRequest,
    binding: Value,
}

impl ObjectUpdater for Bind<'_> {
    fn accepts_partial_object(&self) -> bool {
        true
    }

    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        subresource::bind(stored, &self.binding, &self.request.ctx)
    }
}

/// POST of an Eviction: a delete that respects PodDisruptionBudgets.
pub async fn evict(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let gvk = GroupVersionKind::new("policy", "v1", "Eviction");
    let (mut eviction, _) = payload.object_of(&gvk, FieldValidation::Ignore)?;
    let mut create = request.write_options("CreateOptions")?;
    create.dry_run |= !meta::list_at(&eviction, &["deleteOptions", "dryRun"]).is_empty();
    request.served.descriptor.check_namespace(&mut eviction, &request.info.namespace)?;
    Admission::new(&pipeline.admission, request, Operation::Create, Options::Write(&create), None)
        .admit(&mut eviction)
        .await?;

    let name = request.info.name.as_str();
    if !meta::name(&eviction).is_empty() && meta::name(&eviction) != name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }

    let null = Value::Null;
    let body = eviction.get("deleteOptions").unwrap_or(&null);
    let mut options = DeleteOptions::from_body(body).map_err(options_status)?;
    options.dry_run |= create.dry_run;

    for _ in 0..EVICTION_ATTEMPTS_MAX {
        if try_evict(pipeline, request, &options).await? {
            let mut success = Status::success().to_value();
            success["code"] = json!(201);
            return respond::value(request, StatusCode::CREATED, &success);
        }
    }

    Err(Status::modified(&request.served.descriptor.resource, name))
}

/// One attempt; `false`: the pod changed, and may be covered by a budget now.
async fn try_evict(pipeline: &Pipeline, request: &ResourceRequest, options: &DeleteOptions) -> Result<bool, Status> {
    let name = request.info.name.as_str();
    let descriptor = &request.served.descriptor;
    let found = request.objects.live("", "pods", &request.info.namespace, name).await?;
    let (pod, _) = found.ok_or_else(|| Status::not_found(&descriptor.resource, name))?;
    check_resource_version(descriptor, &pod, options.uid.as_deref(), options.resource_version.as_deref())?;

    let budgets = request.objects.all_cached("policy", "poddisruptionbudgets", &request.info.namespace).await?;
    let mut options = options.clone();
    let mut retries_on_conflict = false;
    match eviction::permit(&pod, &budgets, &request.ctx)? {
        Permit::Free => {}
        Permit::WhileUnchanged => {
            retries_on_conflict = options.resource_version.is_none();
            options.resource_version = Some(meta::resource_version(&pod).to_owned());
        }
        Permit::Spend(_) if is_enabled(Failpoint::ForgetDisruption) => {}
        Permit::Spend(budget) => spend(pipeline, request, &pod, meta::name(&budget), options.dry_run).await?,
    }

    match remove(pipeline, request, &pod, options).await {
        Err(status) if retries_on_conflict && status.reason == "Conflict" => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// Marks the pod as a disruption target, then deletes it.
async fn remove(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    pod: &Value,
    mut options: DeleteOptions,
) -> Result<(), Status> {
    let name = meta::name(pod);
    if !options.dry_run {
        let mut pods = pipeline.dependent_request(request, "", "pods", Verb::Update, name)?;
        pods.info.subresource = "status".into();
        let mut mark = Mark { request, uid: meta::uid(pod), version: options.resource_version.take() };
        let marked = update_object(pipeline, &pods, name, &WriteOptions::default(), &mut mark).await?;
        let marked = marked.object.into_value()?;
        options.resource_version = mark.version.map(|_| meta::resource_version(&marked).to_owned());
    }

    options.uid = Some(meta::uid(pod).to_owned());
    let pods = pipeline.dependent_request(request, "", "pods", Verb::Delete, name)?;
    delete_object(pipeline, &pods, name, &options, &Cause::Request).await.map(drop)
}

/// Takes one disruption from the budget that covers the pod, in the store, so that two evictions never share it.
async fn spend(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    pod: &Value,
    budget: &str,
    dry_run: bool,
) -> Result<(), Status> {
    let mut budgets = pipeline.dependent_request(request, "policy", "poddisruptionbudgets", Verb::Update, budget)?;
    budgets.info.subresource = "status".into();
    let options = WriteOptions { dry_run, ..WriteOptions::default() };
    update_object(pipeline, &budgets, budget, &options, &mut Spend { request, pod }).await.map(drop)
}

struct Spend<'a> {
    request: &'a ResourceRequest,
    pod: &'a Value,
}

impl ObjectUpdater for Spend<'_> {
    fn is_deletion_step(&self) -> bool {
        true
    }

    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        match eviction::permit(self.pod, std::slice::from_ref(stored), &self.request.ctx)? {
            Permit::Spend(spent) => Ok(spent),
            Permit::Free | Permit::WhileUnchanged => Ok(stored.clone()),
        }
    }
}

/// Sets the pod's DisruptionTarget condition, by which controllers tell a disruption from a failure.
struct Mark<'a> {
    request: &'a ResourceRequest,
    uid: &'a str,
    version: Option<String>,
}

impl ObjectUpdater for Mark<'_> {
    fn is_deletion_step(&self) -> bool {
        true
    }

    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        let descriptor = &self.request.served.descriptor;
        check_resource_version(descriptor, stored, Some(self.uid), self.version.as_deref())?;
        Ok(eviction::mark(stored, &self.request.ctx))
    }
}
