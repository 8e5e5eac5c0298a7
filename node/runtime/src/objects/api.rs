//! The objects of pods, from the API server.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Container, PersistentVolume, PersistentVolumeClaim, Pod, Secret, ServiceAccount, Volume},
    node::v1::RuntimeClass,
};
use kube::Api;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::watch;
use xebec_client::{ObjectKey, error_text::server_message};
use xebec_node_core::{
    env::Objects,
    files::{ProjectedToken, projected_tokens},
    pod,
};

use super::{ObjectError, ObjectSource, Tokens, VolumeObjects, tokens::Token, watches::Watches};

/// Time for one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for a read that has a cached copy to fall back on.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Objects that are read at a time for one container or volume.
const READS_MAX: usize = 32;

type Data = BTreeMap<String, Vec<u8>>;

/// What is kept for one pod until it is released.
#[derive(Default)]
struct PodState {
    changes: watch::Sender<()>,
    tokens: HashMap<ProjectedToken, Token>,
    /// As last read, so that a container restarts from its private image while no master responds. A node may not watch it.
    service_account: Option<ServiceAccount>,
    /// By the claim's name: a claim keeps its volume as long as a pod uses it.
    volumes: HashMap<String, PersistentVolume>,
}

/// What a ConfigMap is read for. Its `binaryData` is only for files.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Variables,
    Files,
}

/// Objects from the API server.
pub struct ApiObjects {
    client: kube::Client,
    config_maps: Watches<ConfigMap>,
    secrets: Watches<Secret>,
    pods: Mutex<HashMap<String, PodState>>,
}

pub(super) async fn bounded<T>(
    what: &str,
    limit: Duration,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, ObjectError> {
    match tokio::time::timeout(limit, request).await {
        Ok(response) => response.map_err(|error| ObjectError::new(what, server_message(&error))),
        Err(_) => Err(ObjectError::new(what, format!("no response within {limit:?}"))),
    }
}

impl ApiObjects {
    /// Reads through `client`, which should have a connection of its own: each object in use takes one of its streams.
    pub fn new(client: kube::Client) -> Self {
        Self::with_overflow(client.clone(), client)
    }

    /// Reads through `client`. Its master has sent the pod, and so authorizes the pod's objects sooner than another would. Watches
    /// that would take too many of its streams use `overflow`.
    pub(crate) fn with_overflow(client: kube::Client, overflow: kube::Client) -> Self {
        Self {
            config_maps: Watches::new(client.clone(), overflow.clone()),
            secrets: Watches::new(client.clone(), overflow),
            client,
            pods: Mutex::default(),
        }
    }

    fn state(&self, pod_uid: &str) -> MappedMutexGuard<'_, PodState> {
        MutexGuard::map(self.pods.lock(), |pods| pods.entry(pod_uid.to_owned()).or_default())
    }

    async fn secret(&self, pod: &Pod, name: &str) -> Result<Option<Arc<Secret>>, ObjectError> {
        let changes = self.state(pod::uid(pod)).changes.clone();
        self.secrets.get(&ObjectKey::new(pod::namespace(pod), name), pod::uid(pod), changes).await
    }

    async fn secret_data(&self, pod: &Pod, name: &str) -> Result<Option<Data>, ObjectError> {
        let Some(secret) = self.secret(pod, name).await? else { return Ok(None) };
        Ok(Some(secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())).collect()))
    }

    async fn config_map_data(&self, pod: &Pod, name: &str, purpose: Purpose) -> Result<Option<Data>, ObjectError> {
        let changes = self.state(pod::uid(pod)).changes.clone();
        let key = ObjectKey::new(pod::namespace(pod), name);
        let Some(map) = self.config_maps.get(&key, pod::uid(pod), changes).await? else { return Ok(None) };

        let mut data: Data =
            map.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone().into())).collect();
        if purpose == Purpose::Files {
            data.extend(map.binary_data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())));
        }
        Ok(Some(data))
    }

    async fn read(
        &self,
        pod: &Pod,
        references: BTreeSet<(bool, String)>,
        purpose: Purpose,
    ) -> Result<Objects, ObjectError> {
        let reads = stream::iter(references).map(|(is_secret, name)| async move {
            let data = if is_secret {
                self.secret_data(pod, &name).await
            } else {
                self.config_map_data(pod, &name, purpose).await
            };
            (is_secret, name, data)
        });
        let mut reads = reads.buffered(READS_MAX);

        let mut objects = Objects::default();
        while let Some((is_secret, name, data)) = reads.next().await {
            let of_kind = if is_secret { &mut objects.secrets } else { &mut objects.config_maps };
            of_kind.extend(data?.map(|data| (name, data)));
        }
        Ok(objects)
    }

    async fn bound_volume(&self, pod: &Pod, volume: &Volume) -> Result<Option<PersistentVolume>, ObjectError> {
        let Some(claim_name) = pod::claim_name(pod, volume) else { return Ok(None) };
        if let Some(known) = self.state(pod::uid(pod)).volumes.get(&claim_name) {
            return Ok(Some(known.clone()));
        }

        let what = format!("the volume of persistentvolumeclaim {}/{claim_name}", pod::namespace(pod));
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), pod::namespace(pod));
        let claim = bounded(&what, REQUEST_TIMEOUT, claims.get(&claim_name)).await?;
        if volume.ephemeral.is_some() && !xebec_api::typed::volume::is_ephemeral_of(&claim, pod::uid(pod)) {
            return Err(ObjectError::new(&what, "it was not created for this pod (pod is not owner)"));
        }
        let is_bound = claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
        let name = match claim.spec.and_then(|spec| spec.volume_name) {
            Some(name) if is_bound => name,
            _ => return Err(ObjectError::new(&what, "it is not bound yet")),
        };

        let bound =
            bounded(&what, REQUEST_TIMEOUT, Api::<PersistentVolume>::all(self.client.clone()).get(&name)).await?;
        if bound.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref()) != claim.metadata.uid.as_ref() {
            return Err(ObjectError::new(&what, format!("persistentvolume {name} is not bound to this claim")));
        }
        self.state(pod::uid(pod)).volumes.insert(claim_name, bound.clone());
        Ok(Some(bound))
    }

    async fn volume_tokens(&self, pod: &Pod, volume: &Volume) -> Result<Tokens, ObjectError> {
        let mut tokens = Tokens::new();
        for projection in projected_tokens(volume) {
            let token = self.token(pod, &projection).await?;
            tokens.insert(projection, token);
        }
        Ok(tokens)
    }
}

#[async_trait]
impl ObjectSource for ApiObjects {
    async fn objects(&self, pod: &Pod) -> Result<Objects, ObjectError> {
        let mut objects = self.read(pod, pod::references(pod), Purpose::Files).await?;
        for volume in pod::spec(pod).volumes.iter().flatten() {
            let spec = self.bound_volume(pod, volume).await?.and_then(|bound| bound.spec);
            objects.volumes.extend(pod::claim_name(pod, volume).zip(spec));
        }
        Ok(objects)
    }

    async fn tokens(&self, pod: &Pod) -> Result<Tokens, ObjectError> {
        let mut tokens = Tokens::new();
        for volume in pod::spec(pod).volumes.iter().flatten() {
            tokens.extend(self.volume_tokens(pod, volume).await?);
        }
        Ok(tokens)
    }

    async fn pull_secret(&self, pod: &Pod, name: &str) -> Result<Option<Data>, ObjectError> {
        self.secret_data(pod, name).await
    }

    async fn pull_secret_uid(&self, pod: &Pod, name: &str) -> Option<String> {
        self.secret(pod, name).await.ok()??.metadata.uid.clone()
    }

    async fn service_account(&self, pod: &Pod) -> Result<ServiceAccount, ObjectError> {
        let name = pod::service_account_name(pod).unwrap_or("default");
        let what = format!("serviceaccount {}/{name}", pod::namespace(pod));
        let known = self.state(pod::uid(pod)).service_account.clone();

        let api = Api::<ServiceAccount>::namespaced(self.client.clone(), pod::namespace(pod));
        let limit = if known.is_some() { CONFIRM_TIMEOUT } else { REQUEST_TIMEOUT };
        let current = match bounded(&what, limit, api.get_opt(name)).await {
            Ok(current) => current,
            Err(error) => return known.ok_or(error),
        };

        let mut state = self.state(pod::uid(pod));
        // The tokens of a deleted account must not speak for the one that has its name now.
        let current_uid = current.as_ref().and_then(|account| account.metadata.uid.as_ref());
        if known.is_some_and(|known| known.metadata.uid.as_ref() != current_uid) {
            state.tokens.clear();
        }
        state.service_account.clone_from(&current);
        current.ok_or_else(|| ObjectError::new(&what, "not found"))
    }

    async fn token(&self, pod: &Pod, projection: &ProjectedToken) -> Result<String, ObjectError> {
        let known = self.state(pod::uid(pod)).tokens.get(projection).cloned();
        let token = match known {
            Some(token) if token.is_fresh(Timestamp::now()) => token,
            _ => Token::request(&self.client, pod, projection).await?,
        };
        self.state(pod::uid(pod)).tokens.insert(projection.clone(), token.clone());
        Ok(token.text)
    }

    async fn for_container(&self, pod: &Pod, container: &Container) -> Result<Objects, ObjectError> {
        self.read(pod, pod::container_references(container), Purpose::Variables).await
    }

    async fn for_volume(&self, pod: &Pod, volume: &Volume) -> Result<VolumeObjects, ObjectError> {
        let objects = self.read(pod, pod::volume_references(volume), Purpose::Files);
        let (mut objects, tokens) = tokio::try_join!(objects, self.volume_tokens(pod, volume))?;
        let persistent = self.bound_volume(pod, volume).await?;
        objects
            .volumes
            .extend(pod::claim_name(pod, volume).zip(persistent.as_ref().and_then(|bound| bound.spec.clone())));
        Ok(VolumeObjects { objects, tokens, persistent })
    }

    fn changes(&self, pod_uid: &str) -> watch::Receiver<()> {
        self.state(pod_uid).changes.subscribe()
    }

    fn reads_api(&self) -> bool {
        true
    }

    fn release(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
        self.config_maps.release(pod_uid);
        self.secrets.release(pod_uid);
    }

    async fn runtime_handler(&self, class: &str) -> Result<String, ObjectError> {
        let api = Api::<RuntimeClass>::all(self.client.clone());
        Ok(bounded(&format!("runtimeclass {class}"), REQUEST_TIMEOUT, api.get(class)).await?.handler)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::fake_api::FakeApi;

    const WAIT_MAX: Duration = Duration::from_secs(60);

    fn pod(uid: &str) -> Pod {
        from_value(json!({"metadata": {"namespace": "d", "uid": uid}})).unwrap()
    }

    #[tokio::test]
    async fn a_running_pod_follows_the_watch_and_a_new_one_does_not_wait_for_it() {
        let (api, client) = FakeApi::start();
        let store = |version: &str| {
            let metadata = json!({"namespace": "d", "name": "m", "resourceVersion": version});
            let object =
                json!({"metadata": metadata, "data": {"k": version}, "binaryData": {"not-a-variable": "AA=="}});
            api.lock().objects.insert("/api/v1/namespaces/d/configmaps/m".into(), object.clone());
            object
        };
        let objects = ApiObjects::new(client);
        let container = from_value(json!({"envFrom": [{"configMapRef": {"name": "m"}}]})).unwrap();
        let read = async |uid| {
            Vec::from_iter(
                objects.for_container(&pod(uid), &container).await.unwrap().config_maps["m"].values().cloned(),
            )
        };

        store("1");
        assert_eq!(read("running").await, [b"1"]);
        while api.lock().watches.is_empty() {
            tokio::task::yield_now().await;
        }
        let watch = api.lock().watches.remove(0);

        let updated = store("2");
        assert_eq!([read("running").await, read("new").await], [[b"1"], [b"2"]]);

        let mut changes = objects.changes("running");
        watch.send(Ok(format!(r#"{{"type": "MODIFIED", "object": {updated}}}"#) + "\n")).unwrap();
        tokio::time::timeout(WAIT_MAX, changes.changed()).await.unwrap().unwrap();
        assert_eq!(read("running").await, [b"2"]);

        objects.release("running");
        objects.release("new");
        tokio::time::timeout(WAIT_MAX, watch.closed()).await.unwrap();
    }

    #[tokio::test]
    async fn a_new_pod_takes_the_ca_bundle_from_the_watch() {
        let (api, client) = FakeApi::start();
        let path = "/api/v1/namespaces/d/configmaps/kube-root-ca.crt";
        let metadata = json!({"namespace": "d", "name": "kube-root-ca.crt", "resourceVersion": "1"});
        api.lock().objects.insert(path.into(), json!({"metadata": metadata, "data": {"ca.crt": "pem"}}));
        let objects = ApiObjects::new(client);
        let read = async |uid| objects.config_map_data(&pod(uid), "kube-root-ca.crt", Purpose::Files).await.unwrap();

        read("running").await.unwrap();
        while api.lock().watches.is_empty() {
            tokio::task::yield_now().await;
        }
        api.lock().objects.remove(path);

        assert_eq!(read("new").await.unwrap()["ca.crt"], b"pem");
    }

    #[tokio::test]
    async fn a_volume_that_is_bound_to_another_claim_is_not_used() {
        let (api, client) = FakeApi::start();
        let claim = json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}});
        api.lock().objects.insert("/api/v1/namespaces/d/persistentvolumeclaims/c".into(), claim);
        api.lock().objects.insert("/api/v1/persistentvolumes/pv".into(), json!({"spec": {"claimRef": {"uid": "old"}}}));

        let volume = from_value(json!({"persistentVolumeClaim": {"claimName": "c"}})).unwrap();
        let error = ApiObjects::new(client).bound_volume(&pod("p"), &volume).await.unwrap_err();
        assert!(error.to_string().ends_with("is not bound to this claim"));
    }

    #[tokio::test]
    async fn a_rejected_request_is_reported_without_a_dump_of_its_status() {
        let status = json!({"status": "Failure", "reason": "Forbidden", "code": 403, "message": "c is forbidden"});
        let rejected: kube::Result<()> = Err(kube::Error::Api(from_value(status).unwrap()));

        let what = "the volume of persistentvolumeclaim d/c";
        let error = bounded(what, WAIT_MAX, std::future::ready(rejected)).await.unwrap_err();

        assert_eq!(error.to_string(), "failed to get the volume of persistentvolumeclaim d/c: c is forbidden");
    }

    #[tokio::test]
    async fn a_pods_service_account_outlasts_failed_reads_but_not_its_deletion() {
        let (api, client) = FakeApi::start();
        let path = "/api/v1/namespaces/d/serviceaccounts/default";
        api.lock().objects.insert(path.into(), json!({"metadata": {"uid": "account"}}));
        let objects = ApiObjects::new(client);
        let exists_for = async |uid| objects.service_account(&pod(uid)).await.is_ok();
        assert!(exists_for("running").await);

        api.lock().forbids_all = true;
        assert_eq!([exists_for("running").await, exists_for("new").await], [true, false]);

        api.lock().forbids_all = false;
        api.lock().objects.remove(path);
        assert!(!exists_for("running").await);

        api.lock().forbids_all = true;
        assert!(!exists_for("running").await);
    }

    #[tokio::test]
    async fn a_token_is_bound_to_its_pod_and_kept_until_the_account_is_replaced() {
        let (api, client) = FakeApi::start();
        let path = "/api/v1/namespaces/d/serviceaccounts/default";
        let status = json!({"token": "jwt", "expirationTimestamp": "2100-01-01T00:00:00Z"});
        api.lock().objects.insert(format!("{path}/token"), json!({"spec": {"audiences": []}, "status": status}));
        let objects = ApiObjects::new(client);
        let projection = ProjectedToken { audience: "registry".into(), expiration_seconds: 3600 };

        for (uid, requests) in [("first", 1), ("first", 1), ("second", 2)] {
            api.lock().objects.insert(path.into(), json!({"metadata": {"uid": uid}}));
            objects.service_account(&pod("p")).await.unwrap();

            assert_eq!(objects.token(&pod("p"), &projection).await.unwrap(), "jwt");
            assert_eq!(api.lock().writes.len(), requests);
        }

        let spec = api.lock().writes[0]["spec"].clone();
        assert_eq!([&spec["audiences"][0], &spec["boundObjectRef"]["uid"]], ["registry", "p"]);
    }
}
