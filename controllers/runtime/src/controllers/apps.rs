//! ReplicaSets, ReplicationControllers and Deployments.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use xebec_api::typed::selector;
use xebec_cached_pod::CachedPod;
use xebec_client::{ObjectKey, cache::Cached};
use xebec_controllers_core::{
    Failure, deployment,
    meta::{self, Object},
    pod_changes::affects_replicas,
    replicaset::{self, Replicating},
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    indexes::CONTROLLER,
    informer::{Informer, has_controller},
    informers::{Informers, owner_key},
    work_queue::WorkQueue,
};

/// Keeps each ReplicaSet's number of pods at `spec.replicas`.
pub(crate) static REPLICA_SET: Controller = Controller {
    name: "replicaset-controller",
    synced: synced!(replica_sets, pods),
    wake: |context, queue| {
        context.informers.replica_sets.feed(queue);
        wake_by_pods(context, queue, affects_replicas, |informers| &informers.replica_sets, |set| Some(set.selector()));
    },
    keys: |context| context.informers.replica_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(owner) = informers.replica_sets.with_templates(key) else { return Vec::new() };
        let mut observed = observe_pods(informers, owner, failure);

        // They only decide which pods to delete.
        if usize::try_from(observed.owner.replicas()).is_ok_and(|wanted| observed.pods.len() > wanted) {
            observed.related = siblings(informers, &observed.owner);
        }
        replicaset::reconcile(&observed)
    }),
    concurrent: true,
};

/// The ReplicaSet controller's logic, applied to ReplicationControllers.
pub(crate) static REPLICATION_CONTROLLER: Controller = Controller {
    name: "replicationcontroller-controller",
    synced: synced!(replication_controllers, pods),
    wake: |context, queue| {
        context.informers.replication_controllers.feed(queue);
        wake_by_pods(
            context,
            queue,
            affects_replicas,
            |informers| &informers.replication_controllers,
            |set| Some(set.selector()),
        );
    },
    keys: |context| context.informers.replication_controllers.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(owner) = informers.replication_controllers.with_templates(key) else { return Vec::new() };
        replicaset::reconcile(&observe_pods(informers, owner, failure))
    }),
    concurrent: true,
};

/// Rolls out Deployments by creating and scaling ReplicaSets.
pub(crate) static DEPLOYMENT: Controller = Controller {
    name: "deployment-controller",
    synced: synced!(deployments, replica_sets, pods),
    wake: |context, queue| {
        context.informers.deployments.feed(queue);

        let informers = Arc::downgrade(&context.informers);
        context.informers.replica_sets.feed_with(queue, move |set| {
            if let Some(owner) = owner_key(set, "Deployment") {
                return vec![owner];
            }

            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let here = informers.deployments.namespace(meta::namespace(set));
            let selects = |deployment: &Arc<k8s_openapi::api::apps::v1::Deployment>| {
                let spec = deployment.spec.as_ref();
                spec.is_some_and(|s| selector::matches(&s.selector, set.metadata.labels.as_ref()))
            };
            here.iter().filter(|d| selects(d)).map(|d| ObjectKey::of(&**d)).collect()
        });

        // `Recreate` waits for pods to end.
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.pods.on_change(move |change| {
            let (true, Some(pod), None) = (queue.is_open(), &change.old, &change.new) else { return };
            let (Some(set), Some(informers)) = (owner_key(&**pod, "ReplicaSet"), informers.upgrade()) else {
                return;
            };

            let owner = informers.replica_sets.get(&set).and_then(|set| owner_key(&*set, "Deployment"));
            if let Some(owner) = owner
                && informers.deployments.get(&owner).is_some_and(|found| deployment::waits_for_pods(&found))
            {
                queue.add(owner);
            }
        });
    },
    keys: |context| context.informers.deployments.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(deployment) = informers.deployments.with_templates(key) else { return Vec::new() };
        let claimable = informers.replica_sets.claimable_by(&*deployment);
        let replica_sets: Vec<_> =
            claimable.iter().filter_map(|set| informers.replica_sets.with_templates(&ObjectKey::of(&**set))).collect();
        let pods = if deployment::waits_for_pods(&deployment) {
            replica_sets.iter().flat_map(|set| informers.pods.controlled_by(&**set)).collect()
        } else {
            Vec::new()
        };

        let observed = deployment::Observed { deployment, replica_sets, pods, failure, now: Timestamp::now() };
        deployment::reconcile(&observed, |name| {
            let set = informers.replica_sets.get(&ObjectKey::new(&key.namespace, name));
            set.is_some_and(|set| !has_controller(&*set, &*observed.deployment))
        })
    }),
    concurrent: true,
};

fn observe_pods<O: Replicating>(
    informers: &Informers,
    owner: Arc<O>,
    failure: Option<Failure>,
) -> replicaset::Observed<O> {
    let pods = informers.pods.claimable_with_labels(&*owner, owner.selector().match_labels.as_ref());
    replicaset::Observed { owner, pods, related: Vec::new(), failure, now: Timestamp::now() }
}

/// Pods of the other ReplicaSets of the same Deployment.
fn siblings(informers: &Informers, set: &k8s_openapi::api::apps::v1::ReplicaSet) -> Vec<Arc<CachedPod>> {
    let Some(owner) = meta::controller_of(&set.metadata) else { return Vec::new() };
    let sets = informers.replica_sets.indexed(CONTROLLER, &owner.uid);
    let others = sets.iter().filter(|other| meta::uid(&***other) != meta::uid(set));
    others.flat_map(|other| informers.pods.controlled_by(&**other)).collect()
}

/// Enqueues a changed pod's controller; for a pod without one, the owners that may adopt it.
pub(super) fn wake_by_pods<K: Cached + Object>(
    context: &Arc<Context>,
    queue: &WorkQueue,
    matters: fn(&CachedPod, &CachedPod) -> bool,
    owners: fn(&Informers) -> &Arc<Informer<K>>,
    selector_of: fn(&K) -> Option<LabelSelector>,
) {
    let informers = Arc::downgrade(&context.informers);
    context.informers.pods.feed_if(queue, matters, move |pod| {
        if meta::controller_of(&pod.metadata).is_some() {
            return owner_key(pod, K::KIND).into_iter().collect();
        }

        let Some(informers) = informers.upgrade() else { return Vec::new() };
        let adopts = |wanted: LabelSelector| {
            !selector::is_empty(&wanted) && selector::matches(&wanted, pod.metadata.labels.as_ref())
        };
        let here = owners(&informers).namespace(meta::namespace(pod));
        here.iter()
            .filter(|owner| selector_of(owner).is_some_and(adopts))
            .map(|owner| ObjectKey::of(&**owner))
            .collect()
    });
}
