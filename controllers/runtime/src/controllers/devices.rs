//! Dynamic resource allocation.

use std::sync::Arc;

use xebec_client::ObjectKey;
use xebec_controllers_core::{meta, resource_claim};

use super::synced;
use crate::{
    engine::{Controller, Decide},
    informers::owner_key,
};

/// The ResourceClaims that pods ask for by template.
pub(crate) static RESOURCE_CLAIM: Controller = Controller {
    name: "resourceclaim-controller",
    synced: synced!(pods, resource_claims, claim_templates),
    wake: |context, queue| {
        context.informers.pods.feed_with(queue, |pod| {
            resource_claim::templates_of(pod).next().map(|_| ObjectKey::of(pod)).into_iter().collect()
        });
        context.informers.resource_claims.feed_with(queue, |claim| owner_key(claim, "Pod").into_iter().collect());
        let informers = Arc::downgrade(&context.informers);
        context.informers.claim_templates.feed_with(queue, move |template| {
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            let mut pods = informers.pods.namespace(meta::namespace(template));
            pods.retain(|pod| resource_claim::templates_of(pod).any(|(_, name)| name == meta::name(template)));
            pods.iter().map(|pod| ObjectKey::of(&**pod)).collect()
        });
    },
    keys: |context| context.informers.pods.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(pod) = informers.pods.get(key) else { return Vec::new() };
        let claims = informers.resource_claims.controlled_by(&*pod);
        resource_claim::reconcile(&pod, &claims, &informers.claim_templates.namespace(&key.namespace))
    }),
    concurrent: true,
};
