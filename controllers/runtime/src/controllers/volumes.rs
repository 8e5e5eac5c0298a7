use std::{sync::Arc, time::Duration};

use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use xebec_api::typed::enums::VolumePhase;
use xebec_cached_pod::CachedPod;
use xebec_client::{ObjectKey, failure};
use xebec_controllers_core::{
    Action, Resource, ephemeral_volume, meta, protection, templates, unused_claim,
    volume::{self, ClaimObserved, VolumeObserved},
    volume_delay,
};
use xebec_failpoints::control_loops::Bug;

use super::{gates, synced};
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{ATTRIBUTES_CLASS, CLAIM, NO_CLAIM, UNBOUND, VOLUME},
    informers::Informers,
    pages::{self, Part},
};

/// When to look again at a claim that is used by a pod which the cache lacks, and after a relist may never show.
const POD_RECHECK: Duration = Duration::from_secs(10);

/// Requeue delay of a volume that waits to be taken back by its claim, which may be deleted first.
const HOLDER_RECHECK: Duration = Duration::from_secs(15);

/// PersistentVolumes and their claims. Keys without a namespace are volumes.
pub(crate) static BINDER: Controller = Controller {
    name: "persistentvolume-binder-controller",
    synced: synced!(claims, volumes, classes),
    wake: |context, queue| {
        let informers = Arc::downgrade(&context.informers);
        context.informers.claims.feed_with(queue, move |claim| {
            let mut keys = vec![ObjectKey::of(claim)];
            // The volume that is, or was, this claim's.
            if let Some(informers) = informers.upgrade() {
                keys.extend(informers.volumes.indexed_keys(CLAIM, &ObjectKey::of(claim).to_string()));
            }
            keys
        });

        let informers = Arc::downgrade(&context.informers);
        context.informers.volumes.feed_with(queue, move |volume| {
            let mut keys = vec![ObjectKey::of(volume)];
            match claim_of(volume) {
                Some(claim) => keys.push(claim),
                // A free volume may be what a claim waits for, or has lost.
                None => {
                    let Some(informers) = informers.upgrade() else { return keys };
                    keys.extend(informers.claims.indexed_keys(VOLUME, meta::name(volume)));
                    keys.extend(informers.claims.indexed_keys(UNBOUND, UNBOUND));
                }
            }
            keys
        });

        let informers = Arc::downgrade(&context.informers);
        context.informers.classes.feed_with(queue, move |_| {
            informers.upgrade().map(|informers| informers.claims.indexed_keys(UNBOUND, UNBOUND)).unwrap_or_default()
        });
    },
    keys: |context| context.informers.claims.keys().into_iter().chain(context.informers.volumes.keys()).collect(),
    decide: Decide::Live(|context, executor, key| Box::pin(bind(context, executor, key))),
    // Two claims at once would be after the same volume.
    concurrent: false,
};

async fn bind(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let informers = &context.informers;
    if key.namespace.is_empty() {
        let Some(volume) = informers.volumes.get(key) else { return Ok(Vec::new()) };
        if volume::has_lost_its_claim_ref(&volume) && !Bug::VolumeForgetsItsClaim.is_enabled() {
            let path = Resource::of::<PersistentVolumeClaim>().path(None, None, None);
            let mut is_held = false;
            let note = |claim: PersistentVolumeClaim| is_held |= volume::is_bound_to(&claim, &volume);
            pages::visit(&executor.client, &path, Part::Whole, note).await?;
            if is_held {
                return Ok(vec![Action::Wake { after: HOLDER_RECHECK }]);
            }
        }

        let named = claim_of(&volume);
        let mut claim = named.as_ref().and_then(|claim| informers.claims.get(claim));
        let is_released = VolumePhase::of(&volume) == Some(VolumePhase::Released);
        let is_cached = claim.as_ref().is_some_and(|claim| volume::is_for(&volume, claim));
        // A released volume's data may be deleted, so the API server must confirm that the claim is gone.
        if let Some(named) = named
            && !is_released
            && !is_cached
        {
            claim = kube::Api::namespaced(executor.client.clone(), &named.namespace)
                .get_opt(&named.name)
                .await?
                .map(Arc::new);
        }

        let observed = VolumeObserved { volume, claim };
        let delayed = volume_delay::reconcile(&observed, context.settings.volume_deletion_delay, Timestamp::now());
        return Ok(delayed.unwrap_or_else(|| volume::reconcile_volume(&observed)));
    }

    let Some(claim) = informers.claims.get(key) else { return Ok(Vec::new()) };
    let class = informers.classes.get(&ObjectKey::cluster(volume::class_of(&claim)));
    let mut observed = ClaimObserved { volumes: candidates(informers, &claim), claim, class };
    if !Bug::VolumeForgetsItsClaim.is_enabled() {
        let holders =
            observed.volumes.iter().flat_map(|volume| informers.claims.indexed(VOLUME, meta::name(&**volume)));
        let holders: Vec<_> = holders.collect();
        volume::hide_held_volumes(&mut observed, &holders);
    }

    Ok(match volume::assign_default_class(&observed, &informers.classes.list()) {
        Some(action) => vec![action],
        None => volume::reconcile_claim(&observed),
    })
}

pub(super) fn claim_of(volume: &PersistentVolume) -> Option<ObjectKey> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(ObjectKey::new(reference.namespace.clone().unwrap_or_default(), reference.name.clone().unwrap_or_default()))
}

/// The volume that a claim names; otherwise those that are free, or reserved for it.
pub(super) fn candidates(informers: &Informers, claim: &PersistentVolumeClaim) -> Vec<Arc<PersistentVolume>> {
    if let Some(name) = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()).filter(|name| !name.is_empty()) {
        return informers.volumes.get(&ObjectKey::cluster(name)).into_iter().collect();
    }

    // In this order, a volume that is reserved between the two reads is found twice instead of never.
    let mut volumes = informers.volumes.indexed(CLAIM, NO_CLAIM);
    volumes.extend(informers.volumes.indexed(CLAIM, &ObjectKey::of(claim).to_string()));
    volumes
}

/// Claims of pods' own volumes.
pub(crate) static EPHEMERAL: Controller = Controller {
    name: "ephemeral-volume-controller",
    synced: synced!(pods, claims),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| if ephemeral_volume::has_any(pod) { vec![ObjectKey::of(pod)] } else { Vec::new() });

        // The claim of an earlier pod with the same name has to go before this pod's can be created.
        let informers = Arc::downgrade(&context.informers);
        context.informers.claims.feed_with(queue, move |claim| {
            let key = ObjectKey::of(claim).to_string();
            informers.upgrade().map(|informers| informers.pods.indexed_keys(CLAIM, &key)).unwrap_or_default()
        });
    },
    keys: |context| context.informers.pods_with_own_reconcile(),
    decide: Decide::Live(|context, executor, key| Box::pin(create_ephemeral_claims(context, executor, key))),
    concurrent: true,
};

async fn create_ephemeral_claims(context: &Context, executor: &Executor, key: &ObjectKey) -> kube::Result<Vec<Action>> {
    let informers = &context.informers;
    let Some(pod) = informers.pods.get(key).filter(|pod| ephemeral_volume::has_any(pod)) else { return Ok(Vec::new()) };
    let claims = informers.claims.name_prefix(&key.namespace, &format!("{}-", key.name));
    let known = claims.iter().map(|claim| meta::name(&**claim).to_owned()).collect();
    if ephemeral_volume::reconcile(&pod, &known).is_empty() {
        return Ok(Vec::new());
    }

    // The cache has no JSON of pods, and so lacks the unknown fields of their claim templates.
    let path = Resource::of::<CachedPod>().path(Some(&key.namespace), Some(&key.name), None);
    let request = Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    let stored: serde_json::Value = match executor.client.request(request).await {
        Err(error) if failure::is_not_found(&error) => return Ok(Vec::new()),
        response => response?,
    };
    let pod = templates::decode::<Pod>(&stored).as_ref().map(CachedPod::from);
    Ok(pod.map(|pod| ephemeral_volume::reconcile(&pod, &known)).unwrap_or_default())
}

/// Claims that pods use.
pub(crate) static CLAIM_PROTECTION: Controller = Controller {
    name: "persistentvolumeclaim-protection-controller",
    synced: synced!(pods, claims, features),
    wake: |context, queue| {
        context.informers.claims.feed(queue);
        context.informers.pods.feed_with(queue, |pod| {
            let names = protection::claims_of(pod).into_iter();
            names.map(|name| ObjectKey::new(meta::namespace(pod), name)).collect()
        });

        gates::wake_on_change(context, queue, CLAIM_PROTECTION.keys);
    },
    keys: |context| context.informers.claims.keys(),
    decide: Decide::Live(|context, executor, key| Box::pin(protect_claim(context, executor, key))),
    concurrent: true,
};

async fn protect_claim(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let Some(claim) = context.informers.claims.get(key) else { return Ok(Vec::new()) };
    let users = context.informers.pods.indexed(CLAIM, &key.to_string());
    let mut action = protection::keep_claim(&claim, &users);

    // The volume's data may be deleted with the claim, and the cache may lack a pod that has just got its node.
    if action.is_some() && meta::is_deleting(&*claim) {
        let path = Resource::of::<Pod>().path(Some(&key.namespace), None, None);
        let mut is_used = false;
        let note = |pod: CachedPod| is_used |= protection::keep_claim(&claim, &[Arc::new(pod)]).is_none();
        pages::visit(&executor.client, &path, Part::Whole, note).await?;
        if is_used {
            action = Some(Action::Wake { after: POD_RECHECK });
        }
    }

    if action.is_none() && context.informers.features.gates().is_on(gates::UNUSED_CLAIMS) {
        action = unused_claim::reconcile(&claim, &users, Timestamp::now());
    }
    Ok(action.into_iter().collect())
}

/// Volumes that are bound.
pub(crate) static VOLUME_PROTECTION: Controller = Controller {
    name: "persistentvolume-protection-controller",
    synced: synced!(volumes),
    wake: |context, queue| context.informers.volumes.feed(queue),
    keys: |context| context.informers.volumes.keys(),
    decide: Decide::Cached(|context, key, _| {
        context.informers.volumes.get(key).and_then(|volume| protection::keep_volume(&volume)).into_iter().collect()
    }),
    concurrent: true,
};

/// VolumeAttributesClasses that claims or volumes name.
pub(crate) static ATTRIBUTES_CLASS_PROTECTION: Controller = Controller {
    name: "volumeattributesclass-protection-controller",
    synced: synced!(attributes_classes, claims, volumes),
    wake: |context, queue| {
        let keys = |names: Vec<String>| -> Vec<ObjectKey> { names.into_iter().map(ObjectKey::cluster).collect() };
        context.informers.attributes_classes.feed(queue);
        context.informers.claims.feed_with(queue, move |claim| keys(protection::attributes_classes_of_claim(claim)));
        context
            .informers
            .volumes
            .feed_with(queue, move |volume| keys(protection::attributes_classes_of_volume(volume)));
    },
    keys: |context| context.informers.attributes_classes.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(class) = informers.attributes_classes.get(key) else { return Vec::new() };
        let is_used = informers.claims.indexed_count(ATTRIBUTES_CLASS, &key.name) > 0
            || informers.volumes.indexed_count(ATTRIBUTES_CLASS, &key.name) > 0;
        protection::keep_attributes_class(&class, is_used).into_iter().collect()
    }),
    concurrent: true,
};
