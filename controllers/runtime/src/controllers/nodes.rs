use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use xebec_client::{ObjectKey, failure};
use xebec_controllers_core::{Action, meta, node, node_cidr, pod_gc, pods};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    informers::NODE,
};

/// The key of a controller that looks at everything at once.
const ALL: &str = "all";

/// Nodes that fall silent.
pub(crate) static LIFECYCLE: Controller = Controller {
    name: "node-lifecycle-controller",
    synced: synced!(nodes, leases, pods),
    wake: |context, queue| {
        let informers = Arc::downgrade(&context.informers);
        context.informers.nodes.feed_with(queue, move |changed| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            // Whether any node is ready decides on the evictions of those that are not.
            let mut keys = vec![ObjectKey::of(changed)];
            let unready = informers.nodes.list();
            let unready = unready.iter().filter(|node| node::readiness(node) != "True");
            keys.extend(unready.map(|node| ObjectKey::of(&**node)));
            keys
        });
        // A heartbeat in time wakes nobody: the timer set for its absence looks when it was. Pods that become ready
        // again on a lost node are looked at.
        let informers = Arc::downgrade(&context.informers);
        context.informers.pods.feed_with(queue, move |pod| {
            let key = ObjectKey::cluster(pods::node_name(pod));
            let lost = informers
                .upgrade()
                .and_then(|informers| informers.nodes.get(&key))
                .is_some_and(|node| node::readiness(&node) == "Unknown");
            lost.then_some(key).into_iter().collect()
        });
    },
    keys: |context| context.informers.nodes.keys(),
    decide: Decide::Cached(|context, key, _| monitor_node(context, key)),
    concurrent: true,
};

fn monitor_node(context: &Context, key: &ObjectKey) -> Vec<Action> {
    let informers = &context.informers;
    let Some(node) = informers.nodes.get(key) else { return Vec::new() };
    let (now, grace) = (Timestamp::now(), context.settings.node_grace);
    let before = |duration: Duration| now.checked_sub(duration).unwrap_or(Timestamp::MIN);
    let mut heard = informers.last_heartbeat(&key.name, now);
    // A new term may follow an outage in which no node could report, so each gets half a grace period from its start.
    // A whole one would delay failover when the previous leader was lost together with a node.
    if let Some(since) = *context.leading_since.lock() {
        heard = heard.max(before(since.elapsed() + grace / 2));
    }
    let is_healthy = node::readiness(&node) == "True" && heard > before(grace);
    let may_evict = is_healthy || node::allows_eviction(&node, &informers.heartbeats(now), grace, now);
    let pods = informers.pods.indexed(NODE, &key.name);
    let mut actions = node::reconcile(&node::Observed { heard, any_ready: may_evict, pods, node, grace, now });
    if !may_evict {
        // Other nodes' heartbeats can end the disruption, and they trigger no reconcile.
        actions.push(Action::Wake { after: grace / 4 });
    }
    actions
}

/// Pods on nodes with `NoExecute` taints.
pub(crate) static EVICTION: Controller = Controller {
    name: "taint-eviction-controller",
    synced: synced!(nodes, pods),
    wake: |context, queue| {
        context.informers.pods.feed(queue);
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            let taints = |node: &Option<Arc<Node>>| node.as_ref().and_then(|node| node.spec.as_ref()?.taints.clone());
            let (Some(informers), true) = (informers.upgrade(), taints(&change.old) != taints(&change.new)) else {
                return;
            };
            for pod in informers.pods.indexed(NODE, &change.key.name) {
                queue.add(ObjectKey::of(&*pod));
            }
        });
    },
    keys: |context| context.informers.pods.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(pod) = informers.pods.get(key) else { return Vec::new() };
        let now = Timestamp::now();
        let taints = informers.taints(pods::node_name(&pod), now);
        node::evict(&node::EvictionObserved { pod, taints, now })
    }),
    concurrent: true,
};

/// Ranges of pod addresses.
pub(crate) static NODE_IPAM: Controller = Controller {
    name: "node-ipam-controller",
    synced: synced!(nodes),
    wake: |context, queue| {
        // One key for all nodes: two at once could be given the same range.
        context.informers.nodes.feed_with(queue, |node| {
            let has = node.spec.as_ref().is_some_and(|spec| spec.pod_cidr.is_some());
            if has { Vec::new() } else { vec![ObjectKey::cluster(ALL)] }
        });
    },
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| {
        let Some(cluster) = context.settings.cluster_cidr else { return Vec::new() };
        node_cidr::reconcile(&node_cidr::Observed {
            nodes: context.informers.nodes.list(),
            cluster,
            services: context.settings.service_cidr,
            mask: context.settings.node_mask,
        })
    }),
    concurrent: false,
};

/// Pods whose node is gone.
pub(crate) static POD_GC: Controller = Controller {
    name: "pod-garbage-collector-controller",
    synced: synced!(nodes, pods),
    wake: |context, queue| {
        context.informers.pods.feed(queue);
        let informers = Arc::downgrade(&context.informers);
        context.informers.nodes.feed_with(queue, move |node| {
            let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
            let marked = taints.into_iter().any(|t| t.key == "node.kubernetes.io/out-of-service");
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let gone = informers.nodes.get(&ObjectKey::of(node)).is_none();
            if !marked && !gone {
                return Vec::new();
            }
            let here = informers.pods.indexed(NODE, meta::name(node));
            here.iter().map(|pod| ObjectKey::of(&**pod)).collect()
        });
    },
    keys: |context| context.informers.pods.keys(),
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
        let Some(pod) = informers.pods.get(key) else { return Ok(Vec::new()) };
        let name = pods::node_name(&pod).to_owned();
        let home = if name.is_empty() {
            pod_gc::NodeState::None
        } else if let Some(node) = informers.nodes.get(&ObjectKey::cluster(&name)) {
            pod_gc::NodeState::Present(node)
        } else {
            // The cache may only be late: ask before anything is deleted.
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

/// Terminated pods beyond the threshold.
pub(crate) static TERMINATED_PODS: Controller = Controller {
    name: "terminated-pod-controller",
    synced: synced!(pods),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| if pods::is_terminated(pod) { vec![ObjectKey::cluster(ALL)] } else { Vec::new() });
    },
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| {
        let pods = context.informers.pods.list();
        pod_gc::reconcile_terminated(&pods, context.settings.terminated_pods_max)
    }),
    concurrent: false,
};
