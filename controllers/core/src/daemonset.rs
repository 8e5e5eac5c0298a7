//! DaemonSets: one pod on every node that the template selects and whose taints it tolerates.
//!
//! A reconcile adopts and releases pods and ControllerRevisions, records the template's revision, writes the status,
//! and then deletes and creates pods. The rolling update proceeds only in a reconcile in which placement creates and
//! deletes nothing.
//!
//! - An untolerated `NoSchedule` taint prevents a new pod, but does not remove a running one; `NoExecute` does.
//! - Pods are pinned by node affinity and bound by the scheduler, so an unbound pod already counts for its node.
//! - Without `maxSurge`, a terminating pod is not replaced until it has stopped: both would use the same host ports.
//! - Failed pods are deleted with a backoff for each node, because a kubelet may evict every replacement.

mod backoff;
mod rolling;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, LazyLock},
};

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus},
    core::v1::{Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Taint, Toleration},
};
use xebec_api::typed::enums::{PodPhase, TaintEffect};
use xebec_cached_pod::CachedPod;

pub use self::backoff::Backoff;
use crate::{
    Failure,
    action::Action,
    batch::Batch,
    claim::claim,
    meta, node,
    pods::{self, Availability},
    set_revision::{self, REVISION_LABEL},
};
use xebec_api::typed::selector;

/// The annotation in which the API server counts the changes of the template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// The label with that count on a pod.
const GENERATION_LABEL: &str = "pod-template-generation";
/// Taints every daemon pod tolerates (`daemon/util`, `AddOrUpdateDaemonPodTolerations`).
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

/// What is seen of one DaemonSet.
#[derive(Debug)]
pub struct Observed {
    /// The DaemonSet to reconcile, as cached.
    pub set: Arc<DaemonSet>,
    /// Pods in its namespace that it controls, and orphans.
    pub pods: Vec<Arc<CachedPod>>,
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// ControllerRevisions of its namespace that it controls or that have no controller.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

struct Plan<'a> {
    observed: &'a Observed,
    spec: &'a DaemonSetSpec,
    backoff: &'a Backoff,
    /// Pods by node: the bound ones first, and of those the oldest.
    by_node: BTreeMap<&'a str, Vec<&'a CachedPod>>,
    /// Hash of the present template.
    hash: &'a str,
    /// Hashes of the revisions that have another template and another generation.
    superseded: BTreeSet<&'a str>,
}

/// What one step does to the pods.
#[derive(Default)]
struct Changes<'a> {
    /// The nodes that get a pod.
    creates: Vec<&'a str>,
    deletes: Vec<&'a CachedPod>,
    /// Events and requeues.
    notes: Vec<Action>,
}

/// Creates missing pods, removes those that are out of place, and replaces old ones within `maxUnavailable`. The caller keeps
/// `backoff`, the growing delay between the deletions of a node's failed pods.
#[must_use]
pub fn reconcile(observed: &Observed, backoff: &mut Backoff) -> Vec<Action> {
    backoff.expire(&observed.set, observed.now);
    let actions = decide(observed, backoff);

    for pod in observed.pods.iter().filter(|pod| pod.status.phase == Some(PodPhase::Failed)) {
        if let Some(node) = node_of(pod)
            && actions.contains(&Action::delete(&**pod))
        {
            backoff.record(node, pod, observed.now);
        }
    }
    actions
}

fn decide(observed: &Observed, backoff: &Backoff) -> Vec<Action> {
    let set = &*observed.set;
    let Some(spec) = set.spec.as_ref().filter(|spec| !selector::is_empty(&spec.selector)) else {
        return Vec::new();
    };
    if meta::is_deleting(set) {
        return Vec::new();
    }
    let claimed = claim(set, &spec.selector, observed.pods.iter().cloned());
    let mut actions = claimed.actions;
    let labels = spec.template.metadata.as_ref().and_then(|meta| meta.labels.clone());
    let in_use = |revision: &ControllerRevision| {
        let hash = meta::label(revision, REVISION_LABEL);
        claimed.owned.iter().any(|pod| meta::label(&**pod, REVISION_LABEL) == hash)
    };
    let limit = spec.revision_history_limit.unwrap_or(10);
    let history = claim(set, &spec.selector, observed.revisions.iter().cloned());
    actions.extend(history.actions);
    let revisions = set_revision::settle(set, &spec.template, labels, &history.owned, limit, in_use);
    actions.extend(revisions.actions);

    let plan = Plan {
        observed,
        spec,
        backoff,
        by_node: by_node(&claimed.owned),
        hash: &revisions.hash,
        superseded: superseded(set, spec, &history.owned),
    };
    let (status, wake) = plan.status();
    if Some(&status) != set.status.as_ref() {
        let mut copy = set.clone();
        copy.status = Some(status);
        actions.push(Action::update_status(&copy));
    }

    let mut changes = plan.place();
    if changes.creates.is_empty() && changes.deletes.is_empty() {
        plan.roll(&mut changes);
    }
    actions.extend(changes.notes);
    for pod in changes.deletes {
        actions.push(Action::delete(pod));
        actions.push(Action::normal(set, "SuccessfulDelete", format!("Deleted pod: {}", meta::name(pod))));
    }
    actions.extend(Batch::first_of(changes.creates.into_iter().map(|node| make(observed, spec, node, plan.hash))));
    actions.extend(wake.and_then(|at| Some(Action::Wake { after: meta::until(observed.now, at)? })));
    actions
}

fn by_node(owned: &[Arc<CachedPod>]) -> BTreeMap<&str, Vec<&CachedPod>> {
    let mut by_node: BTreeMap<&str, Vec<&CachedPod>> = BTreeMap::new();
    for pod in owned {
        // A deleted pod that has terminated uses nothing on its node, however long a finalizer keeps it.
        let is_gone = pod.is_terminated() && meta::is_deleting(&**pod);
        if !is_gone && let Some(node) = node_of(pod) {
            by_node.entry(node).or_default().push(pod);
        }
    }

    for here in by_node.values_mut() {
        here.sort_by_key(|&pod| (!pod.is_bound(), meta::created(pod), meta::name(pod)));
    }
    by_node
}

/// The node a pod is on, or is meant for while it waits for the scheduler.
fn node_of(pod: &CachedPod) -> Option<&str> {
    if pod.is_bound() {
        return Some(&pod.node_name);
    }

    let affinity = pod.spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    let mut fields = required.node_selector_terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    fields.find(|field| field.operator == "In")?.values.as_ref()?.first().map(String::as_str)
}

fn superseded<'a>(set: &DaemonSet, spec: &DaemonSetSpec, history: &'a [Arc<ControllerRevision>]) -> BTreeSet<&'a str> {
    let mut hashes = BTreeSet::new();
    for revision in history {
        if meta::annotation(&**revision, TEMPLATE_GENERATION) != meta::annotation(set, TEMPLATE_GENERATION)
            && set_revision::template_of(revision).as_ref() != Some(&spec.template)
        {
            hashes.extend(meta::label(&**revision, REVISION_LABEL));
        }
    }
    hashes
}

/// Whether the node should run a pod of the set, and whether a running one may stay.
fn wants(spec: &DaemonSetSpec, node: &Node) -> (bool, bool) {
    let Some(pod) = &spec.template.spec else { return (false, false) };
    let selected = selector::node_matches(pod, meta::name(node), node.metadata.labels.as_ref())
        && pod.node_name.as_ref().is_none_or(|name| name.is_empty() || name == meta::name(node));

    let own = daemon_tolerations(pod.host_network == Some(true));
    let tolerated =
        |taint: &&Taint| own.iter().chain(pod.tolerations.iter().flatten()).any(|t| node::tolerates(t, taint));
    let taints = || node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let run = taints().filter(|t| TaintEffect::of(t) != Some(TaintEffect::PreferNoSchedule)).all(|t| tolerated(&t));
    let stay = taints().filter(|t| TaintEffect::of(t) == Some(TaintEffect::NoExecute)).all(|t| tolerated(&t));
    (selected && run, selected && stay)
}

/// Whether an update of a node changes if the set's pod runs or stays there.
#[must_use]
pub fn changes_placement(set: &DaemonSet, old: &Node, new: &Node) -> bool {
    set.spec.as_ref().is_some_and(|spec| wants(spec, old) != wants(spec, new))
}

fn daemon_tolerations(host_network: bool) -> &'static [Toleration] {
    // Built once, since every reconcile needs them for every node.
    static ALL: LazyLock<Vec<Toleration>> = LazyLock::new(|| {
        let tolerate = |(key, effect): (&str, &str)| Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        let network = ("node.kubernetes.io/network-unavailable", "NoSchedule");
        TOLERATED.into_iter().chain([network]).map(tolerate).collect()
    });

    &ALL[..TOLERATED.len() + usize::from(host_network)]
}

fn make(observed: &Observed, spec: &DaemonSetSpec, node: &str, hash: &str) -> Action {
    let mut pod = pods::from_template(&spec.template, &*observed.set);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(REVISION_LABEL.to_owned(), hash.to_owned());
    if let Some(generation) = meta::annotation(&*observed.set, TEMPLATE_GENERATION) {
        labels.insert(GENERATION_LABEL.to_owned(), generation.to_owned());
    }

    let body = pod.spec.get_or_insert_default();
    let own = daemon_tolerations(body.host_network == Some(true));
    let tolerations = body.tolerations.get_or_insert_default();
    // A time limit in the template would still evict the pod.
    tolerations.retain(|given| !own.contains(&Toleration { toleration_seconds: None, ..given.clone() }));
    tolerations.extend_from_slice(own);

    let field = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    // The scheduler binds the pod, to this node and no other.
    let affinity = body.affinity.get_or_insert_default();
    let selector = NodeSelector {
        node_selector_terms: vec![NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None }],
    };
    let required = NodeAffinity {
        required_during_scheduling_ignored_during_execution: Some(selector),
        ..affinity.node_affinity.clone().unwrap_or_default()
    };
    affinity.node_affinity = Some(required);

    Action::create(&pod)
}

impl<'a> Plan<'a> {
    fn pods_on(&self, node: &str) -> &[&'a CachedPod] {
        self.by_node.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// The node's pods that are not being deleted.
    fn staying_on(&self, node: &str) -> Vec<&'a CachedPod> {
        self.pods_on(node).iter().copied().filter(|pod| !meta::is_deleting(*pod)).collect()
    }

    fn availability(&self, pod: &CachedPod) -> Availability {
        pods::availability(pod, self.spec.min_ready_seconds.unwrap_or(0), self.observed.now)
    }

    fn is_available(&self, pod: &CachedPod) -> bool {
        self.availability(pod) == Availability::Available
    }

    /// Whether the pod has the present template. Its generation counts too, because a template's hash changes with the
    /// controller's version; but not against its revision, because older releases put another number into that label.
    fn is_updated(&self, pod: &CachedPod) -> bool {
        let hash = meta::label(pod, REVISION_LABEL);
        let generation = meta::annotation(&*self.observed.set, TEMPLATE_GENERATION);
        let has_generation = generation.is_some() && meta::label(pod, GENERATION_LABEL) == generation;
        hash == Some(self.hash) || (has_generation && hash.is_none_or(|hash| !self.superseded.contains(hash)))
    }

    /// The changes that leave one live pod on every node that wants one.
    fn place(&self) -> Changes<'a> {
        let mut changes = Changes::default();
        for node in &self.observed.nodes {
            self.place_on(node, &mut changes);
        }

        // Pods that are bound to a deleted node are left to the pod garbage collector.
        let names: HashSet<&str> = self.observed.nodes.iter().map(|node| meta::name(&**node)).collect();
        for node in self.by_node.keys().filter(|node| !names.contains(**node)) {
            changes.deletes.extend(self.staying_on(node).into_iter().filter(|pod| !pod.is_bound()));
        }
        changes
    }

    fn place_on(&self, node: &'a Node, changes: &mut Changes<'a>) {
        let name = meta::name(node);
        let staying = self.staying_on(name);
        let (run, stay) = wants(self.spec, node);
        if !stay {
            changes.deletes.extend(staying);
            return;
        }

        // Without a surge, a terminating pod is not replaced yet: both would use the node's host ports.
        let surges = self.max_surge(1) > 0;
        let is_vacant = if surges { staying.is_empty() } else { self.pods_on(name).is_empty() };
        if run && is_vacant {
            changes.creates.push(name);
        }

        // The first pod stays; while surging, the first updated one and the first of the others.
        let mut old: Option<&'a CachedPod> = None;
        let mut new: Option<&'a CachedPod> = None;
        for pod in staying {
            let kept = if surges && self.is_updated(pod) { &mut new } else { &mut old };
            if pod.is_terminated() {
                self.remove_terminated(pod, name, changes);
            } else if kept.is_some() {
                changes.deletes.push(pod);
            } else {
                *kept = Some(pod);
            }
        }

        if let (Some(old), Some(new)) = (old, new)
            && (!pods::is_ready(old) || self.is_available(new))
        {
            changes.deletes.push(old);
        }
    }

    fn remove_terminated(&self, pod: &'a CachedPod, node: &str, changes: &mut Changes<'a>) {
        let now = self.observed.now;
        let has_failed = pod.status.phase == Some(PodPhase::Failed);
        if has_failed && let Some(after) = pods::stays_for(pod, now).max(self.backoff.remaining(node, pod, now)) {
            changes.notes.push(Action::Wake { after });
            return;
        }

        let set = &*self.observed.set;
        let which = format!("daemon pod {}/{} on node {node}", meta::namespace(pod), meta::name(pod));
        changes.notes.push(if has_failed {
            Action::warning(set, "FailedDaemonPod", format!("Found failed {which}, will try to kill it"))
        } else {
            Action::normal(set, "SucceededDaemonPod", format!("Found succeeded {which}, will try to delete it"))
        });
        changes.deletes.push(pod);
    }

    fn status(&self) -> (DaemonSetStatus, Option<Timestamp>) {
        let before = self.observed.set.status.clone().unwrap_or_default();
        let mut status = DaemonSetStatus {
            observed_generation: self.observed.set.metadata.generation,
            collision_count: before.collision_count,
            conditions: before.conditions,
            ..DaemonSetStatus::default()
        };

        let mut available = 0;
        let mut updated = 0;
        for node in &self.observed.nodes {
            let first = self.pods_on(meta::name(&**node)).first();
            if !wants(self.spec, node).0 {
                status.number_misscheduled += i32::from(first.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = first else { continue };
            status.current_number_scheduled += 1;
            status.number_ready += i32::from(pods::is_ready(pod));
            available += i32::from(self.is_available(pod));
            updated += i32::from(self.is_updated(pod));
        }

        let positive = |n: i32| Some(n).filter(|n| *n > 0);
        status.number_available = positive(available);
        status.number_unavailable = positive(status.desired_number_scheduled - available);
        status.updated_number_scheduled = positive(updated);

        // Of all pods: the rollout waits for a surge pod, which the status does not count.
        let times = self.by_node.values().flatten().filter_map(|pod| match self.availability(pod) {
            Availability::At(at) => Some(at),
            Availability::Available | Availability::NotReady => None,
        });
        (status, times.min())
    }
}
