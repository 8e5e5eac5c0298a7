//! Dynamic resource allocation.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::FutureExt;
use k8s_openapi::api::resource::v1::ResourceClaim;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action, meta,
    resource_claim::{self, reservations},
};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::RESOURCE_CLAIM_USER,
    informers::owner_key,
};

/// When to look again at a pod that the cache lacks. After a relist, its deletion would cause no event.
const UNCACHED_POD_RECHECK: Duration = Duration::from_secs(10);

/// The ResourceClaims that pods ask for by template, and the deletion of all that they own.
pub(crate) static RESOURCE_CLAIM: Controller = Controller {
    name: "resourceclaim-controller",
    synced: synced!(pods, resource_claims, claim_templates),
    wake: |context, queue| {
        context.informers.pods.feed_with(queue, |pod| {
            resource_claim::has_own_claims(pod).then(|| ObjectKey::of(pod)).into_iter().collect()
        });
        context.informers.resource_claims.feed_with(queue, |claim| owner_key(claim, "Pod").into_iter().collect());
        let informers = Arc::downgrade(&context.informers);
        context.informers.claim_templates.feed_with(queue, move |template| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let keys = informers.pods_with_own_reconcile().into_iter();
            let here = keys.filter(|key| key.namespace == meta::namespace(template));
            let mut pods: Vec<_> = here.filter_map(|key| informers.pods.get(&key)).collect();
            pods.retain(|pod| resource_claim::templates_of(pod).any(|(_, name)| name == meta::name(template)));
            pods.iter().map(|pod| ObjectKey::of(&**pod)).collect()
        });
    },
    keys: |context| context.informers.pods_with_own_reconcile(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(pod) = informers.pods.get(key) else { return Vec::new() };
        let claims = informers.resource_claims.controlled_by(&*pod);

        let names: BTreeSet<&str> = resource_claim::templates_of(&pod).map(|(_, name)| name).collect();
        let template = |name: &str| informers.claim_templates.with_templates(&ObjectKey::new(&key.namespace, name));
        let templates: Vec<_> = names.into_iter().filter_map(template).collect();
        resource_claim::reconcile(&pod, &claims, &templates)
    }),
    concurrent: true,
};

/// Which pods a ResourceClaim is reserved for, and its deallocation.
pub(crate) static RESERVATIONS: Controller = Controller {
    name: "resourceclaim-release-controller",
    synced: synced!(pods, resource_claims),
    wake: |context, queue| {
        context.informers.resource_claims.feed(queue);
        context.informers.pods.feed_with(queue, |pod| {
            reservations::claims_of(pod).into_iter().map(|name| ObjectKey::new(meta::namespace(pod), name)).collect()
        });
    },
    keys: |context| context.informers.resource_claims.keys(),
    decide: Decide::Live(|context, executor, key| update_reservations(context, executor, key).boxed()),
    concurrent: true,
};

async fn update_reservations(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    let informers = &context.informers;
    let Some(claim) = informers.resource_claims.get(key) else { return Ok(Vec::new()) };

    let mut done = BTreeSet::new();
    let mut is_cache_behind = false;
    for consumer in reservations::reserving_pods(&claim) {
        let is_consumer = |pod: &Arc<CachedPod>| meta::uid(&**pod) == consumer.uid;
        let mut pod = informers.pods.get(&ObjectKey::new(&key.namespace, &consumer.name)).filter(is_consumer);
        // The scheduler may have seen a pod that this cache has not, and a running pod must keep its devices.
        if pod.is_none() {
            let pods = Api::<CachedPod>::namespaced(executor.client.clone(), &key.namespace);
            pod = pods.get_opt(&consumer.name).await?.map(Arc::new).filter(is_consumer);
            is_cache_behind |= pod.is_some();
        }
        if pod.is_none_or(|pod| reservations::is_done(&pod)) {
            done.insert(consumer.uid.as_str());
        }
    }

    // Written here, since the finalizer may be removed only at the version that this write returns.
    if let Some(patch) = reservations::release(&claim, &done) {
        let claims = Api::<ResourceClaim>::namespaced(executor.client.clone(), &key.namespace);
        let released = claims.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        return Ok(reservations::unprotect(&released).into_iter().collect());
    }

    let write = if meta::is_deleting(&*claim) {
        reservations::unprotect(&claim)
    } else {
        let users = informers.pods.indexed(RESOURCE_CLAIM_USER, &key.to_string());
        users.iter().find_map(|pod| reservations::reserve(pod, &claim))
    };
    Ok(write.into_iter().chain(is_cache_behind.then_some(Action::Wake { after: UNCACHED_POD_RECHECK })).collect())
}
