//! The trust bundles and pod certificates of one projected volume: the shell around `xebec_node_core`'s `pod_certificate`.
//!
//! The volume's task calls [`VolumeCertificates::refresh`] before each write of its files, at least once a minute, and when
//! [`VolumeCertificates::changed`] returns. An error leaves the files as they are, so a pod keeps its certificate across a restart
//! of the agent until a new one is issued.
//!
//! - The node watches ClusterTrustBundles only while a volume projects one, and its PodCertificateRequests only while one is pending.
//! - Private keys are only in memory and in the volume's tmpfs.

use std::{borrow::Cow, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        certificates::v1beta1::{ClusterTrustBundle, PodCertificateRequestStatus},
        core::v1::{Pod, PodCertificateProjection, ServiceAccount, Volume},
    },
};
use kube::{
    Resource,
    api::{Api, ObjectMeta, PostParams},
};
use serde::Deserialize;
use tokio::time::{Instant, timeout, timeout_at};
use xebec_client::{Cache, EventType, ObjectKey};
use xebec_node_core::{
    certificate_files::{self, Certificates},
    pod,
    pod_certificate::{self, Action, Issuance, JITTER_MAX, NotIssued, Requester},
};

use super::{
    Kubelet,
    pod_key::{KeyError, PodKey},
    shared_watch::{SharedWatch, Subscription},
};

/// Time for an API request, and for the first list of bundles.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for a signer to issue a volume's first certificates before the volume is reported as failed.
const SIGNER_TIMEOUT: Duration = Duration::from_secs(10);

/// The watches that the volumes of a node share.
#[derive(Default)]
pub(super) struct CertificateWatches {
    bundles: SharedWatch<ClusterTrustBundle>,
    requests: SharedWatch<PodCertificateRequest>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("the kubelet has no API server")]
    NoClient,
    #[error("the Node is not registered yet")]
    NoNode,
    #[error("no response for {0} within {limit:?}", limit = REQUEST_TIMEOUT)]
    Timeout(&'static str),
    #[error("{}", xebec_client::error_text::server_message(.0))]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    NotIssued(#[from] NotIssued),
}

pub(super) struct VolumeCertificates {
    kubelet: Arc<Kubelet>,
    has_bundles: bool,
    bundles: Option<Subscription<ClusterTrustBundle>>,
    requests: Requests,
}

/// The `podCertificate` sources of a volume.
struct Requests {
    namespace: String,
    sources: Vec<(PodCertificateProjection, Issuance)>,
    /// Held while a request is pending.
    watch: Option<Subscription<PodCertificateRequest>>,
}

impl VolumeCertificates {
    pub(super) fn new(kubelet: Arc<Kubelet>, pod: &Pod, volume: &Volume) -> Self {
        let sources = certificate_files::pod_certificates(volume).map(|source| (source.clone(), Issuance::default()));
        Self {
            kubelet,
            has_bundles: certificate_files::trust_bundles(volume).next().is_some(),
            bundles: None,
            requests: Requests { namespace: pod::namespace(pod).to_owned(), sources: sources.collect(), watch: None },
        }
    }

    /// Requests the certificates that are due, and returns what the volume's files are made from now.
    pub(super) async fn refresh(&mut self, pod: &Pod) -> Result<Certificates, CertificateError> {
        let mut certificates = Certificates::default();
        if !self.has_bundles && self.requests.sources.is_empty() {
            return Ok(certificates);
        }
        let client = self.kubelet.settings.client.clone().ok_or(CertificateError::NoClient)?;

        self.requests.advance(&self.kubelet, &client, pod).await;
        let deadline = Instant::now() + SIGNER_TIMEOUT;
        while self.requests.awaits_first() && timeout_at(deadline, self.requests.decided()).await.is_ok() {
            self.requests.advance(&self.kubelet, &client, pod).await;
        }

        if self.has_bundles {
            let shared = &self.kubelet.certificate_watches.bundles;
            let bundles = self.bundles.get_or_insert_with(|| shared.subscribe(Cache::builder(Api::all(client))));
            let synced = timeout(REQUEST_TIMEOUT, bundles.cache().synced()).await;
            certificates.bundles = bundles.list();
            synced.map_err(|_| CertificateError::Timeout("clustertrustbundles"))?;
        }

        for (_, issuance) in &self.requests.sources {
            certificates.credentials.push(issuance.credentials()?.clone());
        }
        Ok(certificates)
    }

    /// Waits until a bundle has changed, or a signer has decided.
    pub(super) async fn changed(&mut self) {
        let Some(bundles) = &mut self.bundles else { return self.requests.decided().await };
        tokio::select! {
            () = bundles.changed() => {}
            () = self.requests.decided() => {}
        }
    }
}

impl Requests {
    async fn advance(&mut self, kubelet: &Kubelet, client: &kube::Client, pod: &Pod) {
        for (source, issuance) in &mut self.sources {
            let status = self.watch.as_ref().and_then(|watch| status(watch.cache(), &self.namespace, issuance));
            let jitter = SignedDuration::from_secs(rand::random_range(0..JITTER_MAX.as_secs()));
            let now = kubelet.settings.clock.now();

            for action in issuance.step(status.as_ref(), now, jitter) {
                match action {
                    Action::Warn(reason, message) => kubelet.event(pod, None, EventType::Warning, reason, message),
                    Action::CreateRequest => {
                        let created = create(kubelet, client, pod, source).await;
                        note_creation(issuance, pod, created, kubelet.settings.clock.now());
                    }
                }
            }
        }

        if self.sources.iter().all(|(_, issuance)| issuance.pending().is_none()) {
            self.watch = None;
        } else if self.watch.is_none() {
            let own = format!("spec.nodeName={}", kubelet.settings.node_name);
            let builder = Cache::builder(Api::<PodCertificateRequest>::all(client.clone())).fields(&own);
            self.watch = Some(kubelet.certificate_watches.requests.subscribe(builder));
        }
    }

    /// Whether a source without credentials waits for its signer.
    fn awaits_first(&self) -> bool {
        self.sources.iter().any(|(_, issuance)| issuance.pending().is_some() && issuance.credentials().is_err())
    }

    /// Waits until a pending request is issued, denied or failed.
    async fn decided(&mut self) {
        let Some(watch) = &mut self.watch else { return std::future::pending().await };
        loop {
            for (_, issuance) in &self.sources {
                let status = status(watch.cache(), &self.namespace, issuance);
                if status.as_ref().and_then(pod_certificate::decision).is_some() {
                    return;
                }
            }
            watch.changed().await;
        }
    }
}

/// The status of a source's pending request, if the watch shows that request.
fn status(
    requests: &Cache<PodCertificateRequest>,
    namespace: &str,
    issuance: &Issuance,
) -> Option<PodCertificateRequestStatus> {
    let request = requests.get(&ObjectKey::new(namespace, issuance.pending()?))?;
    Some(request.status.clone().unwrap_or_default())
}

/// A request at the API server.
struct Created {
    name: String,
    key_pem: String,
}

async fn create(
    kubelet: &Kubelet,
    client: &kube::Client,
    pod: &Pod,
    source: &PodCertificateProjection,
) -> Result<Created, CertificateError> {
    let node_uid = kubelet.node().and_then(|node| node.metadata.uid.clone()).ok_or(CertificateError::NoNode)?;
    let accounts = Api::<ServiceAccount>::namespaced(client.clone(), pod::namespace(pod));
    let account = timeout(REQUEST_TIMEOUT, accounts.get(pod_certificate::service_account(pod))).await;
    let account = account.map_err(|_| CertificateError::Timeout("serviceaccounts"))??;
    let requester = Requester { service_account_uid: account.metadata.uid.unwrap_or_default(), node_uid };

    // Without a timeout: a slow node would never finish an RSA key.
    let key = PodKey::generate(&source.key_type).await?;
    let body = pod_certificate::request(pod, source, &requester, key.stub_request).to_string();

    let url = kube::core::Request::new(PodCertificateRequest::url_path(&(), Some(pod::namespace(pod))));
    let request = url.create(&PostParams::default(), body.into_bytes()).map_err(kube::Error::BuildRequest)?;
    let created = timeout(REQUEST_TIMEOUT, client.request::<PodCertificateRequest>(request)).await;
    let created = created.map_err(|_| CertificateError::Timeout("podcertificaterequests"))??;
    Ok(Created { name: created.metadata.name.unwrap_or_default(), key_pem: key.pem })
}

fn note_creation(issuance: &mut Issuance, pod: &Pod, created: Result<Created, CertificateError>, now: Timestamp) {
    match created {
        Ok(Created { name, key_pem }) => issuance.created(name, key_pem, now),
        Err(error) => {
            // Without credentials the volume fails, and its task reports the error.
            if issuance.credentials().is_ok() {
                tracing::warn!(pod = pod::name(pod), namespace = pod::namespace(pod), %error, "failed to refresh a pod certificate; retrying");
            }
            issuance.creation_failed(error.to_string(), now);
        }
    }
}

/// What the node reads of a `certificates.k8s.io/v1` PodCertificateRequest. k8s-openapi has only v1beta1, with the same status.
#[derive(Clone, Debug, Deserialize)]
struct PodCertificateRequest {
    metadata: ObjectMeta,
    status: Option<PodCertificateRequestStatus>,
}

impl Resource for PodCertificateRequest {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        "PodCertificateRequest".into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        "certificates.k8s.io".into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        "podcertificaterequests".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use parking_lot::Mutex;
    use serde_json::{Value, from_value, json};
    use tokio_util::sync::CancellationToken;
    use xebec_node_core::pem;

    use super::*;
    use crate::{
        fake_api::FakeApi, hollow::HollowRuntime, kubelet::Settings, objects::NoObjects, volumes::HollowVolumes,
    };

    const WAIT_MAX: Duration = Duration::from_secs(60);

    fn pod() -> Pod {
        let metadata = json!({"namespace": "d", "name": "p", "uid": "pod-uid"});
        from_value(json!({"metadata": metadata, "spec": {"nodeName": "n", "containers": []}})).unwrap()
    }

    fn volume_with(source: Value, client: kube::Client) -> VolumeCertificates {
        let node: Node = from_value(json!({"metadata": {"name": "n", "uid": "node-uid"}})).unwrap();
        let settings = Settings::new(
            "n".into(),
            [127, 0, 0, 1].into(),
            "/nonexistent".into(),
            Arc::new(HollowRuntime::default()),
            Arc::new(HollowVolumes),
            Arc::new(NoObjects),
        );
        let settings = Settings { client: Some(client), nodes: Some(Cache::fixed([node])), ..settings };

        let volume: Volume = from_value(json!({"name": "v", "projected": {"sources": [source]}})).unwrap();
        VolumeCertificates::new(Kubelet::start(settings, CancellationToken::new()), &pod(), &volume)
    }

    /// Sends an object through the first watch, once there is one.
    async fn send(api: &Mutex<FakeApi>, object: Value) {
        while api.lock().watches.is_empty() {
            tokio::task::yield_now().await;
        }
        let event = json!({"type": "ADDED", "object": object});
        api.lock().watches[0].send(Ok(format!("{event}\n"))).unwrap();
    }

    #[tokio::test]
    async fn a_request_names_its_pod_and_is_watched_until_it_is_issued() {
        let (api, client) = FakeApi::start();
        let metadata = json!({"namespace": "d", "name": "req-1", "resourceVersion": "2"});
        let requests = "/apis/certificates.k8s.io/v1/namespaces/d/podcertificaterequests";
        api.lock().objects.insert(requests.into(), json!({"metadata": metadata}));
        let account = json!({"metadata": {"uid": "account-uid"}});
        api.lock().objects.insert("/api/v1/namespaces/d/serviceaccounts/default".into(), account);
        let mut volume = volume_with(json!({"podCertificate": {"signerName": "a/b", "keyType": "ED25519"}}), client);

        let chain = pem::encode("CERTIFICATE", b"leaf");
        let issued = json!({"type": "Issued", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let status = json!({"conditions": [issued], "certificateChain": chain});
        let pod = pod();
        let signer = send(&api, json!({"metadata": metadata, "status": status}));
        let both = async { tokio::join!(volume.refresh(&pod), signer) };
        let (refreshed, ()) = timeout(WAIT_MAX, both).await.unwrap();

        assert_eq!(refreshed.unwrap().credentials[0].chain, chain);
        let request = api.lock().writes.remove(0);
        assert_eq!(request["metadata"]["ownerReferences"][0]["uid"], "pod-uid");
        assert_eq!(request["spec"]["serviceAccountUID"], "account-uid");
        assert_eq!(request["spec"]["nodeUID"], "node-uid");

        let watch = api.lock().watches.remove(0);
        timeout(WAIT_MAX, watch.closed()).await.unwrap();
    }

    #[tokio::test]
    async fn bundles_are_watched_as_long_as_a_volume_has_one() {
        let (api, client) = FakeApi::start();
        let path = "/apis/certificates.k8s.io/v1beta1/clustertrustbundles";
        api.lock().objects.insert(path.into(), json!({"metadata": {"resourceVersion": "1"}, "items": []}));
        let mut volume = volume_with(json!({"clusterTrustBundle": {"name": "b", "path": "ca"}}), client);
        assert!(volume.refresh(&pod()).await.unwrap().bundles.is_empty());

        let bundle = json!({"metadata": {"name": "b", "resourceVersion": "2"}, "spec": {"trustBundle": ""}});
        timeout(WAIT_MAX, send(&api, bundle)).await.unwrap();
        timeout(WAIT_MAX, volume.changed()).await.unwrap();
        assert_eq!(volume.refresh(&pod()).await.unwrap().bundles.len(), 1);

        drop(volume);
        let watch = api.lock().watches.remove(0);
        timeout(WAIT_MAX, watch.closed()).await.unwrap();
    }
}
