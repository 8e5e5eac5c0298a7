//! One volume of one pod, with all that is needed to set it up.

use std::{io, sync::Arc};

use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod, Volume};
use parking_lot::Mutex;
use xebec_client::EventType;
use xebec_node_core::{
    byte_budget::{BuildError, ByteBudget},
    certificate_files::{self, Certificates},
    env::{DownwardValues, Objects},
    files::{self, Files},
    pod,
    validate::path_component,
};

use super::{Mounts, VolumeError, Volumes, csi::DriverStats};
use crate::objects::{Tokens, VolumeObjects};

/// The argument of [`Volumes::set_up`].
pub struct VolumeRequest {
    /// The pod, with its allocated resources.
    pub pod: Arc<Pod>,
    /// The volume in its spec.
    pub volume: Volume,
    /// The objects that the volume refers to.
    pub sources: VolumeObjects,
    /// The content of a volume that is made of API objects.
    pub files: Option<Files>,
    pub(super) values: DownwardValues,
    /// Events for the pod, with their reasons and messages.
    pub(crate) events: Mutex<Vec<(EventType, &'static str, String)>>,
    /// Set with the volume, if its driver measures it.
    pub(crate) driver_stats: Mutex<Option<DriverStats>>,
}

impl VolumeRequest {
    pub(crate) fn new(pod: Arc<Pod>, volume: Volume, sources: VolumeObjects, values: DownwardValues) -> Self {
        Self { pod, volume, sources, values, files: None, events: Mutex::default(), driver_stats: Mutex::default() }
    }

    /// Computes [`Self::files`], with `pod` as the downward API shows it.
    pub(crate) fn render(
        &mut self,
        pod: &Pod,
        certificates: &Certificates,
        budget: &mut ByteBudget,
    ) -> Result<(), VolumeError> {
        let VolumeObjects { objects, tokens, .. } = &self.sources;
        self.files = files::volume_files(pod, &self.volume, objects, tokens, &self.values, budget).map_err(
            |error| match error {
                BuildError::Invalid(source) => VolumeError::Content { volume: self.volume.name.clone(), source },
                other => self.failed(io::Error::new(io::ErrorKind::FileTooLarge, other)),
            },
        )?;

        let rendered = certificate_files::render(pod, &self.volume, certificates, budget);
        let rendered = rendered.map_err(|error| self.failed(io::Error::other(error)))?;
        if let Some(files) = &mut self.files {
            files.extend(rendered);
        }
        Ok(())
    }

    pub(crate) fn failed(&self, source: io::Error) -> VolumeError {
        VolumeError::File { volume: self.volume.name.clone(), source }
    }

    pub(super) fn event(&self, kind: EventType, reason: &'static str, message: String) {
        self.events.lock().push((kind, reason, message));
    }

    pub(crate) fn persistent_spec(&self) -> Option<&PersistentVolumeSpec> {
        self.sources.persistent.as_ref()?.spec.as_ref()
    }

    pub(super) fn is_block(&self) -> bool {
        self.persistent_spec().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
    }

    pub(super) fn is_read_only_claim(&self) -> bool {
        self.volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true))
    }

    pub(super) fn fs_group(&self) -> Option<u32> {
        pod::spec(&self.pod).security_context.as_ref()?.fs_group?.try_into().ok()
    }

    /// The name of its directory. Backup tools and CSI drivers read the PersistentVolume's name from there.
    pub(crate) fn dir_name(&self) -> String {
        let own = &self.volume.name;
        let Some(persistent) = self.sources.persistent.as_ref().and_then(|bound| bound.metadata.name.as_ref()) else {
            return path_component(own).into_owned();
        };

        // The name may be taken by an inline volume, or by an earlier use of the claim, perhaps with another `readOnly`.
        let all = pod::spec(&self.pod).volumes.as_deref().unwrap_or_default();
        let claim = pod::claim_name(&self.pod, &self.volume);
        let is_taken =
            all.iter().any(|other| other.name == *persistent && (other.csi.is_some() || other.nfs.is_some()))
                || all
                    .iter()
                    .take_while(|other| other.name != *own)
                    .any(|other| pod::claim_name(&self.pod, other) == claim);
        path_component(&if is_taken { format!("{persistent}_{own}") } else { persistent.clone() }).into_owned()
    }
}

/// [`Volumes::mount`] in terms of [`Volumes::set_up`].
pub(super) async fn set_up_all(
    volumes: &dyn Volumes,
    pod: &Pod,
    objects: &Objects,
    tokens: &Tokens,
    values: &DownwardValues,
) -> Result<Mounts, VolumeError> {
    let shared = Arc::new(pod.clone());
    let mut budget = ByteBudget::new(ByteBudget::VOLUMES_BYTES_MAX);
    let mut mounts = Mounts::new();
    for volume in pod::spec(pod).volumes.iter().flatten() {
        let sources = VolumeObjects::select(pod, volume, objects.clone(), tokens.clone());
        let mut request = VolumeRequest::new(shared.clone(), volume.clone(), sources, values.clone());
        request.render(pod, &Certificates::default(), &mut budget)?;
        mounts.extend(volumes.set_up(Arc::new(request)).await?.map(|mounted| (volume.name.clone(), mounted)));
    }
    Ok(mounts)
}
