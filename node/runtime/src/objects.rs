//! ConfigMaps, Secrets and ServiceAccount tokens for pods.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, Secret, ServiceAccount},
    node::v1::RuntimeClass,
};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_node_core::{
    env::Objects,
    files::{ProjectedToken, projected_tokens},
    pod,
};

use crate::volumes::Tokens;

/// TTL of a fetched object: pods that start together share it, and an update shows at the next refresh.
const CACHE_TTL: Duration = Duration::from_secs(20);
/// Most objects remembered; beyond that, the oldest half goes.
const CACHE_ENTRIES_MAX: usize = 1_000;
/// A token is renewed after this part of its life (upstream's 80 %).
const RENEW_AFTER_PERCENT: i64 = 80;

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
    /// The CRI runtime handler of a RuntimeClass.
    async fn runtime_handler(&self, class: &str) -> Result<String, ObjectError> {
        Err(ObjectError::Api { what: format!("runtimeclass {class}"), reason: "the kubelet has no API server".into() })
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

type Data = BTreeMap<String, Vec<u8>>;

struct CachedObject {
    data: Option<Data>,
    at: Instant,
}

struct Token {
    text: String,
    renew_at: Timestamp,
}

/// Objects from the API server.
pub struct ApiObjects {
    client: kube::Client,
    objects: Mutex<HashMap<(bool, String, String), CachedObject>>,
    tokens: Mutex<HashMap<(String, ProjectedToken), Token>>,
    /// By the pod's UID and the claim's name: a claim keeps its volume as long as a pod uses it.
    volumes: Mutex<HashMap<(String, String), PersistentVolumeSpec>>,
}

impl ApiObjects {
    /// Reads through `client`.
    pub fn new(client: kube::Client) -> Self {
        Self { client, objects: Mutex::default(), tokens: Mutex::default(), volumes: Mutex::default() }
    }

    async fn data(&self, namespace: &str, secret: bool, name: &str) -> Result<Option<Data>, ObjectError> {
        let key = (secret, namespace.to_owned(), name.to_owned());
        if let Some(found) = self.objects.lock().get(&key).filter(|found| found.at.elapsed() < CACHE_TTL) {
            return Ok(found.data.clone());
        }
        let data = if secret {
            let api = Api::<Secret>::namespaced(self.client.clone(), namespace);
            api.get_opt(name).await.map(|found| found.map(secret_data))
        } else {
            let api = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
            api.get_opt(name).await.map(|found| found.map(config_map_data))
        };
        let kind = if secret { "secret" } else { "configmap" };
        let data = data.map_err(|error| ObjectError::Api {
            what: format!("{kind} {namespace}/{name}"),
            reason: error.to_string(),
        });
        let mut cache = self.objects.lock();
        match data {
            Ok(data) => {
                if cache.len() >= CACHE_ENTRIES_MAX {
                    cache.retain(|_, found| found.at.elapsed() < CACHE_TTL);
                }
                // A missing object is not cached, since the pod waits for it.
                if data.is_some() {
                    cache.insert(key, CachedObject { data: data.clone(), at: Instant::now() });
                }
                Ok(data)
            }
            // A pod keeps its objects while no master is reachable.
            Err(error) => cache.get(&key).map(|found| Ok(found.data.clone())).unwrap_or(Err(error)),
        }
    }

    /// The volume that a claim is bound to.
    async fn volume(&self, pod: &Pod, claim: &str, is_ephemeral: bool) -> Result<PersistentVolumeSpec, ObjectError> {
        let key = (pod::uid(pod).to_owned(), claim.to_owned());
        if let Some(known) = self.volumes.lock().get(&key) {
            return Ok(known.clone());
        }
        let namespace = pod::namespace(pod);
        let what = format!("the volume of persistentvolumeclaim {namespace}/{claim}");
        let failed = |reason: String| ObjectError::Api { what: what.clone(), reason };
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        let found = claims.get(claim).await.map_err(|error| failed(error.to_string()))?;
        if is_ephemeral && !xebec_api::typed::volume::is_ephemeral_of(&found, pod::uid(pod)) {
            return Err(failed("it was not created for this pod (pod is not owner)".to_owned()));
        }
        let is_bound = found.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        let name = found.spec.and_then(|spec| spec.volume_name).filter(|_| is_bound);
        let name = name.ok_or_else(|| failed("it is not bound yet".to_owned()))?;
        let volume = Api::<PersistentVolume>::all(self.client.clone()).get(&name).await;
        let spec = volume.map_err(|error| failed(error.to_string()))?.spec.unwrap_or_default();
        let mut volumes = self.volumes.lock();
        if volumes.len() >= CACHE_ENTRIES_MAX {
            volumes.clear();
        }
        volumes.insert(key, spec.clone());
        Ok(spec)
    }

    async fn token(&self, pod: &Pod, projection: &ProjectedToken) -> Result<String, ObjectError> {
        let key = (pod::uid(pod).to_owned(), projection.clone());
        let now = Timestamp::now();
        if let Some(token) = self.tokens.lock().get(&key).filter(|token| now < token.renew_at) {
            return Ok(token.text.clone());
        }
        let account = pod::spec(pod).service_account_name.clone().unwrap_or_else(|| "default".to_owned());
        let audiences = Some(projection.audience.clone()).filter(|audience| !audience.is_empty()).into_iter().collect();
        let request = TokenRequest {
            spec: TokenRequestSpec {
                audiences,
                expiration_seconds: Some(projection.expiration_seconds),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
            },
            ..Default::default()
        };
        let api = Api::<ServiceAccount>::namespaced(self.client.clone(), pod::namespace(pod));
        let answer = api.create_token_request(&account, &PostParams::default(), &request).await;
        let failed = |reason: String| ObjectError::Api {
            what: format!("a token of serviceaccount {}/{account}", pod::namespace(pod)),
            reason,
        };
        let status = match answer {
            Ok(answer) => answer.status.ok_or_else(|| failed("the response has no token".into())),
            Err(error) => Err(failed(error.to_string())),
        };
        let mut tokens = self.tokens.lock();
        let status = match status {
            Ok(status) => status,
            // Better an old token than no volume.
            Err(error) => return tokens.get(&key).map(|token| Ok(token.text.clone())).unwrap_or(Err(error)),
        };
        let lifetime = status.expiration_timestamp.0.duration_since(now);
        let renew_at = now.saturating_add(lifetime * i32::try_from(RENEW_AFTER_PERCENT).unwrap_or(80) / 100);
        tokens.retain(|_, token| now < token.renew_at);
        tokens.insert(key, Token { text: status.token.clone(), renew_at: renew_at.unwrap_or(now) });
        Ok(status.token)
    }
}

#[async_trait]
impl ObjectSource for ApiObjects {
    async fn pull_secret(&self, pod: &Pod, name: &str) -> Result<Option<Data>, ObjectError> {
        self.data(pod::namespace(pod), true, name).await
    }

    async fn runtime_handler(&self, class: &str) -> Result<String, ObjectError> {
        let found = Api::<RuntimeClass>::all(self.client.clone()).get(class).await;
        let failed =
            |error: kube::Error| ObjectError::Api { what: format!("runtimeclass {class}"), reason: error.to_string() };
        Ok(found.map_err(failed)?.handler)
    }

    async fn objects(&self, pod: &Pod) -> Result<Objects, ObjectError> {
        let mut objects = Objects::default();
        for (secret, name) in pod::references(pod) {
            if let Some(data) = self.data(pod::namespace(pod), secret, &name).await? {
                let list = if secret { &mut objects.secrets } else { &mut objects.config_maps };
                list.insert(name, data);
            }
        }
        for source in pod::spec(pod).volumes.iter().flatten() {
            let Some(claim) = pod::claim_name(pod, source) else { continue };
            let volume = self.volume(pod, &claim, source.ephemeral.is_some()).await?;
            objects.volumes.insert(claim, volume);
        }
        Ok(objects)
    }

    async fn tokens(&self, pod: &Pod) -> Result<Tokens, ObjectError> {
        let mut tokens = Tokens::new();
        for projection in pod::spec(pod).volumes.iter().flatten().flat_map(projected_tokens) {
            let text = self.token(pod, &projection).await?;
            tokens.insert(projection, text);
        }
        Ok(tokens)
    }
}

fn config_map_data(object: ConfigMap) -> Data {
    let text = object.data.unwrap_or_default().into_iter().map(|(key, value)| (key, value.into_bytes()));
    let binary = object.binary_data.unwrap_or_default().into_iter().map(|(key, value)| (key, value.0));
    text.chain(binary).collect()
}

fn secret_data(object: Secret) -> Data {
    object.data.unwrap_or_default().into_iter().map(|(key, value)| (key, value.0)).collect()
}
