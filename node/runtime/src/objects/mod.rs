//! ConfigMaps, Secrets and ServiceAccount tokens for pods.

mod api;
mod tokens;
mod watches;

use std::collections::BTreeMap;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, PersistentVolume, Pod, ServiceAccount, Volume};
use tokio::sync::watch;
use xebec_node_core::{
    env::Objects,
    files::{ProjectedToken, projected_tokens},
    pod,
};

pub use self::api::ApiObjects;

const NO_API_SERVER: &str = "the kubelet has no API server";

/// Tokens by their projections.
pub type Tokens = BTreeMap<ProjectedToken, String>;

/// Why an object is unavailable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ObjectError {
    /// The API server rejected the request, or did not respond.
    #[error("failed to get {what}: {reason}")]
    Api {
        /// The requested object.
        what: String,
        /// What came.
        reason: String,
    },
}

impl ObjectError {
    fn new(what: &str, reason: impl ToString) -> Self {
        Self::Api { what: what.to_owned(), reason: reason.to_string() }
    }
}

/// What one volume is made from.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct VolumeObjects {
    /// At least its ConfigMaps, Secrets and PersistentVolume.
    pub objects: Objects,
    /// At least its tokens.
    pub tokens: Tokens,
    /// The PersistentVolume of its claim.
    pub persistent: Option<PersistentVolume>,
}

impl VolumeObjects {
    pub(crate) fn select(pod: &Pod, volume: &Volume, objects: Objects, tokens: Tokens) -> Self {
        let spec = pod::claim_name(pod, volume).and_then(|claim| objects.volumes.get(&claim).cloned());
        Self {
            objects,
            tokens,
            persistent: spec.map(|spec| PersistentVolume { spec: Some(spec), ..Default::default() }),
        }
    }
}

/// Where the objects pods refer to come from.
#[async_trait]
pub trait ObjectSource: Send + Sync + 'static {
    /// Data of every ConfigMap and Secret the pod refers to; those that do not exist are left out.
    async fn objects(&self, pod: &Pod) -> Result<Objects, ObjectError>;
    /// Every token the pod's volumes ask for.
    async fn tokens(&self, pod: &Pod) -> Result<Tokens, ObjectError>;
    /// The data of one of the pod's `imagePullSecrets`, if it exists.
    async fn pull_secret(&self, pod: &Pod, name: &str) -> Result<Option<BTreeMap<String, Vec<u8>>>, ObjectError> {
        Ok(self.objects(pod).await?.secrets.remove(name))
    }
    /// The UID of one of the pod's `imagePullSecrets`, which stays when its credentials are rotated.
    async fn pull_secret_uid(&self, _pod: &Pod, _name: &str) -> Option<String> {
        None
    }
    /// The pod's ServiceAccount.
    async fn service_account(&self, _pod: &Pod) -> Result<ServiceAccount, ObjectError> {
        Err(ObjectError::new("the pod's serviceaccount", NO_API_SERVER))
    }
    /// One token of the pod's ServiceAccount that is bound to the pod, whether or not a volume asks for it.
    async fn token(&self, _pod: &Pod, _projection: &ProjectedToken) -> Result<String, ObjectError> {
        Err(ObjectError::new("a token of the pod's serviceaccount", NO_API_SERVER))
    }
    /// At least the objects of one container's environment.
    async fn for_container(&self, pod: &Pod, _container: &Container) -> Result<Objects, ObjectError> {
        self.objects(pod).await
    }
    /// At least the objects of one volume.
    async fn for_volume(&self, pod: &Pod, volume: &Volume) -> Result<VolumeObjects, ObjectError> {
        Ok(VolumeObjects::select(pod, volume, self.objects(pod).await?, self.tokens(pod).await?))
    }
    /// Signals each change of an object that was read for the pod. By default the channel is closed.
    fn changes(&self, _pod_uid: &str) -> watch::Receiver<()> {
        watch::channel(()).1
    }
    /// Whether it reads from an API server. A hollow node sets up its pods' volumes only then.
    fn reads_api(&self) -> bool {
        false
    }
    /// Drops what was kept for a pod that has ended.
    fn release(&self, _pod_uid: &str) {}
    /// The CRI runtime handler of a RuntimeClass.
    async fn runtime_handler(&self, class: &str) -> Result<String, ObjectError> {
        Err(ObjectError::new(&format!("runtimeclass {class}"), NO_API_SERVER))
    }
}

/// No objects at all: hollow and standalone kubelets.
#[derive(Debug, Clone, Default)]
pub struct NoObjects;

#[async_trait]
impl ObjectSource for NoObjects {
    async fn objects(&self, _pod: &Pod) -> Result<Objects, ObjectError> {
        Ok(Objects::default())
    }

    async fn tokens(&self, pod: &Pod) -> Result<Tokens, ObjectError> {
        let volumes = pod::spec(pod).volumes.iter().flatten();
        Ok(volumes.flat_map(projected_tokens).map(|projection| (projection, String::new())).collect())
    }
}
