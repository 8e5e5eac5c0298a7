//! Attaching CSI volumes, and provisioning local ones.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use tokio::time::Instant;
use xebec_api::typed::csi::LOCAL_DRIVER;
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    Action,
    attach_detach::{self, Attached, Observed},
    local_volume, meta, protection, volume,
};

use super::{attach_reservations as reservations, disks, synced};
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{ANY_CLAIM, CLAIM, NODE},
    informers::Informers,
};

/// The key of the local provisioner's own objects.
const INSTALL: &str = "/install";

/// Creates and deletes the VolumeAttachments that a node's pods need. Keys are node names.
pub(crate) static ATTACH_DETACH: Controller = Controller {
    name: "persistentvolume-attach-detach-controller",
    synced: synced!(nodes, pods, claims, volumes, attachments, csi_drivers),
    wake: |context, queue| {
        let informers = &context.informers;
        informers
            .pods
            .feed_with(queue, |pod| if protection::claims_of(pod).is_empty() { Vec::new() } else { node_key(pod) });
        informers.nodes.feed_with(queue, |node| {
            if attach_detach::is_managed(node) || has_volumes(node) { vec![ObjectKey::of(node)] } else { Vec::new() }
        });

        let weak = Arc::downgrade(informers);
        informers.volumes.feed_with(queue, move |volume| {
            weak.upgrade().map(|informers| users_of(&informers, volume)).unwrap_or_default()
        });

        let weak = Arc::downgrade(informers);
        informers.claims.feed_with(queue, move |claim| {
            let pods = weak.upgrade().map(|informers| informers.pods.indexed(CLAIM, &ObjectKey::of(claim).to_string()));
            pods.iter().flatten().flat_map(|pod| node_key(pod)).collect()
        });

        let weak = Arc::downgrade(informers);
        // Also the nodes that wait for the volume to be detached elsewhere.
        informers.attachments.feed_with(queue, move |attachment| {
            let users = weak.upgrade().and_then(|informers| {
                let volume = informers
                    .volumes
                    .get(&ObjectKey::cluster(attachment.spec.source.persistent_volume_name.as_ref()?))?;
                Some(users_of(&informers, &volume))
            });
            users.into_iter().flatten().chain([ObjectKey::cluster(&attachment.spec.node_name)]).collect()
        });

        let weak = Arc::downgrade(informers);
        informers
            .csi_drivers
            .feed_with(queue, move |_| weak.upgrade().map(|informers| informers.nodes.keys()).unwrap_or_default());
    },
    keys: |context| {
        let attachments = context.informers.attachments.list();
        attachments
            .iter()
            .map(|attachment| ObjectKey::cluster(&attachment.spec.node_name))
            .chain(context.informers.nodes.keys())
            .collect()
    },
    decide: Decide::Live(|context, executor, key| Box::pin(attach_and_detach(context, executor, key))),
    // Two nodes at once could both be given an exclusive volume.
    concurrent: false,
};

async fn attach_and_detach(
    context: &Context,
    executor: &Executor,
    key: &ObjectKey,
) -> Result<Vec<Action>, kube::Error> {
    reservations::expire(context).await;
    let mut observed = observe(context, key);
    observed.last_seen = remember_node(context, key, &observed);
    let wake = reservations::wake_at_expiry(context, &observed);
    let reconcile = |observed: &Observed| [attach_detach::reconcile(observed), Vec::from_iter(wake.clone())].concat();

    let actions = reconcile(&observed);
    if !actions.iter().any(|action| matches!(action, Action::Delete { .. })) {
        return Ok(actions);
    }

    // Detaching a mounted volume can corrupt it, and the cache may lack the kubelet's latest `volumesInUse`.
    let nodes: kube::Api<Node> = kube::Api::all(executor.client.clone());
    observed.node = nodes.get_opt(&key.name).await?.map(Arc::new);
    Ok(reconcile(&observed))
}

/// Keeps a Node's last known state for as long as it has attachments, and returns it.
fn remember_node(context: &Context, key: &ObjectKey, observed: &Observed) -> Option<Arc<Node>> {
    let mut term = context.term.lock();
    let remembered = term.attached_nodes.remove(key);
    let node = observed.node.clone().or(remembered)?;
    if !observed.attached.is_empty() {
        term.attached_nodes.insert(key.clone(), Arc::clone(&node));
    }
    Some(node)
}

fn has_volumes(node: &Node) -> bool {
    node.status.as_ref().is_some_and(|status| status.volumes_in_use.is_some() || status.volumes_attached.is_some())
}

fn node_key(pod: &CachedPod) -> Vec<ObjectKey> {
    pod.is_bound().then_some(pod.node_name.as_str()).map(ObjectKey::cluster).into_iter().collect()
}

fn users_of(informers: &Informers, volume: &PersistentVolume) -> Vec<ObjectKey> {
    let claim = super::volumes::claim_of(volume).map(|claim| informers.pods.indexed(CLAIM, &claim.to_string()));
    claim.iter().flatten().flat_map(|pod| node_key(pod)).collect()
}

/// The volumes of a pod that need attaching.
fn attachable(informers: &Informers, pod: &CachedPod) -> Vec<Arc<PersistentVolume>> {
    let volume = |name: String| {
        let claim = informers.claims.get(&ObjectKey::new(meta::namespace(pod), name))?;
        let found = informers.volumes.get(&ObjectKey::cluster(claim.spec.as_ref()?.volume_name.as_ref()?))?;

        let name = &found.spec.as_ref()?.csi.as_ref()?.driver;
        let driver = informers.csi_drivers.get(&ObjectKey::cluster(name));
        let is_required =
            name != LOCAL_DRIVER && driver.is_none_or(|driver| driver.spec.attach_required != Some(false));
        (is_required && volume::is_for(&found, &claim)).then_some(found)
    };

    protection::claims_of(pod).into_iter().filter_map(volume).collect()
}

fn observe(context: &Context, key: &ObjectKey) -> Observed {
    let informers = &context.informers;
    let name = key.name.clone();
    let node = informers.nodes.get(key);

    let mut term = context.term.lock();
    let mut needed = Vec::new();
    let mut unresolved = Vec::new();
    let pods = if node.as_deref().is_none_or(attach_detach::is_managed) {
        informers.pods.intersection(&[(NODE, name.clone()), (CLAIM, ANY_CLAIM.to_owned())])
    } else {
        Vec::new()
    };
    for pod in pods.into_iter().filter(|pod| attach_detach::needs_volumes(pod)) {
        unresolved.extend(disks::unresolved_claims(informers, &pod));
        for volume in attachable(informers, &pod) {
            let attachments = disks::attachments(informers, &volume, &name);
            // The pods of a deleted Node may still be writing. They keep their attachments, and get no new ones.
            if node.is_none() && attachments.iter().all(|attachment| attachment.spec.node_name != name) {
                continue;
            }

            let mut need = disks::needed(informers, pod.clone(), volume, &name, &attachments);
            // The cache may not have an attachment yet that was just created for another node.
            let disk = attach_detach::unique_name(&need.volume).unwrap_or_default();
            if attachments.is_empty() {
                reservations::claim(term.attaching.entry(disk), &name, &mut need);
            } else {
                term.attaching.remove(&disk);
            }
            needed.push(need);
        }
    }

    let mut before = term.unneeded.remove(&name).unwrap_or_default();
    let attached = informers.attachments.indexed(NODE, &name).into_iter().filter_map(|attachment| {
        let volume =
            informers.volumes.get(&ObjectKey::cluster(attachment.spec.source.persistent_volume_name.as_ref()?));
        let own = meta::name(&*attachment).to_owned();
        let since = before.remove(&own).unwrap_or_else(Instant::now);
        let attached = Attached { attachment, volume, unneeded_for: since.elapsed() };
        if !needed.iter().any(|needed| attach_detach::attachment_name(&needed.volume, &name).as_ref() == Some(&own))
            && !unresolved.iter().any(|claim| claim.may_mean(&attached))
        {
            term.unneeded.entry(name.clone()).or_default().insert(own, since);
        }
        Some(attached)
    });
    let attached = attached.collect();

    Observed { name, node, needed, unresolved, attached, last_seen: None }
}

/// Keys are claims, and without a namespace volumes.
pub(crate) static LOCAL_VOLUMES: Controller = Controller {
    name: "local-volume-controller",
    synced: synced!(nodes, pods, claims, volumes, classes, csi_drivers),
    wake: |context, queue| {
        context.informers.claims.feed(queue);
        context.informers.volumes.feed(queue);
        context.informers.pods.feed_if(
            queue,
            |old, new| meta::uid(old) != meta::uid(new),
            |pod| {
                let names = protection::claims_of(pod).into_iter();
                names.map(|name| ObjectKey::new(meta::namespace(pod), name)).collect()
            },
        );

        let informers = Arc::downgrade(&context.informers);
        context.informers.pods.feed_if(
            queue,
            |old, new| local_volume::has_started(old) != local_volume::has_started(new),
            move |pod| informers.upgrade().map(|informers| volumes_of(&informers, pod)).unwrap_or_default(),
        );

        // A released volume waits for its node's confirmation only while the Node exists.
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            if change.old.is_some() != change.new.is_some()
                && let Some(informers) = informers.upgrade()
            {
                for volume in informers.volumes.indexed(NODE, &change.key.name) {
                    queue.add(ObjectKey::of(&*volume));
                }
            }
        });
    },
    keys: |context| {
        let informers = &context.informers;
        informers
            .claims
            .keys()
            .into_iter()
            .chain(informers.volumes.keys())
            .chain([ObjectKey::cluster(INSTALL)])
            .collect()
    },
    decide: Decide::Cached(|context, key, _| {
        if context.settings.local_volumes { local(&context.informers, key).unwrap_or_default() } else { Vec::new() }
    }),
    concurrent: true,
};

fn volumes_of(informers: &Informers, pod: &CachedPod) -> Vec<ObjectKey> {
    let volume = |name: String| {
        let claim = informers.claims.get(&ObjectKey::new(meta::namespace(pod), name))?;
        Some(ObjectKey::cluster(claim.spec.as_ref()?.volume_name.as_ref()?))
    };
    protection::claims_of(pod).into_iter().filter_map(volume).collect()
}

fn local(informers: &Informers, key: &ObjectKey) -> Option<Vec<Action>> {
    if key.name == INSTALL {
        return Some(local_volume::install(
            informers.csi_drivers.get(&ObjectKey::cluster(LOCAL_DRIVER)).is_some(),
            &informers.classes.list(),
        ));
    }

    let node = |name: &str| informers.nodes.get(&ObjectKey::cluster(name));
    if key.namespace.is_empty() {
        let volume = informers.volumes.get(key)?;
        let mut actions =
            local_volume::reclaim(&volume, node(xebec_api::typed::local_volume::node(&volume)?).as_deref());

        let claim = super::volumes::claim_of(&volume);
        let users = || claim.map(|claim| informers.pods.indexed(CLAIM, &claim.to_string())).unwrap_or_default();
        actions.extend(local_volume::record_use(&volume, users));
        return Some(actions);
    }

    let claim = informers.claims.get(key)?;
    let volumes = || super::volumes::candidates(informers, &claim);
    if let Some(action) = local_volume::class_on_use(&claim, &informers.classes.list(), volumes) {
        let is_used = informers.pods.indexed_count(CLAIM, &key.to_string()) > 0;
        return is_used.then(|| vec![action]);
    }

    let has_volume = |claim: &_| informers.volumes.get(&ObjectKey::cluster(local_volume::volume_name(claim))).is_some();
    let claim = Some(claim).filter(|claim| local_volume::is_waiting(claim) && !has_volume(claim))?;
    let class = informers.classes.get(&ObjectKey::cluster(volume::class_of(&claim)))?;

    let selected = meta::annotation(&*claim, volume::SELECTED_NODE);
    if selected.is_none() && volume::waits_for_consumer(Some(&class)) {
        return None;
    }
    Some(local_volume::provision(&claim, &class, selected.and_then(node).as_deref()))
}
