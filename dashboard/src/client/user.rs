//! A signed-in user: credentials, permissions, and the data read with them. Nothing here is shared between users.

use std::sync::Arc;

use futures::future::{join_all, try_join};
use serde_json::{Value, json};
use tokio::{sync::watch, time::Duration};
use xebec_api::meta;
use xebec_journal_core::documents::ChangeList;

use super::{
    Api, ApiError, Collection, ControlPlane, Item, Reading, Selection, collection, control_plane, feed::Feeds, history,
    memo::Memo, usage,
};
use crate::model::{
    discovery::{Discovery, Resource},
    history::Conditions,
    usage::UsageHistory,
};

/// Time for which a collection or a page of the journal is kept after its last reader.
const COLLECTION_IDLE_MAX: Duration = Duration::from_secs(45);
/// The same for the usage history.
const USAGE_IDLE_MAX: Duration = Duration::from_secs(30 * 60);
/// Time for which discovery, the user's name and a permission are remembered.
const MEMO_TTL: Duration = Duration::from_secs(20);
const AGGREGATED_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The attributes of a SelfSubjectAccessReview; an empty namespace or name means all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
pub struct Permission {
    pub verb: &'static str,
    pub group: String,
    pub resource: String,
    pub subresource: &'static str,
    pub namespace: String,
    pub name: String,
}

impl Permission {
    pub fn new(verb: &'static str, resource: &Resource, namespace: &str) -> Self {
        let namespace = if resource.is_namespaced { namespace } else { "" }.to_owned();
        Self { verb, group: resource.group.clone(), resource: resource.plural.clone(), namespace, ..Self::default() }
    }

    /// For a resource of the core group.
    pub fn core(verb: &'static str, resource: &str, namespace: &str) -> Self {
        Self { verb, resource: resource.to_owned(), namespace: namespace.to_owned(), ..Self::default() }
    }

    /// A cluster administrator's.
    pub fn everything() -> Self {
        Self { group: "*".to_owned(), ..Self::core("*", "*", "") }
    }

    pub fn named(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    pub fn on(self, subresource: &'static str) -> Self {
        Self { subresource, ..self }
    }
}

pub struct User {
    pub api: Api,
    /// The namespace of the kubeconfig's context.
    default_namespace: String,
    feeds: Feeds,
    name: Memo<(), String>,
    discovery: Memo<(), Arc<Discovery>>,
    permissions: Memo<Permission, bool>,
}

impl User {
    pub fn new(config: &kube::Config) -> Result<Self, xebec_client::ConnectError> {
        Ok(Self {
            api: Api::new(config)?,
            default_namespace: config.default_namespace.clone(),
            feeds: Feeds::default(),
            name: Memo::new(MEMO_TTL),
            discovery: Memo::new(MEMO_TTL),
            permissions: Memo::new(MEMO_TTL),
        })
    }

    /// The user's name, as the API server authenticates it.
    pub async fn name(&self) -> Result<String, ApiError> {
        let fetch = async {
            let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
            let review = self.api.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &review).await?;
            Ok(meta::str_at(&review, &["status", "userInfo", "username"]).to_owned())
        };
        self.name.get(&(), fetch).await
    }

    /// Where a user starts who may not see all namespaces: a ServiceAccount's own, or the kubeconfig's.
    pub async fn home_namespace(&self) -> String {
        let name = self.name().await.unwrap_or_default();
        let own = name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
        own.map_or(self.default_namespace.as_str(), |(namespace, _)| namespace).to_owned()
    }

    pub async fn discovery(&self) -> Result<Arc<Discovery>, ApiError> {
        let fetch = async {
            let get = |path| self.api.get_as(path, AGGREGATED_DISCOVERY);
            let (core, groups) = try_join(get("/api"), get("/apis")).await?;
            if core["kind"] != "APIGroupDiscoveryList" {
                return Err(ApiError::rejected(
                    406,
                    "the cluster has no aggregated discovery: it needs Kubernetes 1.30",
                ));
            }
            Ok(Arc::new(Discovery::new([&core, &groups])))
        };
        self.discovery.get(&(), fetch).await
    }

    /// Finds a resource, in a new discovery document if the remembered one lacks it: its CRD may be new.
    pub async fn resource(&self, matches: impl Fn(&Resource) -> bool) -> Result<Option<Resource>, ApiError> {
        if let Some(resource) = self.discovery().await?.iter().find(|resource| matches(resource)) {
            return Ok(Some(resource.clone()));
        }
        self.discovery.clear();
        Ok(self.discovery().await?.iter().find(|resource| matches(resource)).cloned())
    }

    /// By its name as kubectl takes it.
    pub async fn resource_by_id(&self, id: &str) -> Result<Resource, ApiError> {
        let resource = self.resource(|resource| resource.id() == id).await?;
        resource.ok_or_else(|| ApiError::rejected(404, format!("the cluster has no resource {id:?}")))
    }

    /// Whether the API server would authorize this. An error counts as no, so that no action is offered in vain.
    pub async fn may(&self, permission: Permission) -> bool {
        let fetch = async {
            let review = json!({
                "apiVersion": "authorization.k8s.io/v1",
                "kind": "SelfSubjectAccessReview",
                "spec": {"resourceAttributes": permission},
            });
            let review = self.api.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
            Ok(review["status"]["allowed"] == Value::Bool(true))
        };
        self.permissions.get(&permission, fetch).await.unwrap_or(false)
    }

    /// Those of `resources` that the user may list in a namespace, or in all.
    pub async fn listable<'a>(&self, resources: Vec<&'a Resource>, namespace: &str) -> Vec<&'a Resource> {
        let reviews: Vec<_> =
            resources.iter().map(|resource| self.may(Permission::new("list", resource, namespace))).collect();
        let allowed = resources.into_iter().zip(join_all(reviews).await);
        allowed.filter(|(resource, may)| *may && resource.has_verb("list")).map(|(resource, _)| resource).collect()
    }

    pub async fn collection<T: Item>(&self, selection: Selection) -> Result<Reading<Collection<T>>, ApiError> {
        let key = selection.url(&[]);
        self.feeds.read(&key, COLLECTION_IDLE_MAX, |feed| collection::follow(self.api.clone(), selection, feed)).await
    }

    /// Polled from the first call on for as long as the user is signed in, so that the timeline has no gaps.
    pub async fn control_plane(&self) -> Result<Reading<ControlPlane>, ApiError> {
        self.feeds.read("", Duration::MAX, |feed| control_plane::follow(self.api.clone(), feed)).await
    }

    pub async fn usage(&self) -> UsageHistory {
        let reading = self.feeds.read("", USAGE_IDLE_MAX, |feed| usage::follow(self.api.clone(), feed)).await;
        reading.map(|reading| reading.value).unwrap_or_default()
    }

    /// One page of the journal.
    pub async fn history(&self, conditions: &Conditions) -> Result<Reading<Arc<ChangeList>>, ApiError> {
        let follow = |feed| history::follow(self.api.clone(), conditions.clone(), feed);
        self.feeds.read(&conditions.key(), COLLECTION_IDLE_MAX, follow).await
    }

    /// The same if it has arrived and is current, for pages that must neither wait for the journal nor fail with it.
    pub fn history_if_known(&self, conditions: &Conditions) -> Option<Arc<ChangeList>> {
        let follow = |feed| history::follow(self.api.clone(), conditions.clone(), feed);
        let reading = self.feeds.peek(&conditions.key(), COLLECTION_IDLE_MAX, follow)?.ok()?;
        reading.stale.is_none().then_some(reading.value)
    }

    /// Notified when any of the user's data changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.feeds.changes()
    }

    pub fn stop_idle_feeds(&self) {
        self.feeds.stop_idle();
    }
}
