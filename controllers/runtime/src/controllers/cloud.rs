use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    cloud::{self, Bare},
    meta,
    node_load_balancer::{self, Target},
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    indexes::{FEATURE, LOAD_BALANCED, SERVICE},
    work_queue::WorkQueue,
};

/// The one key of a controller that reconciles all objects together.
const ALL: &str = "all";

fn provider(context: &Context) -> Option<Bare> {
    context.settings.cloud.then_some(Bare { pool: context.settings.load_balancer_cidr })
}

/// Nodes that wait for their provider.
pub(crate) static NODES: Controller = Controller {
    name: "cloud-node-controller",
    synced: synced!(nodes),
    wake: |context, queue| context.informers.nodes.feed(queue),
    keys: |context| context.informers.nodes.keys(),
    decide: Decide::Cached(|context, key, _| {
        let Some(provider) = provider(context) else { return Vec::new() };
        let node = context.informers.nodes.get(key);
        node.map(|node| cloud::reconcile_node(&node, &provider)).unwrap_or_default()
    }),
    concurrent: true,
};

/// Services of type LoadBalancer.
pub(crate) static SERVICES: Controller = Controller {
    name: "service-lb-controller",
    synced: synced!(services),
    // One key for all Services: two at once could be given the same address.
    wake: |context, queue| context.informers.services.feed_with(queue, |_| vec![ObjectKey::cluster(ALL)]),
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| {
        let Some(provider) = provider(context) else { return Vec::new() };
        cloud::reconcile_services(&context.informers.services.indexed(FEATURE, LOAD_BALANCED), &provider)
    }),
    concurrent: false,
};

/// Services of type LoadBalancer, on the nodes' own addresses.
pub(crate) static NODE_LOAD_BALANCER: Controller = Controller {
    name: "node-lb-controller",
    synced: synced!(services, nodes, slices),
    wake: wake_node_load_balancer,
    keys: |_| vec![ObjectKey::cluster(ALL)],
    decide: Decide::Cached(|context, _, _| {
        let all = &context.informers;
        let services = all.services.indexed(FEATURE, LOAD_BALANCED);
        if services.is_empty() {
            return Vec::new();
        }

        let slices_of = |service: &Service| all.slices.indexed(SERVICE, &ObjectKey::of(service).to_string());
        node_load_balancer::reconcile(&services, &all.nodes.list(), slices_of, Timestamp::now())
    }),
    concurrent: false,
};

fn wake_node_load_balancer(context: &Arc<Context>, queue: &WorkQueue) {
    let keys = |service: &Service| {
        if node_load_balancer::is_relevant(service) { vec![ObjectKey::cluster(ALL)] } else { Vec::new() }
    };
    context.informers.services.feed_with(queue, keys);

    let services = context.informers.services.clone();
    context.informers.slices.feed_with(queue, move |slice| {
        let name = meta::label(slice, "kubernetes.io/service-name").unwrap_or_default();
        services.get(&ObjectKey::new(meta::namespace(slice), name)).as_deref().map(keys).unwrap_or_default()
    });

    let queue = queue.clone();
    context.informers.nodes.on_change(move |change| {
        if queue.is_open() && change.old.as_deref().and_then(Target::of) != change.new.as_deref().and_then(Target::of) {
            queue.add(ObjectKey::cluster(ALL));
        }
    });
}
