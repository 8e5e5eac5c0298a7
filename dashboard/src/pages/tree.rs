//! Workloads as trees: by owner down to the pods, and their containers.

use std::collections::{HashMap, HashSet};

use futures::future::try_join_all;
use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    view::{View, if_permitted},
    widgets::{age, badge, link, meter},
};
use crate::{
    client::{ApiError, Collection},
    model::{
        health::{Health, State},
        pod::PodSummary,
        text::{counted, timestamp},
        url::{ObjectRef, list_url, with_query},
        workload::{self, Kind},
    },
};

/// Children shown of one owner, the worst first.
const CHILDREN_MAX: usize = 20;
/// Levels of owners, as in CronJob, Job; it also ends a cycle of ownerReferences.
const DEPTH_MAX: usize = 2;

/// The workloads and pods of a namespace that the user may list.
pub struct Workloads {
    owners: Vec<(Kind, Collection<Value>)>,
    pub pods: Collection<PodSummary>,
}

/// [`Workloads`] by their controller's uid.
pub struct Tree<'a> {
    /// Those without a controller among the workloads.
    pub roots: Vec<(Kind, &'a Value)>,
    owned: HashMap<&'a str, Vec<(Kind, &'a Value)>>,
    pods: HashMap<&'a str, Vec<&'a PodSummary>>,
}

impl Workloads {
    pub async fn read(view: &View, namespace: &str) -> Result<Self, ApiError> {
        let owners = Kind::ALL.map(|kind| async move {
            Ok::<_, ApiError>((kind, if_permitted(view.objects(kind.resource(), namespace).await)?.unwrap_or_default()))
        });
        let (owners, pods) = tokio::join!(try_join_all(owners), view.pods(namespace));
        Ok(Self { owners: owners?, pods: if_permitted(pods)?.unwrap_or_default() })
    }

    pub fn tree(&self) -> Tree<'_> {
        let all = || self.owners.iter().flat_map(|(kind, objects)| objects.iter().map(|object| (*kind, object)));
        let uids: HashSet<&str> = all().map(|(_, object)| meta::uid(object)).collect();

        let mut tree = Tree { roots: Vec::new(), owned: HashMap::new(), pods: HashMap::new() };
        for (kind, object) in all() {
            match meta::controller_of(object).and_then(|owner| uids.get(owner.uid)) {
                Some(owner) => tree.owned.entry(owner).or_default().push((kind, object)),
                None => tree.roots.push((kind, object)),
            }
        }

        for pod in self.pods.iter() {
            tree.pods.entry(uids.get(&*pod.owner).copied().unwrap_or_default()).or_default().push(pod);
        }
        tree
    }
}

pub fn reference(kind: Kind, object: &Value) -> ObjectRef {
    ObjectRef::new(kind.resource(), meta::namespace(object), meta::name(object))
}

impl<'a> Tree<'a> {
    /// The pods that a uid controls; for an empty one, those of no workload.
    pub fn pods_of(&self, uid: &str) -> &[&'a PodSummary] {
        self.pods.get(uid).map_or(&[], Vec::as_slice)
    }

    fn owned_by(&self, uid: &str) -> &[(Kind, &'a Value)] {
        self.owned.get(uid).map_or(&[], Vec::as_slice)
    }

    /// The pods of an object, and those of the workloads that it controls.
    pub fn pods_below(&self, uid: &str) -> Vec<&'a PodSummary> {
        let mut pods = self.pods_of(uid).to_vec();
        for (_, owned) in self.owned_by(uid) {
            pods.extend_from_slice(self.pods_of(meta::uid(owned)));
        }
        pods
    }

    /// The uids of an object and of everything below it.
    pub fn uids_from(&self, uid: &'a str) -> HashSet<&'a str> {
        let owners: Vec<&str> = self.owned_by(uid).iter().map(|(_, object)| meta::uid(object)).chain([uid]).collect();
        owners.iter().flat_map(|owner| self.pods_of(owner)).map(|pod| &*pod.uid).chain(owners.iter().copied()).collect()
    }

    pub fn workload(&self, view: &View, kind: Kind, object: &Value, depth: usize, is_open: bool) -> Html {
        let state = workload::state(kind, object);
        let replicas = workload::replicas(kind, object);
        let is_open = is_open || state.health <= Health::Progressing;
        let revision = if depth > 0 { workload::revision(object) } else { None };

        html! {
            details id=(meta::uid(object)) open[is_open] {
                summary.branch {
                    span.name {
                        span.kind { (format!("{kind:?}")) } (link(&reference(kind, object)))
                        @if depth == 0 && view.namespace.is_empty() { span.muted { (meta::namespace(object)) } }
                        @if let Some(revision) = revision { span.muted { "revision " (revision) } }
                    }
                    span { (badge(&state)) }
                    span.count { @if let Some(replicas) = replicas {
                        (replicas.ready) "/" (replicas.desired) (meter(replicas.ready, replicas.desired, state.health.class()))
                    } }
                    span.detail { (workload::images(object)) }
                    span.age { (age(timestamp(&object["metadata"]["creationTimestamp"]), view.now)) }
                }
                div.children { (self.children(view, object, depth + 1)) }
            }
        }
    }

    fn children(&self, view: &View, owner: &Value, depth: usize) -> Html {
        let is_retired = |kind: Kind, object: &Value| {
            kind == Kind::ReplicaSet && object["spec"]["replicas"] == 0 && self.pods_of(meta::uid(object)).is_empty()
        };
        let owned = self
            .owned_by(meta::uid(owner))
            .iter()
            .filter(|(kind, object)| depth < DEPTH_MAX && !is_retired(*kind, object));
        let mut owned: Vec<_> = owned.collect();
        owned.sort_by_key(|(_, object)| {
            std::cmp::Reverse((workload::revision(object), meta::creation_timestamp(object)))
        });
        let pods = self.pods_of(meta::uid(owner));

        html! {
            @for (kind, object) in owned.iter().take(CHILDREN_MAX) { (self.workload(view, *kind, object, depth, *kind == Kind::ReplicaSet)) }
            @if owned.len() > CHILDREN_MAX { p.muted { "and " (owned.len() - CHILDREN_MAX) " older" } }
            (self::pods(view, pods, &with_query(&list_url("pods", ""), [("namespace", meta::namespace(owner)), ("filter", meta::name(owner))])))
            @if owned.is_empty() && pods.is_empty() { p.muted { "No pods." } }
        }
    }
}

/// `all` is the URL of a list that has the rest.
pub fn pods(view: &View, pods: &[&PodSummary], all: &str) -> Html {
    let mut sorted = pods.to_vec();
    sorted.sort_by_key(|pod| pod.health(view.now));
    html! {
        @for one in sorted.iter().take(CHILDREN_MAX) { (pod(view, one)) }
        @if pods.len() > CHILDREN_MAX { p { a href=(all) { "All " (counted(pods.len(), "pod")) } } }
    }
}

fn pod(view: &View, pod: &PodSummary) -> Html {
    let restarts = |count: i64| html! { @if count > 0 { span.muted { (counted(count as usize, "restart")) } } };
    let line = |kind: &str, name: Html, state: &State| html! { span.name { span.kind { (kind) } (name) } span { (badge(state)) } };
    html! {
        details id=(pod.uid) {
            summary.branch {
                (line("Pod", link(&ObjectRef::new("pods", &pod.namespace, &pod.name)), &pod.state(view.now)))
                span.count { (pod.ready()) (restarts(pod.restarts())) }
                span.detail { @if !pod.node.is_empty() { "on " (pod.node) } }
                span.age { (age(pod.created, view.now)) }
            }
            div.children { @for container in &pod.containers {
                div.branch.leaf {
                    (line("Container", html! { (container.name) }, &container.state))
                    span.count { (restarts(container.restarts)) }
                    span.detail { (container.image) }
                    span.age {}
                }
            } }
        }
    }
}
