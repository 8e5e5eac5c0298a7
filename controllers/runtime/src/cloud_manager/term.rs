//! The cloud controllers during one leadership term. The caches begin with the term, so they hold the last leader's writes.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Node, Service};
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, Fence, ObjectKey, Recorder, panics, run_unfenced};
use xebec_controllers_core::{
    Action,
    cloud_manager::{
        node, route,
        service::{self, Step},
    },
    node::readiness,
};

use super::{
    Flags, LEADERSHIP,
    error::ProviderError,
    provider::{self, Provider, Routes},
};
use crate::{engine::panic_events, execute::Executor, key_objects::reference, metrics::Metrics, work_queue::WorkQueue};

/// Objects that each controller reconciles at once.
const WORKERS: usize = 4;
/// The first pause after the cloud has failed, as in upstream's service controller.
const RETRY_MIN: Duration = Duration::from_secs(5);
/// Time between two comparisons with the cloud, which repair what was changed there.
const RESYNC: Duration = Duration::from_secs(300);
/// With every provider, as in upstream's service controller: clients take the finalizer to mean that a load balancer exists.
const NEEDS_FINALIZER: bool = true;

struct Term<'a> {
    flags: &'a Flags,
    provider: Box<dyn Provider>,
    executor: Executor,
    nodes: Cache<Node>,
    services: Cache<Service>,
}

/// What came of asking the cloud: actions for the API server, and whether the key is retried with back-off.
struct Outcome {
    actions: Vec<Action>,
    error: Option<anyhow::Error>,
}

impl Outcome {
    /// A failure becomes an Event on the object.
    fn of(result: Result<Vec<Action>, ProviderError>, event: impl FnOnce(String) -> Action) -> Self {
        // The alternate format of `anyhow` prints the sources too.
        match result.map_err(anyhow::Error::new) {
            Ok(actions) => Self { actions, error: None },
            Err(error) => Self { actions: vec![event(format!("{error:#}"))], error: Some(error) },
        }
    }
}

pub(super) async fn lead(
    flags: &Flags,
    client: kube::Client,
    fence: &Fence,
    metrics: &Metrics,
    host: &str,
    stop: &CancellationToken,
) -> Result<()> {
    let recorder = Recorder::start(client.clone(), LEADERSHIP, host, stop.clone());
    let term = Term {
        flags,
        provider: provider::open(flags)?,
        executor: Executor::new(LEADERSHIP, |_| anyhow::Ok(client.clone()), recorder, None)?,
        nodes: Cache::start(client.clone(), stop.clone()),
        services: Cache::start(client, stop.clone()),
    };
    tokio::join!(term.nodes.synced(), term.services.synced());

    let [nodes, services, routes] = ["cloud-node-controller", "service-lb-controller", "node-route-controller"]
        .map(|name| WorkQueue::new(metrics.queue(name)));
    let _open = [&nodes, &services, &routes].map(WorkQueue::begin_term);
    term.watch(&nodes, &services, &routes);

    let work = async {
        tokio::join!(
            term.work(&nodes, |key| term.sync_node(key)),
            term.work(&services, |key| term.sync_service(key)),
            term.work(&routes, |_| term.sync_routes()),
        );
    };
    if term.provider.is_remote() {
        run_unfenced(fence, work).await;
    } else {
        work.await;
    }
    Ok(())
}

impl Term<'_> {
    fn watch(&self, nodes: &WorkQueue, services: &WorkQueue, routes: &WorkQueue) {
        let queue = services.clone();
        self.services.on_change(move |change| queue.add(change.key.clone()));

        let nodes = nodes.clone();
        let services = services.clone();
        let routes = routes.clone();
        let cache = self.services.clone();
        let has_targets = self.provider.has_load_balancer_resources();
        self.nodes.on_change(move |change| {
            // Not on every heartbeat: each reconcile is a request to the cloud.
            let state = |node: &Node| {
                (
                    node.spec.clone(),
                    readiness(node).to_owned(),
                    node.status.as_ref().map(|status| status.addresses.clone()),
                )
            };
            if change.old.as_deref().map(state) != change.new.as_deref().map(state) {
                nodes.add(change.key.clone());
                routes.add(ObjectKey::cluster("all"));
            }

            let target = |node: &Option<Arc<Node>>| {
                node.as_deref().filter(|node| service::is_target(node)).map(|node| node::provider_id(node).to_owned())
            };
            if has_targets && target(&change.old) != target(&change.new) {
                let wanting = cache.list().into_iter().filter(|service| service::wants_load_balancer(service));
                for service in wanting {
                    services.add(ObjectKey::of(&*service));
                }
            }
        });
    }

    async fn work<F: Future<Output = Option<Outcome>>>(&self, queue: &WorkQueue, sync: impl Fn(ObjectKey) -> F) {
        let worker = || async {
            while let Some(work) = queue.next().await {
                let key = (*work.key).clone();
                let Outcome { actions, error } = match panics::catch(LEADERSHIP, sync(key.clone())).await {
                    Ok(outcome) => outcome.unwrap_or(Outcome { actions: Vec::new(), error: None }),
                    Err(panic) => {
                        let object = reference(&self.services, &key).or_else(|| reference(&self.nodes, &key));
                        Outcome { actions: panic_events(LEADERSHIP, object, &panic), error: Some(panic.into()) }
                    }
                };

                let done = self.executor.run(actions).await;
                match (error, done.result) {
                    (None, Ok(())) => queue.succeeded(key, done.wake),
                    (None, Err(error)) if error.is_expected() => drop(queue.failed(key)),
                    (error, result) => {
                        let error =
                            error.map(|error| format!("{error:#}")).or(result.err().map(|error| error.to_string()));
                        let pause = queue.failed_for_at_least(key.clone(), RETRY_MIN);
                        tracing::warn!(%key, error, ?pause, "failed to reconcile with the cloud provider; retrying");
                    }
                }

                drop(work);
                queue.update_gauges();
                tokio::task::yield_now().await;
            }
        };

        futures::future::join_all((0..WORKERS).map(|_| worker())).await;
    }

    async fn sync_node(&self, key: ObjectKey) -> Option<Outcome> {
        let node = self.nodes.get(&key).filter(|node| node::is_managed(node, self.provider.name()))?;
        let actions = self.provider.instance(&node).await.map(|instance| node::reconcile(&node, instance.as_ref()));
        Some(Outcome::of(actions, |error| Action::warning(&*node, "InstanceLookupFailed", error)))
    }

    async fn sync_service(&self, key: ObjectKey) -> Option<Outcome> {
        let service = self.services.get(&key)?;
        let provider = &self.provider;
        let actions = match service::next_step(&service, provider.name(), NEEDS_FINALIZER) {
            Step::None => return None,
            Step::Mark(action) => Ok(vec![*action]),
            Step::Delete => provider.delete_load_balancer(&service).await.map(|()| service::deleted(&service)),
            Step::Ensure => {
                let mut nodes = self.managed_nodes();
                nodes.retain(|node| service::is_target(node));
                let addresses = provider.ensure_load_balancer(&service, &nodes, &self.services).await;
                addresses.map(|addresses| {
                    [service::ensured(&service, &addresses), vec![Action::Wake { after: RESYNC }]].concat()
                })
            }
        };

        let event = |error| {
            Action::warning(&*service, "SyncLoadBalancerFailed", format!("Error syncing load balancer: {error}"))
        };
        Some(Outcome::of(actions, event))
    }

    fn managed_nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.list().into_iter().filter(|node| node::is_managed(node, self.provider.name())).collect()
    }

    async fn sync_routes(&self) -> Option<Outcome> {
        if !self.flags.configure_cloud_routes {
            return None;
        }
        let routes = self.provider.routes()?;

        let mut actions = vec![Action::Wake { after: RESYNC }];
        let error = self.compare_routes(routes, &mut actions).await.err();
        Some(Outcome { actions, error })
    }

    /// One route's failure does not hold up the others; the last failure is returned.
    async fn compare_routes(&self, routes: &dyn Routes, events: &mut Vec<Action>) -> Result<()> {
        let nodes = self.managed_nodes();
        let cluster = &self.flags.cluster_cidr;
        let failed =
            |node: &Node, error: &anyhow::Error| Action::warning(node, "FailedToCreateRoute", format!("{error:#}"));
        let tables = routes.tables().await.map_err(anyhow::Error::new);
        let tables = tables.inspect_err(|error| events.extend(nodes.iter().map(|node| failed(node, error))))?;

        let mut result = Ok(());
        for stale in route::stale(&nodes, &tables, cluster) {
            result = routes
                .delete(&stale)
                .await
                .with_context(|| format!("failed to delete the route to {}", stale.destination))
                .and(result);
        }

        let needed = route::needed(&nodes, &tables, cluster);
        for node in &nodes {
            for missing in route::needed_by(node, &tables, cluster)
                .iter()
                .filter(|route| needed.contains(route) && !tables.routes.contains(route))
            {
                let created = routes
                    .create(missing)
                    .await
                    .with_context(|| format!("failed to create the route to {}", missing.destination));
                result = created.inspect_err(|error| events.push(failed(node, error))).and(result);
            }
        }

        result
    }
}
