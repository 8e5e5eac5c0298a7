//! The volumes that a pod claims: where they are, and which free ones it could have (upstream plugin `volumebinding`).

mod assumed;
mod attachments;
mod utilization;

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use std::collections::BTreeSet;
use std::sync::Arc;
use xebec_api::typed::{enums::ClaimPhase, volume};

use self::assumed::Assumed;
use self::attachments::Attachments;
pub(crate) use self::utilization::{Utilization, utilizations};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::reason::Reason;
use crate::selector::term_accepts;
use crate::snapshot::Snapshot;

type Volume = Arc<PersistentVolume>;
type Claim = Arc<PersistentVolumeClaim>;

/// Claims, volumes and classes as the caches have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Storage {
    claims: OrdMap<(String, String), Claim>,
    volumes: OrdMap<String, Volume>,
    classes: OrdMap<String, Arc<StorageClass>>,
    csi_nodes: OrdMap<String, Arc<CSINode>>,
    drivers: OrdMap<String, Arc<CSIDriver>>,
    /// The drivers with `preventPodSchedulingIfMissing`.
    required_drivers: OrdSet<String>,
    capacities: OrdMap<(String, String), Arc<CSIStorageCapacity>>,
    attachments: Attachments,
    assumed: Assumed,
}

impl Storage {
    /// Whether a claim's volume can be provisioned for a node: by the node selected earlier, the class's topologies, and the
    /// capacity that its driver reports. Returns that capacity, if the driver reports any.
    fn check_provisioning(&self, claim: &Claim, node: &NodeInfo) -> Result<Option<&CSIStorageCapacity>, Reason> {
        let class = self.classes.get(volume::class_of(claim)).ok_or(Reason::NoVolume)?;
        let terms = class.allowed_topologies.as_deref().unwrap_or_default();
        let accepts = |term: &k8s_openapi::api::core::v1::TopologySelectorTerm| {
            let mut required = term.match_label_expressions.iter().flatten().peekable();
            required.peek().is_some()
                && required.all(|one| node.labels.get(&one.key).is_some_and(|value| one.values.contains(value)))
        };
        let is_allowed = volume::provisioner(Some(&**class)).is_some()
            && self.selected_node(claim).is_none_or(|selected| selected == &*node.name)
            && (terms.is_empty() || terms.iter().any(accepts));
        if !is_allowed {
            return Err(Reason::NoVolume);
        }

        let size = requested_bytes(claim);
        let has_room = |capacity: &&Arc<CSIStorageCapacity>| {
            Some(&capacity.storage_class_name) == class.metadata.name.as_ref()
                && capacity
                    .maximum_volume_size
                    .as_ref()
                    .or(capacity.capacity.as_ref())
                    .is_some_and(|room| crate::quantity_units(&room.0) >= size)
                && capacity
                    .node_topology
                    .as_ref()
                    .is_some_and(|wanted| xebec_api::typed::selector::matches(wanted, Some(&node.labels)))
        };
        let reports_capacity =
            self.drivers.get(&class.provisioner).is_some_and(|driver| driver.spec.storage_capacity == Some(true));
        if !reports_capacity {
            return Ok(None);
        }

        let capacity = self.capacities.values().find(has_room).ok_or(Reason::NoCapacity)?;
        Ok(Some(Arc::as_ref(capacity)))
    }

    /// The claims that a pod mounts, or why one of them is unusable on every node.
    fn claims_of(&self, pod: &PodInfo) -> Result<Vec<&Claim>, Reason> {
        let namespace = &pod.namespace;
        let ephemeral = pod.spec.volumes.iter().flatten().filter(|volume| volume.ephemeral.is_some());
        let ephemeral: BTreeSet<String> = ephemeral.map(|volume| format!("{}-{}", pod.name, volume.name)).collect();
        let get = |name: &String| self.claims.get(&(namespace.clone(), name.clone()));
        if let Some(name) = claim_names(pod).find(|name| get(name).is_none() && !ephemeral.contains(name)) {
            return Err(Reason::ClaimUnusable(format!("persistentvolumeclaim {name:?} not found")));
        }

        let mut claims = Vec::new();
        let mut seen = BTreeSet::new();
        for name in claim_names(pod) {
            let problem = match get(&name) {
                None => format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"),
                Some(claim) if ClaimPhase::of(claim) == Some(ClaimPhase::Lost) => {
                    let lost = volume_name(claim);
                    format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {lost:?}")
                }
                Some(claim) if claim.metadata.deletion_timestamp.is_some() => {
                    format!("persistentvolumeclaim {name:?} is being deleted")
                }
                Some(claim) if ephemeral.contains(&name) && !volume::is_ephemeral_of(claim, &pod.uid) => {
                    format!(
                        "PVC {namespace}/{name} was not created for pod {namespace}/{} (pod is not owner)",
                        pod.name
                    )
                }
                Some(claim) => {
                    // A claim that is mounted twice needs one volume.
                    if seen.insert(name.clone()) {
                        claims.push(claim);
                    }
                    continue;
                }
            };
            return Err(Reason::ClaimUnusable(problem));
        }
        Ok(claims)
    }

    /// The volumes of a CSI driver that a pod uses: by handle, or by claim while they are not provisioned.
    fn csi_volumes<'a>(&'a self, pod: &'a PodInfo, driver: &'a str) -> impl Iterator<Item = String> + 'a {
        claim_names(pod).filter_map(move |name| {
            let claim = self.claims.get(&(pod.namespace.clone(), name.clone()))?;
            let bound = claim.spec.as_ref().and_then(|spec| self.volumes.get(spec.volume_name.as_deref()?));
            if let Some(bound) = bound {
                let csi = bound.spec.as_ref()?.csi.as_ref()?;
                return (csi.driver == driver).then(|| csi.volume_handle.clone());
            }

            let class = self.classes.get(volume::class_of(claim))?;
            (class.provisioner == driver).then(|| format!("{}/{name}", pod.namespace))
        })
    }

    fn is_installed(&self, driver: &str, node: &NodeInfo) -> bool {
        let csi_node = self.csi_nodes.get(&*node.name);
        csi_node.is_some_and(|csi_node| csi_node.spec.drivers.iter().any(|installed| installed.name == driver))
    }

    /// Whether a pod would take a node beyond a limit in its CSINode (upstream plugin `nodevolumelimits`).
    fn exceeds_attach_limit(&self, pod: &PodInfo, node: &NodeInfo) -> bool {
        let Some(csi_node) = self.csi_nodes.get(&*node.name) else { return false };
        csi_node.spec.drivers.iter().any(|driver| {
            let Some(limit) = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count) else {
                return false;
            };
            let wanted: BTreeSet<String> = self.csi_volumes(pod, &driver.name).collect();
            if wanted.is_empty() {
                return false;
            }

            let mut attached = self.attached_volumes(&node.name, &driver.name);
            attached.extend(node.pods().flat_map(|other| self.csi_volumes(other, &driver.name)));
            !wanted.is_subset(&attached) && wanted.union(&attached).count() > usize::try_from(limit).unwrap_or(0)
        })
    }
}

/// The claims that a pod mounts, including those of its ephemeral volumes.
fn claim_names(pod: &PodInfo) -> impl Iterator<Item = String> {
    pod.spec.volumes.iter().flatten().filter_map(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name, volume.name)),
        (None, None) => None,
    })
}

fn volume_name(claim: &Claim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

fn requested_bytes(claim: &Claim) -> i64 {
    let size = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    size.map_or(0, |size| crate::quantity_units(&size.0))
}

/// Whether a volume's zone and region labels allow a node (upstream plugin `volumezone`). A node without such labels is in
/// every zone.
fn is_in_zone(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    const PREFIXES: [&str; 2] = ["topology.kubernetes.io", "failure-domain.beta.kubernetes.io"];
    let label = |labels: Option<&std::collections::BTreeMap<String, String>>, name: &str| {
        PREFIXES.iter().find_map(|prefix| labels?.get(&format!("{prefix}/{name}")).cloned())
    };

    let levels =
        ["zone", "region"].map(|name| (label(volume.metadata.labels.as_ref(), name), label(Some(&node.labels), name)));
    levels.iter().all(|(_, own)| own.is_none())
        || levels.iter().all(|(allowed, own)| {
            allowed.as_ref().is_none_or(|allowed| allowed.split("__").any(|one| Some(one) == own.as_deref()))
        })
}

/// Whether a claim is `ReadWriteOncePod` and another pod has it (upstream plugin `volumerestrictions`).
fn is_taken(snapshot: &Snapshot, pod: &PodInfo, claim: &Claim) -> bool {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let uses_it = |other: &Arc<PodInfo>| {
        other.namespace == pod.namespace && other.uid != pod.uid && claim_names(other).any(|used| used == name)
    };
    modes.any(|mode| mode == "ReadWriteOncePod") && snapshot.nodes.all().any(|node| node.pods().any(uses_it))
}

/// What has to be written before a pod is bound to its node.
#[derive(Clone, Debug)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum VolumeStep {
    /// This volume is for this claim.
    Reserve {
        /// The volume, free or reserved for the claim when it was seen.
        volume: Volume,
        /// The claim that the volume's `claimRef` is set to.
        claim: Claim,
    },
    /// A volume has to be made where the pod goes.
    Order {
        /// The claim that a volume is to be provisioned for.
        claim: Claim,
    },
}

impl Snapshot {
    fn storage_mut(&mut self) -> &mut Storage {
        Arc::make_mut(&mut self.storage)
    }

    /// Adds, changes or removes a PersistentVolumeClaim.
    pub fn set_claim(&mut self, namespace: &str, name: &str, claim: Option<Claim>) {
        let key = (namespace.to_owned(), name.to_owned());
        let storage = self.storage_mut();
        storage.assumed.claim_changed(&key);
        put(&mut storage.claims, key, claim);
    }

    /// Adds, changes or removes a PersistentVolume.
    pub fn set_volume(&mut self, name: &str, volume: Option<Volume>) {
        let storage = self.storage_mut();
        storage.assumed.volume_changed(name);
        put(&mut storage.volumes, name.to_owned(), volume);
    }

    /// Adds, changes or removes a StorageClass.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<StorageClass>>) {
        put(&mut self.storage_mut().classes, name.to_owned(), class);
    }

    /// Adds, updates or removes a CSINode.
    pub fn set_csi_node(&mut self, name: &str, csi_node: Option<Arc<CSINode>>) {
        put(&mut self.storage_mut().csi_nodes, name.to_owned(), csi_node);
    }

    /// Adds, updates or removes a CSIDriver.
    pub fn set_csi_driver(&mut self, name: &str, driver: Option<Arc<CSIDriver>>) {
        put(&mut self.storage_mut().drivers, name.to_owned(), driver);
    }

    /// Sets a CSIDriver's `spec.preventPodSchedulingIfMissing`, which its type lacks.
    #[doc(hidden)]
    pub fn require_csi_driver(&mut self, name: &str, is_required: bool) {
        if is_required {
            self.storage_mut().required_drivers.insert(name.to_owned());
        } else {
            self.storage_mut().required_drivers.remove(name);
        }
    }

    /// Adds, updates or removes a CSIStorageCapacity.
    pub fn set_capacity(&mut self, namespace: &str, name: &str, capacity: Option<Arc<CSIStorageCapacity>>) {
        put(&mut self.storage_mut().capacities, (namespace.to_owned(), name.to_owned()), capacity);
    }

    /// What a pod's claims need before it is bound to `node`.
    #[doc(hidden)]
    pub fn volume_plan(&self, pod: &PodInfo, node: &str) -> Vec<VolumeStep> {
        let claimed = PodVolumes::new(self, pod);
        let node = self.node(node);
        node.and_then(|node| claimed.plan(node).ok()).unwrap_or_default()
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
    pub(crate) problem: Option<Reason>,
    /// Another pod has one of its `ReadWriteOncePod` claims.
    is_taken: bool,
    bound: Vec<Volume>,
    /// Claims that get their volume with the pod's node, the smallest first.
    open: Vec<Claim>,
    /// Volumes that have a claim's data or are about to be reserved, whatever their `claimRef` says.
    held: BTreeSet<String>,
    /// The drivers of its volumes that a node must have registered.
    required_drivers: Vec<String>,
    storage: Arc<Storage>,
}

impl PodVolumes {
    pub(crate) fn new(snapshot: &Snapshot, pod: &PodInfo) -> Self {
        let storage = &snapshot.storage;
        let is_used =
            |driver: &&String| snapshot.gates.required_drivers && storage.csi_volumes(pod, driver).next().is_some();
        let mut claimed = Self {
            problem: None,
            is_taken: false,
            bound: Vec::new(),
            open: Vec::new(),
            held: BTreeSet::new(),
            required_drivers: storage.required_drivers.iter().filter(is_used).cloned().collect(),
            storage: Arc::clone(storage),
        };
        match storage.claims_of(pod) {
            Ok(claims) => {
                for claim in claims {
                    claimed.is_taken |= is_taken(snapshot, pod, claim);
                    claimed.note(storage, claim);
                }
            }
            Err(problem) => claimed.problem = Some(problem),
        }

        claimed.open.sort_by_cached_key(requested_bytes);
        if !claimed.open.is_empty() {
            claimed.held =
                storage.claims.values().filter_map(|claim| volume::held_by(claim)).map(str::to_owned).collect();
            claimed.held.extend(storage.assumed.volume_names().cloned());
        }
        claimed
    }

    fn note(&mut self, storage: &Storage, claim: &Claim) {
        let name = volume_name(claim);
        let class = storage.classes.get(volume::class_of(claim)).map(AsRef::as_ref);
        if let Some(found) = storage.volumes.get(name).filter(|found| volume::is_for(found, claim)) {
            self.bound.push(found.clone());
        } else if name.is_empty() && volume::waits_for_consumer(class) {
            self.open.push(claim.clone());
        } else {
            self.problem = Some(Reason::ClaimUnbound);
        }
    }

    /// The reasons of the first volume plugin that rejects the node, in upstream's order.
    pub(crate) fn refusals(&self, pod: &PodInfo, node: &NodeInfo) -> Vec<Reason> {
        if self.bound.is_empty() && self.open.is_empty() {
            return Vec::new();
        }

        if self.is_taken {
            return vec![Reason::ClaimInUse];
        }
        if let Some(driver) = self.required_drivers.iter().find(|driver| !self.storage.is_installed(driver, node)) {
            return vec![Reason::DriverMissing(driver.to_owned())];
        }
        if self.storage.exceeds_attach_limit(pod, node) {
            return vec![Reason::AttachLimit];
        }

        let mut reasons = Vec::new();
        if !self.bound.iter().all(|volume| is_accessible_from(volume, node)) {
            reasons.push(Reason::VolumeElsewhere);
        }
        reasons.extend(self.plan(node).err());
        if reasons.is_empty() && !self.bound.iter().all(|volume| is_in_zone(volume, node)) {
            reasons.push(Reason::VolumeZone);
        }
        reasons
    }

    /// A volume for every open claim.
    fn plan(&self, node: &NodeInfo) -> Result<Vec<VolumeStep>, Reason> {
        let mut free: Vec<&Volume> = Vec::new();
        if !self.open.is_empty() {
            let unheld = self.storage.volumes.iter().filter(|(name, _)| !self.held.contains(*name));
            free.extend(unheld.map(|(_, volume)| volume).filter(|volume| is_accessible_from(volume, node)));
        }

        let mut steps = Vec::new();
        for claim in &self.open {
            let found = match self.storage.reserved_for(claim) {
                Some(reserved) if is_accessible_from(reserved, node) => Some(reserved.clone()),
                Some(_) => return Err(Reason::NoVolume),
                None if self.storage.selected_node(claim).is_some() => None,
                None => volume::smallest(free.iter().copied(), claim).cloned(),
            };

            match found {
                Some(volume) => {
                    free.retain(|other| !Arc::ptr_eq(other, &volume));
                    steps.push(VolumeStep::Reserve { volume, claim: claim.clone() });
                }
                None => {
                    self.storage.check_provisioning(claim, node)?;
                    steps.push(VolumeStep::Order { claim: claim.clone() });
                }
            }
        }
        Ok(steps)
    }
}

/// Whether a volume that names a claim is the one to wait for. As upstream, access modes are left to the binder, so a wrong
/// one does not get the pod a new, empty volume.
fn is_reserved(found: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    if !volume::is_for(found, claim) {
        return false;
    }

    let mut any_mode = claim.clone();
    any_mode.spec.get_or_insert_default().access_modes = None;
    volume::mismatch(found, &any_mode).is_none()
}

/// Whether a volume can be used on a node.
fn is_accessible_from(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| {
        required.node_selector_terms.iter().any(|term| term_accepts(term, &node.name, &node.labels))
    })
}
