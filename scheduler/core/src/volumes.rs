//! The volumes that a pod claims: where they are, and which free ones it could have (upstream plugin `volumebinding`).

use imbl::OrdMap;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use std::sync::Arc;
use xebec_api::typed::volume;

use crate::filter::Reason;
use crate::pod::PodInfo;
use crate::selector::term_accepts;
use crate::snapshot::{NodeInfo, Snapshot};

type Volume = Arc<PersistentVolume>;
type Claim = Arc<PersistentVolumeClaim>;

/// Claims, volumes and classes as the caches have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Storage {
    claims: OrdMap<(String, String), Claim>,
    volumes: OrdMap<String, Volume>,
    classes: OrdMap<String, Arc<StorageClass>>,
}

/// What has to be written before a pod is bound to its node.
#[derive(Clone, Debug)]
pub enum VolumeStep {
    /// This volume is for this claim.
    Reserve {
        /// The volume, free when it was seen.
        volume: Volume,
        /// The claim.
        claim: Claim,
    },
    /// A volume has to be made where the pod goes.
    Order {
        /// The claim.
        claim: Claim,
    },
}

impl Snapshot {
    /// Adds, changes or forgets a PersistentVolumeClaim.
    pub fn set_claim(&mut self, namespace: &str, name: &str, claim: Option<Claim>) {
        put(&mut self.storage.claims, (namespace.to_owned(), name.to_owned()), claim);
    }

    /// Adds, changes or forgets a PersistentVolume.
    pub fn set_volume(&mut self, name: &str, volume: Option<Volume>) {
        put(&mut self.storage.volumes, name.to_owned(), volume);
    }

    /// Adds, changes or forgets a StorageClass.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        put(&mut self.storage.classes, name.to_owned(), class);
    }

    /// What a pod's claims need before it is bound to `node`.
    pub fn volume_steps(&self, pod: &Pod, node: &str) -> Vec<VolumeStep> {
        let (claimed, node) = (PodVolumes::new(self, &PodInfo::new(pod)), self.node(node));
        node.and_then(|node| claimed.plan(node)).unwrap_or_default()
    }
}

fn put<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

/// A pod's claims, looked up once for all nodes.
pub(crate) struct PodVolumes {
    /// Why no node will do.
    problem: Option<Reason>,
    bound: Vec<Volume>,
    /// Claims that get their volume with the pod's node, and whether one can be made.
    open: Vec<(Claim, bool)>,
    volumes: OrdMap<String, Volume>,
}

impl PodVolumes {
    pub(crate) fn new(snapshot: &Snapshot, pod: &PodInfo) -> Self {
        let storage = &snapshot.storage;
        let mut claimed = Self { problem: None, bound: Vec::new(), open: Vec::new(), volumes: storage.volumes.clone() };
        for volume in pod.spec.volumes.iter().flatten() {
            let name = match (&volume.persistent_volume_claim, &volume.ephemeral) {
                (Some(source), _) => source.claim_name.clone(),
                (None, Some(_)) => format!("{}-{}", pod.name, volume.name),
                (None, None) => continue,
            };
            let refused = |why: &str| Some(Reason::Claim(format!("persistentvolumeclaim {name:?} {why}")));
            match storage.claims.get(&(pod.namespace.clone(), name.clone())) {
                Some(claim) if claim.metadata.deletion_timestamp.is_some() => {
                    claimed.problem = refused("is being deleted");
                }
                Some(claim) => claimed.note(storage, claim),
                None => claimed.problem = refused("not found"),
            }
        }
        claimed
    }

    fn note(&mut self, storage: &Storage, claim: &Claim) {
        let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
        let own = storage.volumes.get(name).filter(|found| volume::is_for(found, claim));
        let reserved = || storage.volumes.values().find(|found| volume::is_for(found, claim));
        let class = storage.classes.get(volume::class_of(claim)).map(AsRef::as_ref);
        if let Some(found) = own.or_else(reserved) {
            self.bound.push(found.clone());
        } else if volume::waits_for_consumer(class) {
            self.open.push((claim.clone(), volume::provisioner(class).is_some()));
        } else {
            self.problem = Some(Reason::ClaimUnbound);
        }
    }

    pub(crate) fn refusal(&self, node: &NodeInfo) -> Option<Reason> {
        if self.problem.is_some() {
            return self.problem.clone();
        }
        if !self.bound.iter().all(|volume| is_accessible_from(volume, node)) {
            return Some(Reason::VolumeElsewhere);
        }
        self.plan(node).is_none().then_some(Reason::NoVolume)
    }

    /// A volume for every open claim; `None` if one has none.
    fn plan(&self, node: &NodeInfo) -> Option<Vec<VolumeStep>> {
        let mut free: Vec<&Volume> = Vec::new();
        if !self.open.is_empty() {
            free.extend(self.volumes.values().filter(|volume| is_accessible_from(volume, node)));
        }
        let mut steps = Vec::new();
        for (claim, is_made) in &self.open {
            let found = volume::smallest(free.iter().copied(), claim).cloned();
            match found {
                Some(volume) => {
                    free.retain(|other| !Arc::ptr_eq(other, &volume));
                    steps.push(VolumeStep::Reserve { volume, claim: claim.clone() });
                }
                None if *is_made => steps.push(VolumeStep::Order { claim: claim.clone() }),
                None => return None,
            }
        }
        Some(steps)
    }
}

/// Whether a volume can be used on a node.
fn is_accessible_from(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| {
        required.node_selector_terms.iter().any(|term| term_accepts(term, &node.name, &node.labels))
    })
}
