//! Node lifecycle, taint-based eviction, pod CIDRs, cache TTLs, and pod garbage collection.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, Taint},
};
use kube::{Api, api::ObjectMeta};
use tokio::time::Instant;
use xebec_api::typed::enums::{ConditionStatus, PodConditionType};
use xebec_cached_pod::CachedPod;
use xebec_client::{ObjectKey, failure};
use xebec_controllers_core::{
    Action, meta,
    node::{self, Eviction, ZoneStates},
    node_cidr, node_ttl, pod_gc,
};
use xebec_failpoints::{Failpoint, is_enabled};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{NODE, TERMINATED},
    informers::NODE_LEASES,
    workload_metrics,
};

/// How long computed zone states are reused, so that many unhealthy nodes do not each count all nodes.
const ZONE_STATES_AGE_MAX: Duration = Duration::from_millis(250);
/// The one key of a controller that reconciles all objects together.
const ALL: &str = "all";

/// Nodes that are not ready, or whose heartbeats stop.
pub(crate) static LIFECYCLE: Controller = Controller {
    name: "node-lifecycle-controller",
    synced: synced!(nodes, leases, pods),
    wake: |context, queue| {
        workload_metrics::follow_nodes(context);
        context.informers.nodes.feed(queue);
        // A lease renewal enqueues nothing: the node's timer reads it. A pod that becomes ready on an unreachable node
        // is marked not ready again.
        let informers = Arc::downgrade(&context.informers);
        context.informers.pods.feed_with(queue, move |pod| {
            let key = ObjectKey::cluster(&pod.node_name);
            let lost = informers
                .upgrade()
                .and_then(|informers| informers.nodes.get(&key))
                .is_some_and(|node| ConditionStatus::Unknown.is(node::readiness(&node)));
            lost.then_some(key).into_iter().collect()
        });
    },
    keys: |context| context.informers.nodes.keys(),
    decide: Decide::Live(|context, executor, key| monitor_node(context, executor, key).boxed()),
    concurrent: true,
};

/// The Events for a Node that this leader starts or stops monitoring.
fn registration_events(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let current = context.informers.nodes.get(key).map(|node| meta::uid(&*node).to_owned());
    let previous = match &current {
        Some(uid) => context.term.lock().registered_nodes.insert(key.clone(), uid.clone()),
        None => context.term.lock().registered_nodes.remove(key),
    };
    if previous == current {
        return Vec::new();
    }

    let name = &key.name;
    let event = |uid: String, reason: &'static str, what: String| {
        let metadata = ObjectMeta { name: Some(name.clone()), uid: Some(uid), ..ObjectMeta::default() };
        Action::normal(&Node { metadata, ..Node::default() }, reason, format!("Node {name} event: {what}"))
    };
    let removed = previous.map(|uid| event(uid, "RemovingNode", format!("Removing Node {name} from Controller")));
    let added = current.map(|uid| event(uid, "RegisteredNode", format!("Registered Node {name} in Controller")));
    removed.into_iter().chain(added).collect()
}

async fn monitor_node(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    // Read before the heartbeat, so that a renewal which arrives in between counts as one that the cache lacked.
    let lease = context.informers.leases.get(&ObjectKey::new(NODE_LEASES, &key.name));
    let observed = observe_node(context, key);

    // A lagging cache makes every node seem silent, so the API server is asked before one is marked.
    if observed.as_ref().is_some_and(node::Observed::has_fallen_silent) {
        let stored = Api::<Lease>::namespaced(executor.client.clone(), NODE_LEASES).get_opt(&key.name).await?;
        let cached = lease.and_then(|lease| lease.metadata.resource_version.clone());
        if stored.is_some_and(|stored| stored.metadata.resource_version != cached) {
            return Ok(vec![Action::Wake { after: context.settings.node_monitor_period }]);
        }
    }

    let mut actions = registration_events(context, key);
    actions.extend(observed.into_iter().flat_map(|observed| reconcile_node(context, key, observed)));
    Ok(actions)
}

fn observe_node(context: &Context, key: &ObjectKey) -> Option<node::Observed> {
    let informers = &context.informers;
    let settings = &context.settings;
    let node = informers.nodes.get(key)?;

    let now = Timestamp::now();
    let mut heard = informers.last_heartbeat(&key.name, now);
    // A term may follow an outage in which no node could report, so every node gets a whole grace period from its start.
    if !is_enabled(Failpoint::SkipNodeGraceReset) {
        heard = heard.max(now.checked_sub(context.term.lock().started.elapsed()).unwrap_or(Timestamp::MIN));
    }

    let grace =
        if node::reported_readiness(&node).is_some() { settings.node_grace } else { settings.node_startup_grace };
    Some(node::Observed { heard, eviction: Eviction::Hold, pods: Vec::new(), node, grace, now })
}

fn reconcile_node(context: &Context, key: &ObjectKey, mut observed: node::Observed) -> Vec<Action> {
    if !observed.is_unhealthy() {
        return node::reconcile(&observed);
    }

    observed.pods = context.informers.pods.indexed(NODE, &key.name);
    let (eviction, wait) = eviction(context, &observed.node, observed.now);
    observed.eviction = eviction;

    let mut actions = node::reconcile(&observed);
    // Zone states change with other nodes' heartbeats, which enqueue nothing.
    actions.push(Action::Wake { after: wait.min(context.settings.node_monitor_period) });
    actions
}

/// What happens to an unhealthy node's `NoExecute` taint, and after what time the rate limit would allow more.
fn eviction(context: &Context, node: &Node, now: Timestamp) -> (Eviction, Duration) {
    let settings = &context.settings;
    let mut term = context.term.lock();
    term.zones.take_if(|(computed, _)| computed.elapsed() > ZONE_STATES_AGE_MAX);
    let (_, zones) = term.zones.get_or_insert_with(|| {
        (Instant::now(), ZoneStates::new(&context.informers.heartbeats(now), settings.node_grace, now))
    });

    if zones.is_full_disruption() {
        return (Eviction::Cancel, Duration::MAX);
    }
    if node::is_being_evicted(node) {
        return (Eviction::Hold, Duration::MAX);
    }

    let rate = zones.eviction_rate(node, &settings.eviction_limits);
    let elapsed = term.started.elapsed();
    match term.evictions.acquire(node, rate, elapsed) {
        Err(wait) if !is_enabled(Failpoint::IgnoreEvictionRate) => (Eviction::Hold, wait),
        _ => (Eviction::Start, Duration::MAX),
    }
}

/// Pods on nodes with `NoExecute` taints.
pub(crate) static EVICTION: Controller = Controller {
    name: "taint-eviction-controller",
    synced: synced!(nodes, pods),
    wake: |context, queue| {
        let pod_queue = queue.clone();
        let nodes = Arc::clone(&context.informers.nodes);
        context.informers.pods.on_change(move |change| {
            // A deleted pod is reconciled on any node, which drops its timer.
            let is_safe =
                |pod: &CachedPod| nodes.get(&ObjectKey::cluster(&pod.node_name)).is_none_or(|node| !evicts(&node));
            if !pod_queue.is_open() || change.new.as_deref().is_some_and(is_safe) {
                return;
            }

            // As upstream, a status change does not evict a terminating pod again, which would overwrite a later disruption's reason.
            if let (Some(old), Some(new)) = (&change.old, &change.new)
                && meta::is_deleting(&**old)
                && old.metadata.uid == new.metadata.uid
                && old.node_name == new.node_name
                && old.spec == new.spec
            {
                return;
            }
            pod_queue.add(change.key.clone());
        });

        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            let (true, Some(informers)) = (queue.is_open(), informers.upgrade()) else { return };
            if change.old.as_deref().and_then(taints) == change.new.as_deref().and_then(taints) {
                return;
            }

            for pod in informers.pods.indexed_keys(NODE, &change.key.name) {
                queue.add(pod);
            }
        });
    },
    keys: |context| {
        let tainted = context.informers.nodes.list().into_iter().filter(|node| evicts(node));
        let pods = tainted.flat_map(|node| context.informers.pods.indexed(NODE, meta::name(&*node)));

        // Evicting these again would only overwrite the reason of a later disruption.
        let is_done = |pod: &CachedPod| {
            meta::is_deleting(pod) && pod.true_condition(PodConditionType::DisruptionTarget).is_some()
        };
        pods.filter(|pod| !is_done(pod)).map(|pod| ObjectKey::of(&*pod)).collect()
    },
    decide: Decide::Live(|context, executor, key| confirm_eviction(context, executor, key).boxed()),
    concurrent: true,
};

pub(super) fn taints(node: &Node) -> Option<&[Taint]> {
    node.spec.as_ref()?.taints.as_deref()
}

fn evicts(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.effect == "NoExecute")
}

/// A lagging cache may still show a taint that was removed in time, so the API server is asked before a pod is deleted.
async fn confirm_eviction(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    let Some(pod) = context.informers.pods.get(key) else { return Ok(evict_pod(context, key)) };
    let cached = context.informers.nodes.get(&ObjectKey::cluster(&pod.node_name));
    let actions = evict_pod(context, key);
    if !actions.iter().any(|action| matches!(action, Action::Delete { .. })) {
        return Ok(actions);
    }

    let stored = Api::<Node>::all(executor.client.clone()).get_opt(&pod.node_name).await?;
    let is_current = stored.as_ref().and_then(taints) == cached.as_deref().and_then(taints);
    Ok(if is_current { actions } else { vec![Action::Wake { after: context.settings.node_monitor_period }] })
}

fn evict_pod(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let recorded = context.term.lock().eviction_deadlines.remove(key);
    let Some(pod) = context.informers.pods.get(key) else { return Vec::new() };
    let instant = Instant::now();
    let recorded = recorded.filter(|(uid, _)| uid == meta::uid(&*pod));
    let timer = recorded.map(|(_, deadline)| deadline.saturating_duration_since(instant));

    let now = Timestamp::now();
    let taints = context.informers.taints(&pod.node_name, now);
    let observed = node::EvictionObserved { pod, taints, timer, now };
    if let Some(deadline) = node::time_to_eviction(&observed).and_then(|left| instant.checked_add(left)) {
        let uid = meta::uid(&*observed.pod).to_owned();
        context.term.lock().eviction_deadlines.insert(key.clone(), (uid, deadline));
    }
    node::evict(&observed)
}

/// Ranges of pod addresses.
pub(crate) static NODE_IPAM: Controller = Controller {
    name: "node-ipam-controller",
    synced: synced!(nodes),
    wake: |context, queue| {
        // One key for all nodes: two at once could be given the same range.
        let queue = queue.clone();
        let weak = Arc::downgrade(context);
        context.informers.nodes.on_change(move |change| {
            if let (Some(old), None, Some(context)) = (&change.old, &change.new, weak.upgrade()) {
                context.term.lock().released_ranges.add(old);
            }

            // A deleted node frees a range that another may be waiting for.
            if change.new.as_ref().and_then(|node| node.spec.as_ref()?.pod_cidr.as_ref()).is_none() {
                queue.add(ObjectKey::cluster(ALL));
            }
        });
    },
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| allocate_ranges(context)),
    concurrent: false,
};

fn allocate_ranges(context: &Context) -> Vec<Action> {
    let Some(cluster) = context.settings.cluster_cidr else { return Vec::new() };

    let offered = context.term.lock().offered_ranges.clone();
    let observed = node_cidr::Observed {
        nodes: context.informers.nodes.list(),
        cluster,
        services: context.settings.service_cidr,
        mask: context.settings.node_mask,
        secondary: context.settings.secondary_cidr,
        released: context.term.lock().released_ranges.clone(),
        offered,
    };

    let actions = node_cidr::reconcile(&observed);
    context.term.lock().offered_ranges = node_cidr::Offered::by(&actions);
    actions
}

/// Pods whose node is gone.
pub(crate) static POD_GC: Controller = Controller {
    name: "pod-garbage-collector-controller",
    synced: synced!(nodes, pods),
    wake: |context, queue| {
        let pod_queue = queue.clone();
        let nodes = Arc::clone(&context.informers.nodes);
        context.informers.pods.on_change(move |change| {
            let lacks_node = |name: &str| !name.is_empty() && nodes.get(&ObjectKey::cluster(name)).is_none();
            let may_be_garbage = |pod: &CachedPod| meta::is_deleting(pod) || lacks_node(&pod.node_name);
            if pod_queue.is_open() && change.new.as_deref().is_none_or(may_be_garbage) {
                pod_queue.add(change.key.clone());
            }
        });

        let informers = Arc::downgrade(&context.informers);
        context.informers.nodes.feed_with(queue, move |node| {
            let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let marked = taints.into_iter().any(|t| t.key == "node.kubernetes.io/out-of-service");
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let gone = informers.nodes.get(&ObjectKey::of(node)).is_none();
            if !marked && !gone {
                return Vec::new();
            }
            informers.pods.indexed_keys(NODE, meta::name(node))
        });
    },
    keys: |context| {
        let informers = &context.informers;
        let mut missing = informers.pods.index_values(NODE);
        missing.retain(|name| informers.nodes.get(&ObjectKey::cluster(name)).is_none());

        let without_node = missing.iter().flat_map(|name| informers.pods.indexed_keys(NODE, name));
        without_node.chain(informers.pods_with_own_reconcile()).collect()
    },
    decide: Decide::Live(collect_pod),
    concurrent: true,
};

fn collect_pod<'a>(
    context: &'a Context,
    executor: &'a Executor,
    key: &'a ObjectKey,
) -> BoxFuture<'a, Result<Vec<Action>, kube::Error>> {
    async move {
        let informers = &context.informers;
        let missing_since = context.term.lock().without_node.remove(key);
        let Some(pod) = informers.pods.get(key) else { return Ok(Vec::new()) };

        let name = pod.node_name.clone();
        let home = if name.is_empty() {
            pod_gc::NodeState::None
        } else if let Some(node) = informers.nodes.get(&ObjectKey::cluster(&name)) {
            pod_gc::NodeState::Present(node)
        } else if let Some(after) = missing_node_grace(context, &pod, missing_since) {
            return Ok(vec![Action::Wake { after }]);
        } else {
            // The cache may lag, so the API server is asked before anything is deleted.
            match Api::<Node>::all(executor.client.clone()).get(&name).await {
                Ok(node) => pod_gc::NodeState::Present(Arc::new(node)),
                Err(error) if failure::is_not_found(&error) => pod_gc::NodeState::Absent,
                Err(error) => return Err(error),
            }
        };

        Ok(pod_gc::reconcile(&pod_gc::Observed { pod, home, now: Timestamp::now() }))
    }
    .boxed()
}

/// Records that a pod's Node is missing, and returns how much of its grace period is left.
fn missing_node_grace(context: &Context, pod: &CachedPod, recorded: Option<(String, Instant)>) -> Option<Duration> {
    let uid = meta::uid(pod);
    let since = recorded.filter(|(recorded, _)| recorded == uid).map_or_else(Instant::now, |(_, since)| since);
    context.term.lock().without_node.insert(ObjectKey::of(pod), (uid.to_owned(), since));
    pod_gc::MISSING_NODE_GRACE.checked_sub(since.elapsed()).filter(|left| !left.is_zero())
}

/// The annotation with the kubelets' cache TTL.
pub(crate) static TTL: Controller = Controller {
    name: "ttl-controller",
    synced: synced!(nodes),
    wake: |context, queue| {
        context.informers.nodes.feed(queue);

        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            let (true, Some(informers)) = (queue.is_open(), informers.upgrade()) else { return };
            let after = informers.nodes.len();
            let before = (after + usize::from(change.old.is_some())).saturating_sub(usize::from(change.new.is_some()));
            if node_ttl::crosses_boundary(before, after) {
                for key in informers.nodes.keys() {
                    queue.add(key);
                }
            }
        });
    },
    keys: |context| context.informers.nodes.keys(),
    decide: Decide::Cached(|context, key, _| {
        let nodes = &context.informers.nodes;
        nodes.get(key).and_then(|node| node_ttl::reconcile(&node, nodes.len())).into_iter().collect()
    }),
    concurrent: true,
};

/// Terminated pods beyond the threshold.
pub(crate) static TERMINATED_PODS: Controller = Controller {
    name: "terminated-pod-controller",
    synced: synced!(pods),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| if pod.is_terminated() { vec![ObjectKey::cluster(ALL)] } else { Vec::new() });
    },
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| {
        // There may be thousands, and nearly always none is due.
        let threshold = context.settings.terminated_pods_max;
        if threshold == 0 || context.informers.pods.indexed_count(TERMINATED, TERMINATED) <= threshold {
            return Vec::new();
        }
        let pods = context.informers.pods.indexed(TERMINATED, TERMINATED);
        pod_gc::reconcile_terminated(&pods, threshold)
    }),
    concurrent: false,
};
