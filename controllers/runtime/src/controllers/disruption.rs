use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use xebec_client::{ObjectKey, failure};
use xebec_controllers_core::{
    Action,
    disruption::{self, Owner},
    meta,
    replicaset::Replicating,
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    informers::{Informers, owner_key},
};

/// PodDisruptionBudgets.
pub(crate) static DISRUPTION: Controller = Controller {
    name: "disruption-controller",
    synced: synced!(budgets, pods, deployments, replica_sets, replication_controllers, stateful_sets),
    wake: |context, queue| {
        context.informers.budgets.feed(queue);
        let informers = Arc::downgrade(&context.informers);
        context.informers.pods.feed_with(queue, move |pod| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let here = informers.budgets.namespace(meta::namespace(pod));
            here.iter().filter(|budget| disruption::selects(budget, pod)).map(|b| ObjectKey::of(&**b)).collect()
        });
    },
    keys: |context| context.informers.budgets.keys(),
    decide: Decide::Live(count),
    concurrent: true,
};

/// Pods that were to be disrupted, and were not.
pub(crate) static STALE_DISRUPTION: Controller = Controller {
    name: "stale-disruption-controller",
    synced: synced!(pods),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| disruption::is_target(pod).then(|| ObjectKey::of(pod)).into_iter().collect());
    },
    keys: |context| context.informers.pods.keys(),
    decide: Decide::Cached(|context, key, _| {
        let (informers, now) = (&context.informers, Timestamp::now());
        informers
            .pods
            .get(key)
            .map(|pod| disruption::clear_stale_target(&pod, informers.target_since(key, now), now))
            .unwrap_or_default()
    }),
    concurrent: true,
};

fn count<'a>(
    context: &'a Context,
    executor: &'a Executor,
    key: &'a ObjectKey,
) -> BoxFuture<'a, Result<Vec<Action>, kube::Error>> {
    async move {
        let informers = &context.informers;
        let Some(budget) = informers.budgets.get(key) else { return Ok(Vec::new()) };
        let mut pods = Vec::new();
        let labels = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
        for pod in informers.pods_with(&key.namespace, labels) {
            if disruption::selects(&budget, &pod) {
                let needed = disruption::needs_owners(&budget);
                let owner = if needed { owner(context, executor, &pod).await? } else { Owner::None };
                pods.push((pod, owner));
            }
        }
        let now = Timestamp::now();
        Ok(disruption::reconcile(&disruption::Observed { budget, pods, evicted: informers.evicted(key, now), now }))
    }
    .boxed()
}

/// A pod's controller: built-in workloads from the caches, others by their `scale` subresource.
async fn owner(context: &Context, executor: &Executor, pod: &Pod) -> Result<Owner, kube::Error> {
    let Some(reference) = meta::controller_of(&pod.metadata) else { return Ok(Owner::None) };
    if let Some(owner) = workload(&context.informers, pod) {
        return Ok(owner);
    }
    let catalog = context.discovery.catalog(&executor.client).await?;
    let Some(resource) = catalog.find(&reference.api_version, &reference.kind) else {
        return Ok(Owner::Unscaled(String::new()));
    };
    let path = resource.path(pod.metadata.namespace.as_deref(), Some(&reference.name), Some("scale"));
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    match executor.client.request::<Value>(request).await {
        Ok(scale) if scale["metadata"]["uid"] == reference.uid.as_str() => {
            let replicas = scale["spec"]["replicas"].as_i64().and_then(|replicas| i32::try_from(replicas).ok());
            Ok(Owner::Scaled { uid: reference.uid.clone(), replicas: replicas.unwrap_or(0) })
        }
        Ok(_) => Ok(Owner::Unscaled(String::new())),
        Err(error) if failure::is_not_found(&error) => {
            Ok(Owner::Unscaled(format!("{resource} does not implement the scale subresource")))
        }
        Err(error) => Err(error),
    }
}

fn workload(informers: &Informers, pod: &Pod) -> Option<Owner> {
    fn scaled<O: Replicating>(owner: &O) -> Owner {
        Owner::Scaled { uid: meta::uid(owner).to_owned(), replicas: owner.replicas() }
    }
    if let Some(key) = owner_key(pod, "ReplicaSet") {
        let set = informers.replica_sets.get(&key)?;
        let Some(deployment) = owner_key(&*set, "Deployment") else { return Some(scaled(&*set)) };
        let deployment = informers.deployments.get(&deployment)?;
        let replicas = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
        return Some(Owner::Scaled { uid: meta::uid(&*deployment).to_owned(), replicas });
    }
    if let Some(key) = owner_key(pod, "ReplicationController") {
        return Some(scaled(&*informers.replication_controllers.get(&key)?));
    }
    let set = informers.stateful_sets.get(&owner_key(pod, "StatefulSet")?)?;
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    Some(Owner::Scaled { uid: meta::uid(&*set).to_owned(), replicas })
}
