//! Authorization: a chain of the node authorizer, RBAC and webhooks.

mod chain;
mod follow;

pub use chain::AuthorizationFlags;

use crate::Error;
use crate::config_file::ConfigFile;
use crate::egress::Egress;
use crate::objects::Objects;
use arc_swap::ArcSwap;
use chain::Link;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use xebec_api::Status;
use xebec_apiserver_core::authz::access::forbidden;
use xebec_apiserver_core::authz::{AccessRequest, Effect, Verdict};
use xebec_apiserver_core::rbac::{
    Attributes, Escalation, NodeGraph, RbacIndex, Rule, authorize, authorize_node_selecting, bootstrap,
    find_escalation, holds_only_foreign_lock,
};
use xebec_apiserver_core::request::{Query, RequestInfo};
use xebec_apiserver_core::{Recorder, SYSTEM_MASTERS, User};

const DECISION_ANNOTATION: &str = "authorization.k8s.io/decision";
const REASON_ANNOTATION: &str = "authorization.k8s.io/reason";

/// The chain of authorizers.
pub struct Authorizer {
    chain: ArcSwap<Vec<Link>>,
    /// The file to reload, until [`Authorizer::reload`] takes it.
    file: Mutex<Option<ConfigFile>>,
    rbac: RwLock<RbacIndex>,
    graph: RwLock<NodeGraph>,
    node_rules: Vec<Rule>,
    /// The number of caches that have not synced yet.
    unread: AtomicUsize,
}

impl Authorizer {
    /// Has no roles until [`Authorizer::follow`] has read them.
    pub fn new(flags: &AuthorizationFlags, egress: &Egress) -> Result<Self, Error> {
        let file = flags.authorization_config.as_deref().map(ConfigFile::read).transpose()?;
        let chain = match &file {
            Some(file) => file.parse(|document| chain::build(document, egress))?,
            None => chain::build(flags.document()?, egress)
                .map_err(|reason| Error::Flag { flag: "authorization-mode", reason })?,
        };

        Ok(Self {
            chain: ArcSwap::from_pointee(chain),
            file: Mutex::new(file),
            rbac: RwLock::new(RbacIndex::default()),
            graph: RwLock::new(NodeGraph::default()),
            node_rules: bootstrap::node_rules(),
            unread: AtomicUsize::new(follow::FOLLOWED.len()),
        })
    }

    /// Applies changes of `--authorization-config`, for ever. Returns at once without that flag.
    pub async fn reload(&self, egress: &Egress) {
        let file = self.file.lock().take();
        let apply = |document| chain::build(document, egress).map(|chain| self.chain.store(Arc::new(chain)));
        if let Some(file) = file {
            file.watch(|document| std::future::ready(apply(document))).await;
        }
    }

    /// Keeps the RBAC index and the node graph current from the watch caches. Never returns.
    pub async fn follow(self: Arc<Self>, objects: Arc<Objects>) {
        follow::follow(self, objects).await;
    }

    /// Whether all caches have synced, and these roles and bindings are known.
    pub fn has_read(&self, objects: &[Value]) -> bool {
        let rbac = self.rbac.read();
        self.unread.load(Ordering::Acquire) == 0 && objects.iter().all(|object| rbac.knows(object))
    }

    /// Asks the authorizers in order, until one allows or denies. Members of `system:masters` are always allowed.
    pub async fn authorize(&self, request: &AccessRequest<'_>) -> Verdict {
        let attributes = &request.attributes;
        if attributes.user.in_group(SYSTEM_MASTERS) {
            return Verdict { effect: Effect::Allow, ..Verdict::default() };
        }

        let chain = self.chain.load_full();
        let mut verdict = Verdict::default();
        for link in chain.iter() {
            let next = match link {
                Link::Node => {
                    authorize_node_selecting(&self.graph.read(), &self.node_rules, attributes, &request.field_selector)
                        .into()
                }
                Link::Rbac => authorize(&self.rbac.read(), attributes).into(),
                Link::AlwaysDeny => Verdict { reason: "Everything is forbidden.".into(), ..Verdict::default() },
                // Boxed, so that the futures of all callers stay small.
                Link::Webhook(webhook) => Box::pin(webhook.authorize(request)).await,
            };
            verdict = verdict.then(next);
            if verdict.effect != Effect::NoOpinion {
                break;
            }
        }
        verdict
    }

    /// As [`Authorizer::authorize`], without selectors.
    pub async fn decide(&self, attributes: &Attributes<'_>) -> Verdict {
        self.authorize(&AccessRequest::from(*attributes)).await
    }

    /// Authorizes an HTTP request, and records the decision for the audit log.
    ///
    /// # Errors
    /// 403, or 500 if no authorizer allowed it and one failed.
    pub async fn check(
        &self,
        user: &User,
        info: &RequestInfo,
        query: &Query,
        recorder: &Recorder,
    ) -> Result<(), Status> {
        let request = AccessRequest::of_request(user, info, query);
        let verdict = self.authorize(&request).await;

        if verdict.is_allowed() || verdict.error.is_empty() {
            recorder.annotate(DECISION_ANNOTATION, if verdict.is_allowed() { "allow" } else { "forbid" });
            recorder.annotate(REASON_ANNOTATION, &verdict.reason);
        } else {
            recorder.annotate(REASON_ANNOTATION, "internal error");
        }
        enforce(&request.attributes, &verdict)
    }

    /// Checks a permission that a request needs besides its own.
    ///
    /// # Errors
    /// As [`Authorizer::check`].
    pub async fn check_attributes(&self, attributes: &Attributes<'_>) -> Result<(), Status> {
        enforce(attributes, &self.decide(attributes).await)
    }

    /// Checks that a user may campaign in the election that a Lease mirrors.
    ///
    /// # Errors
    /// As [`Authorizer::check`].
    pub async fn check_campaign(&self, lease_update: &Attributes<'_>) -> Result<(), Status> {
        if holds_only_foreign_lock(&self.rbac.read(), lease_update) {
            let reason = "a leader-locking Role does not count in the other component's election".to_owned();
            return enforce(lease_update, &Verdict { reason, ..Verdict::default() });
        }
        self.check_attributes(lease_update).await
    }

    /// The RBAC rules that a user holds in a namespace, and whether a webhook may add to them or overrule them.
    pub fn rules_for(&self, user: &User, namespace: &str) -> (Vec<Rule>, bool) {
        let chain = self.chain.load();
        let has_rbac = chain.iter().any(|link| matches!(link, Link::Rbac));
        let rules = if has_rbac { self.rbac.read().rules_for(user, namespace) } else { Vec::new() };
        (rules, chain.iter().any(|link| matches!(link, Link::Webhook(_))))
    }

    /// Rejects a role or binding that grants permissions which the user does not hold.
    pub async fn escalation(&self, user: &User, new: &Value, old: Option<&Value>) -> Result<(), Escalation> {
        let Some(found) = find_escalation(&self.rbac.read(), user, new, old) else { return Ok(()) };
        if self.decide(&found.overriding_permission(user)).await.is_allowed() { Ok(()) } else { Err(found) }
    }

    fn apply(&self, resource: &str, object: &Value) {
        match resource {
            "pods" => self.graph.write().apply_pod(object),
            "persistentvolumes" => self.graph.write().apply_volume(object),
            "volumeattachments" => self.graph.write().apply_attachment(object),
            "resourceslices" => self.graph.write().apply_resource_slice(object),
            "podcertificaterequests" => self.graph.write().apply_certificate_request(object),
            _ => self.rbac.write().apply(object),
        }
    }

    fn remove(&self, resource: &str, namespace: &str, name: &str) {
        match resource {
            "pods" => self.graph.write().remove_pod(namespace, name),
            "persistentvolumes" => self.graph.write().remove_volume(name),
            "volumeattachments" => self.graph.write().remove_attachment(name),
            "resourceslices" => self.graph.write().remove_resource_slice(name),
            "podcertificaterequests" => self.graph.write().remove_certificate_request(namespace, name),
            "roles" => self.rbac.write().remove("Role", namespace, name),
            "clusterroles" => self.rbac.write().remove("ClusterRole", namespace, name),
            "rolebindings" => self.rbac.write().remove("RoleBinding", namespace, name),
            _ => self.rbac.write().remove("ClusterRoleBinding", namespace, name),
        }
    }
}

fn enforce(attributes: &Attributes<'_>, verdict: &Verdict) -> Result<(), Status> {
    if verdict.is_allowed() {
        return Ok(());
    }
    if !verdict.error.is_empty() {
        return Err(Status::internal_error(&verdict.error));
    }
    Err(forbidden(attributes, &verdict.reason))
}
