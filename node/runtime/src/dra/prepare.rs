//! Prepares and unprepares the claims of pods, and keeps them on disk.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::future::try_join_all;
use k8s_openapi::api::{
    core::v1::{Container, Pod},
    resource::v1::ResourceClaim,
};
use kube::Api;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    device_health::{self, ContainerHealth},
    pod,
    resource_claims::{self, Claim, Claims, Device, Reference},
};

use super::{DraError, drivers::Drivers};

/// The file in the data directory that keeps the claims.
const CHECKPOINT: &str = "resource-claims.json";

/// A node's DRA drivers, and the claims that they have prepared.
pub struct DynamicResources {
    pub(crate) drivers: Drivers,
    pub(super) client: kube::Client,
    checkpoint: PathBuf,
    claims: Mutex<Claims>,
    /// By claim UID, held across RPCs: one pod must not prepare a claim while another unprepares it.
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl DynamicResources {
    /// Loads the saved claims. An unreadable file is an error: without it, devices would stay prepared for ever.
    pub(crate) fn open(data_dir: &Path, client: kube::Client) -> io::Result<Self> {
        let checkpoint = data_dir.join(CHECKPOINT);
        let claims = match fs::read(&checkpoint) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Claims::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };

        let remedy = |error| io::Error::other(format!("{}: {error}; delete the file and reboot", checkpoint.display()));
        let claims = Mutex::new(claims.map_err(remedy)?);
        Ok(Self { drivers: Drivers::default(), client, checkpoint, claims, locks: Mutex::default() })
    }

    /// Has the drivers prepare all claims of a pod.
    pub(crate) async fn prepare(&self, pod: &Pod) -> Result<(), DraError> {
        for reference in resource_claims::references(pod)? {
            let claim = self.claim(pod, &reference).await?;
            let _exclusive = self.lock(&claim.uid).await;

            // Before the claim is recorded: a pod whose driver never came must not wait for it in order to be deleted.
            let drivers = try_join_all(claim.drivers.iter().map(|name| self.drivers.find(name))).await?;
            self.update(|claims| claims.add_user(&claim, pod::uid(pod)))??;
            if self.claims.lock().is_prepared(&claim.uid) {
                continue;
            }

            let mut devices = Vec::new();
            for driver in drivers {
                devices.extend(driver.prepare(&claim).await?);
            }
            self.update(|claims| claims.set_devices(&claim.uid, Some(devices)))?;
        }
        Ok(())
    }

    /// Has the drivers unprepare the claims of which a stopped pod was the last user.
    pub(crate) async fn unprepare(&self, pod_uid: &str) -> Result<(), DraError> {
        let used: Vec<Claim> = self.claims.lock().of_pod(pod_uid).cloned().collect();
        for claim in used {
            let _exclusive = self.lock(&claim.uid).await;
            if self.claims.lock().is_last_user(&claim.uid, pod_uid) {
                // After an RPC that fails halfway, a new user has to prepare it again.
                self.claims.lock().set_devices(&claim.uid, None);
                for driver in &claim.drivers {
                    self.drivers.find(driver).await?.unprepare(&claim).await?;
                }
            }
            self.update(|claims| claims.remove_user(&claim.uid, pod_uid))?;
        }
        Ok(())
    }

    /// The CDI devices of a container.
    pub(crate) async fn cdi_ids(&self, pod: &Pod, container: &Container) -> Result<Vec<String>, DraError> {
        // The sandbox may be one that a kubelet started.
        if self.devices(pod, container).is_none() {
            self.prepare(pod).await?;
        }

        let devices = self.devices(pod, container).unwrap_or_default().into_values().flatten();
        let mut seen = BTreeSet::new();
        Ok(devices.flat_map(|device| device.cdi_ids).filter(|id| seen.insert(id.clone())).collect())
    }

    /// See [`Claims::devices`].
    pub(crate) fn devices(&self, pod: &Pod, container: &Container) -> Option<BTreeMap<String, Vec<Device>>> {
        self.claims.lock().devices(pod, container)
    }

    pub(crate) fn health(&self, pod: &Pod, container: &Container) -> ContainerHealth {
        device_health::of_claims(&self.claims.lock(), pod, container, |device| self.drivers.health(device))
    }

    /// The UIDs of the pods that have claims to unprepare.
    pub(crate) fn users(&self) -> BTreeSet<String> {
        self.claims.lock().users()
    }

    /// A claim that is recorded for the pod needs no master: its allocation cannot change while the pod lives.
    async fn claim(&self, pod: &Pod, reference: &Reference<'_>) -> Result<Claim, DraError> {
        let recorded = self.claims.lock().of_pod(pod::uid(pod)).find(|claim| claim.name == reference.name).cloned();
        if let Some(claim) = recorded {
            return Ok(claim);
        }

        let api = Api::<ResourceClaim>::namespaced(self.client.clone(), pod::namespace(pod));
        let object =
            api.get(reference.name).await.map_err(|error| DraError::Api(reference.name.into(), error.into()))?;
        Ok(Claim::of(&object, pod, reference)?)
    }

    fn lock(&self, claim_uid: &str) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(claim_uid.to_owned()).or_default().clone().lock_owned()
    }

    fn update<T>(&self, change: impl FnOnce(&mut Claims) -> T) -> io::Result<T> {
        let mut claims = self.claims.lock();
        let result = change(&mut claims);
        write_atomically(&self.checkpoint, serde_json::to_vec(&*claims)?, 0o644)?;
        Ok(result)
    }
}
