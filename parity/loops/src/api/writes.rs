//! The write pipeline.

use std::sync::Arc;

use serde_json::Value;
use xebec_api::{Accounting, Features, Status, meta};
use xebec_apiserver_core::{
    RequestContext, User,
    admission::{self, Operation, Plugins, Request, quota},
    eviction::{self, Permit},
    patch::{self, PatchType},
    registry::{
        ResourceDescriptor, StatusRule, check_update_preconditions,
        deletion::{self, Deletion},
        write::WriteRules,
    },
    request::DeleteOptions,
    subresource,
};

use super::{Kind, Store, kind, refusals::DAEMON_NODE, store::scope_of};
use crate::driver::DRIVER;

type Written = Result<Arc<Value>, Status>;

/// One client's writes.
pub struct Writer<'a> {
    pub store: &'a mut Store,
    pub name: &'a str,
}

fn descriptor(kind: Kind) -> ResourceDescriptor {
    let status = if kind.subresource("status").is_some() { StatusRule::Subresource } else { StatusRule::Plain };
    ResourceDescriptor::new(kind.gvk(), kind.plural, kind.namespaced, status)
}

fn decode(descriptor: &ResourceDescriptor, features: Features, mut sent: Value) -> Result<Value, Status> {
    meta::set_gvk(&mut sent, &descriptor.gvk);
    let decoded = descriptor.decode_object(sent).map_err(|error| Status::bad_request(error.to_string()))?;
    // A misspelt field in a scenario would otherwise test nothing.
    if !decoded.strict.is_empty() {
        return Err(Status::bad_request(format!("{:?}", decoded.strict)));
    }

    let mut object = decoded.value;
    WriteRules::new(descriptor, features).default(&mut object);
    Ok(object)
}

impl Writer<'_> {
    fn context(&mut self) -> RequestContext {
        RequestContext {
            now: self.store.now(),
            uid: format!("uid-{:010}", self.store.revision),
            entropy: 0,
            user: User::new(self.name, &[]),
            field_manager: String::new(),
        }
    }

    pub fn create(&mut self, kind: Kind, namespace: &str, sent: Value) -> Written {
        let descriptor = descriptor(kind);
        let mut object = decode(&descriptor, self.store.features, sent)?;
        let namespace = if kind.namespaced { namespace } else { "" };
        let prefix = self.generate_name(&mut object, namespace);
        let name = meta::name(&object).to_owned();

        let ctx = self.context();
        let request = Request {
            operation: Operation::Create,
            resource: &descriptor.resource,
            subresource: "",
            namespace,
            name: &name,
            old: None,
            ctx: &ctx,
        };
        admission::mutate(self.store, &request, &mut object)?;
        WriteRules::new(&descriptor, self.store.features).before_create(&mut object, namespace, &ctx, 0)?;
        self.check_refusals(None, Some(&object))?;
        if self.store.get(kind, namespace, &name).is_ok() {
            return Err(Status::already_exists(&descriptor.resource, &name));
        }
        self.admit(&request, &object)?;

        if let (Some(prefix), Some(scope)) = (prefix, self.store.scopes.get_mut(namespace)) {
            *scope.generated.entry(prefix).or_default() += 1;
        }
        Ok(self.store.commit(self.name, kind, object, false))
    }

    /// Names an object that has only a `generateName`, and returns the prefix of its number.
    fn generate_name(&self, object: &mut Value, namespace: &str) -> Option<String> {
        if !meta::name(object).is_empty() {
            return None;
        }

        // A DaemonSet creates its pods in no particular order.
        let node = object.pointer(DAEMON_NODE).and_then(Value::as_str).unwrap_or_default();
        let prefix = format!("{}{node}x", meta::generate_name(object));
        let used = self.store.scopes.get(namespace).and_then(|scope| scope.generated.get(&prefix));
        meta::set_name(object, &format!("{prefix}{:02}", used.unwrap_or(&0)));
        Some(prefix)
    }

    fn check_refusals(&mut self, old: Option<&Value>, new: Option<&Value>) -> Result<(), Status> {
        let Some(object) = old.or(new).filter(|_| self.name != DRIVER) else { return Ok(()) };
        let scope = self.store.scopes.get(scope_of(object));
        let Some(refusal) = scope.and_then(|scope| scope.refusals.of_write(old, new)) else { return Ok(()) };

        self.store.webhook_wait = refusal.webhook_timeout.unwrap_or_default();
        Err(refusal.status(object))
    }

    /// Validating admission, and the charge to the namespace's quotas.
    fn admit(&mut self, request: &Request<'_>, object: &Value) -> Result<(), Status> {
        Plugins::default().run_validating(self.store.features, self.store, request, object)?;
        if !quota::is_charged(request) {
            return Ok(());
        }

        let quotas = self.copies("ResourceQuota", request.namespace);
        for charged in quota::charged_quotas(&Accounting::default(), request, object, &quotas)? {
            self.store.commit("admission", kind("ResourceQuota"), charged, false);
        }
        Ok(())
    }

    fn copies(&self, kind_name: &str, namespace: &str) -> Vec<Value> {
        self.store.list(kind(kind_name), namespace).iter().map(|object| Value::clone(object)).collect()
    }

    pub fn update(&mut self, old: &Arc<Value>, subresource: &str, sent: Value) -> Written {
        let kind = kind(meta::kind(old));
        let descriptor = descriptor(kind);
        let mut new = decode(&descriptor, self.store.features, sent)?;
        check_update_preconditions(&descriptor, &new, old)?;

        meta::set_str(&mut new, "resourceVersion", meta::resource_version(old));
        WriteRules::new(&descriptor, self.store.features).before_update(&mut new, old, subresource)?;
        self.check_refusals(Some(old), Some(&new))?;
        if new == **old {
            return Ok(Arc::clone(old));
        }

        let ctx = self.context();
        let request = Request {
            operation: Operation::Update,
            resource: &descriptor.resource,
            subresource,
            namespace: meta::namespace(old),
            name: meta::name(old),
            old: Some(old),
            ctx: &ctx,
        };
        self.admit(&request, &new)?;

        if deletion::completes_deletion(&descriptor, &new) {
            // As upstream, watches get the last stored version, and the client its own.
            self.store.commit(self.name, kind, Value::clone(old), true);
            return Ok(Arc::new(new));
        }
        Ok(self.store.commit(self.name, kind, new, false))
    }

    pub fn patch(&mut self, old: &Arc<Value>, subresource: &str, patch_type: PatchType, patch: &Value) -> Written {
        let patched = match patch_type {
            PatchType::Json => patch::json_patch(old, patch),
            PatchType::Merge => patch::merge_patch(old, patch),
            PatchType::Strategic => patch::strategic_merge_patch(&kind(meta::kind(old)).gvk(), old, patch),
            // The stock claim controller applies `resourceClaimStatuses`, which no other client writes.
            PatchType::Apply if subresource == "status" => {
                return self.patch(old, subresource, PatchType::Strategic, patch);
            }
            PatchType::Apply => return Err(Status::unsupported_media_type(&PatchType::ACCEPTED[..3])),
        };
        self.update(old, subresource, patched.map_err(|error| error.to_status())?)
    }

    pub fn delete(&mut self, old: &Arc<Value>, options: &DeleteOptions) -> Written {
        self.check_refusals(Some(old), None)?;
        let kind = kind(meta::kind(old));
        let ctx = self.context();

        Ok(match deletion::decide(&descriptor(kind), old, options, &ctx)? {
            Deletion::DeleteNow => self.store.commit(self.name, kind, Value::clone(old), true),
            Deletion::MarkAndUpdate(marked) => self.store.commit(self.name, kind, marked, false),
            Deletion::Pending => Arc::clone(old),
        })
    }

    pub fn bind(&mut self, pod: &Value, binding: &Value) -> Written {
        let bound = subresource::bind(pod, binding, &self.context())?;
        self.check_refusals(Some(pod), Some(&bound))?;
        Ok(self.store.commit(self.name, kind("Pod"), bound, false))
    }

    pub fn evict(&mut self, pod: &Arc<Value>) -> Written {
        let ctx = self.context();
        let budgets = self.copies("PodDisruptionBudget", meta::namespace(pod));
        if let Permit::Spend(budget) = eviction::permit(pod, &budgets, &ctx)? {
            self.store.commit(self.name, kind("PodDisruptionBudget"), budget, false);
        }

        let marked = self.update(pod, "status", eviction::mark(pod, &ctx))?;
        self.delete(&marked, &DeleteOptions::default())
    }
}
