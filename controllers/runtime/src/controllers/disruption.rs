use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use http::Request;
use jiff::Timestamp;
use serde_json::Value;
use xebec_cached_pod::CachedPod;
use xebec_client::{Cache, ObjectKey, cache::Cached, failure};
use xebec_controllers_core::{
    Action,
    disruption::{self, Owner},
    meta,
    pod_changes::affects_replicas,
    replicaset::Replicating,
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    informers::{Informers, owner_key},
    work_queue::WorkQueue,
};

/// Time until a `scale` subresource that returned an error is read again.
const SCALE_RETRY: Duration = Duration::from_secs(5);
/// Kinds that are known to have a `scale` subresource, so that a 404 means that the object is gone.
const SCALED_KINDS: [&str; 4] = ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"];

/// Computes how many evictions each PodDisruptionBudget allows.
pub(crate) static DISRUPTION: Controller = Controller {
    name: "disruption-controller",
    synced: synced!(budgets, pods, deployments, replica_sets, replication_controllers, stateful_sets),
    wake: |context, queue| {
        context.informers.budgets.feed(queue);
        let informers = Arc::downgrade(&context.informers);
        context.informers.pods.feed_if(queue, affects_replicas, move |pod| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let here = informers.budgets.namespace(meta::namespace(pod));
            here.iter().filter(|budget| disruption::selects(budget, pod)).map(|b| ObjectKey::of(&**b)).collect()
        });
        wake_by_workloads(context, queue, &context.informers.deployments);
        wake_by_workloads(context, queue, &context.informers.replica_sets);
        wake_by_workloads(context, queue, &context.informers.replication_controllers);
        wake_by_workloads(context, queue, &context.informers.stateful_sets);
    },
    keys: |context| context.informers.budgets.keys(),
    decide: Decide::Live(count),
    concurrent: true,
};

/// A workload's size may change without a change of any pod, and the budget would go on allowing evictions by the old one.
fn wake_by_workloads<K: Cached>(context: &Arc<Context>, queue: &WorkQueue, workloads: &Cache<K>) {
    let informers = Arc::downgrade(&context.informers);
    let queue = queue.clone();
    workloads.on_change(move |change| {
        let [old, new] = [&change.old, &change.new].map(|workload| {
            workload
                .as_deref()
                .map(K::meta)
                .map(|metadata| (&metadata.uid, metadata.generation, &metadata.owner_references))
        });
        if queue.is_open()
            && old != new
            && let Some(informers) = informers.upgrade()
        {
            for budget in informers.budgets.namespace(&change.key.namespace) {
                queue.add(ObjectKey::of(&*budget));
            }
        }
    });
}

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
    keys: |context| context.informers.pods_with_own_reconcile(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let now = Timestamp::now();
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
        let labels = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
        let mut selected = informers.pods_with(&key.namespace, labels);
        selected.retain(|pod| disruption::selects(&budget, pod));

        let mut pods = Vec::new();
        let mut owners: BTreeMap<Option<String>, Owner> = BTreeMap::new();
        for pod in selected {
            let uid = meta::controller_of(&pod.metadata).map(|reference| reference.uid.clone());
            let found = match owners.entry(uid) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(_) if !disruption::needs_owners(&budget) => Owner::None,
                Entry::Vacant(entry) => match owner(context, executor, &pod).await {
                    Ok(found) => entry.insert(found).clone(),
                    // A budget that cannot be counted must stop allowing evictions.
                    Err(kube::Error::Api(status)) => entry.insert(Owner::Unscaled(status.message.clone())).clone(),
                    Err(error) => return Err(error),
                },
            };
            pods.push((pod, found));
        }

        let now = Timestamp::now();
        let mut actions =
            disruption::reconcile(&disruption::Observed { budget, pods, evicted: informers.evicted(key, now), now });

        // No watch tells when discovery or a custom resource's `scale` works again.
        if owners.values().any(|owner| matches!(owner, Owner::Unscaled(_))) {
            actions.push(Action::Wake { after: SCALE_RETRY });
        }
        Ok(actions)
    }
    .boxed()
}

/// A pod's controller: built-in workloads from the caches, others by their `scale` subresource.
async fn owner(context: &Context, executor: &Executor, pod: &CachedPod) -> Result<Owner, kube::Error> {
    let Some(reference) = meta::controller_of(&pod.metadata) else { return Ok(Owner::None) };
    if let Some(owner) = workload(&context.informers, pod) {
        return Ok(owner);
    }

    let catalog = context.discovery.catalog(&executor.client).await?;
    let Some(resource) = catalog.find(&reference.api_version, &reference.kind) else {
        let why = format!("no matches for kind {:?} in version {:?}", reference.kind, reference.api_version);
        return Ok(Owner::Unscaled(why));
    };

    let path = resource.path(pod.metadata.namespace.as_deref(), Some(&reference.name), Some("scale"));
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    match executor.client.request::<Value>(request).await {
        Ok(scale) if scale["metadata"]["uid"] == reference.uid.as_str() => {
            let replicas = scale["spec"]["replicas"].as_i64().and_then(|replicas| i32::try_from(replicas).ok());
            Ok(Owner::Scaled { uid: reference.uid.clone(), replicas: replicas.unwrap_or(0) })
        }
        Ok(_) => Ok(Owner::Unscaled(String::new())),
        Err(error) if failure::is_not_found(&error) && SCALED_KINDS.contains(&reference.kind.as_str()) => {
            Ok(Owner::Unscaled(String::new()))
        }
        Err(error) if failure::is_not_found(&error) => {
            Ok(Owner::Unscaled(format!("{resource} does not implement the scale subresource")))
        }
        Err(error) => Err(error),
    }
}

fn workload(informers: &Informers, pod: &CachedPod) -> Option<Owner> {
    fn scaled<O: Replicating>(owner: &O) -> Owner {
        Owner::Scaled { uid: meta::uid(owner).to_owned(), replicas: owner.replicas() }
    }

    if let Some(key) = owner_key(pod, "ReplicaSet") {
        let set = informers.replica_sets.get(&key).filter(|set| meta::is_controlled_by(pod, &**set))?;
        let Some(deployment) = owner_key(&*set, "Deployment") else { return Some(scaled(&*set)) };
        let deployment =
            informers.deployments.get(&deployment).filter(|found| meta::is_controlled_by(&*set, &**found))?;
        let replicas = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
        return Some(Owner::Scaled { uid: meta::uid(&*deployment).to_owned(), replicas });
    }

    if let Some(key) = owner_key(pod, "ReplicationController") {
        let controller = informers.replication_controllers.get(&key)?;
        return meta::is_controlled_by(pod, &*controller).then(|| scaled(&*controller));
    }

    let set = informers
        .stateful_sets
        .get(&owner_key(pod, "StatefulSet")?)
        .filter(|set| meta::is_controlled_by(pod, &**set))?;
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    Some(Owner::Scaled { uid: meta::uid(&*set).to_owned(), replicas })
}
