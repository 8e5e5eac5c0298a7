//! KMS v2 envelope encryption (KEP-3299).
//!
//! The server draws one seed per key encryption key, has the plugin wrap it, and stores the wrapped seed with every value.
//! Writes therefore need no RPC, and reads need one per seed.

use super::cipher::{Cipher, SEED_BYTES, random};
use super::error::ProviderError;
use parking_lot::Mutex;
use prost::Message as _;
use quick_cache::sync::Cache;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use xebec_apiserver_core::encryption::Algorithm;
use xebec_pki::TlsConnector;
use xebec_proto::kms::key_management_service_client::KeyManagementServiceClient;
use xebec_proto::kms::{DecryptRequest, DekSourceType, EncryptRequest, EncryptedObject, StatusRequest};

/// Interval of Status RPCs to a healthy plugin, and to one that failed.
const HEALTHY_PROBE_INTERVAL: Duration = Duration::from_secs(20);
const FAILED_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Writes fail this long after the last healthy Status: the key may have been revoked.
const WRITE_KEY_LIFETIME: Duration = Duration::from_secs(180);
/// Unwrapped seeds in memory. There is one per server start and key rotation.
const CACHED_SEEDS_MAX: usize = 4096;
/// Upstream's limits. A stock API server rejects a stored value beyond them.
const KEY_ID_BYTES_MAX: usize = 1024;
const WRAPPED_SEED_BYTES_MAX: usize = 1024;
const ANNOTATIONS_BYTES_MAX: usize = 32 * 1024;

/// One KMS provider.
pub(super) struct Kms {
    name: String,
    client: KeyManagementServiceClient<Channel>,
    timeout: Duration,
    state: Mutex<State>,
    /// By source type, key ID and wrapped seed.
    seeds: Cache<(i32, String, Vec<u8>), Arc<Cipher>>,
}

struct State {
    write_key: Option<Arc<WriteKey>>,
    write_key_expires: Instant,
    health: Result<(), ProviderError>,
    next_probe: Instant,
}

struct WriteKey {
    cipher: Arc<Cipher>,
    /// Every field but the data.
    envelope: EncryptedObject,
}

impl Kms {
    /// Connects when first used.
    pub(super) fn new(name: &str, socket: &str, timeout: Duration) -> Self {
        // The address of an abstract socket begins with a null byte.
        let socket = socket.strip_prefix("/@").map_or_else(|| socket.to_owned(), |name| format!("\0{name}"));
        let connector = TlsConnector::plaintext().through_socket(Path::new(&socket));
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector);

        let now = Instant::now();
        let state =
            State { write_key: None, write_key_expires: now, health: Err(ProviderError::NotProbed), next_probe: now };
        Self {
            name: name.to_owned(),
            client: KeyManagementServiceClient::new(channel),
            timeout,
            state: Mutex::new(state),
            seeds: Cache::new(CACHED_SEEDS_MAX),
        }
    }

    /// The result of the last probe.
    pub(super) fn health(&self) -> Result<(), ProviderError> {
        self.state
            .lock()
            .health
            .clone()
            .map_err(|error| ProviderError::Unhealthy { name: self.name.clone(), source: error.into() })
    }

    pub(super) fn is_probe_due(&self) -> bool {
        self.state.lock().next_probe <= Instant::now()
    }

    /// Asks for the plugin's status, and replaces the seed if its key has changed.
    pub(super) async fn probe(&self) {
        let result = self.current_write_key().await;

        let mut state = self.state.lock();
        let now = Instant::now();
        match result {
            Ok(key) => {
                let write_key_expires = now + WRITE_KEY_LIFETIME;
                let next_probe = now + HEALTHY_PROBE_INTERVAL;
                *state = State { write_key: Some(key), write_key_expires, health: Ok(()), next_probe };
            }
            Err(error) => {
                if state.health.as_ref().err() != Some(&error) {
                    tracing::error!(provider = self.name, %error, "KMS plugin is unhealthy");
                }
                state.health = Err(error);
                state.next_probe = now + FAILED_PROBE_INTERVAL;
            }
        }
    }

    async fn current_write_key(&self) -> Result<Arc<WriteKey>, ProviderError> {
        let status = self.call("Status", self.client.clone().status(StatusRequest {})).await?;
        if status.healthz != "ok" || !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(ProviderError::Status { health: status.healthz, version: status.version });
        }

        let known = self.state.lock().write_key.clone();
        if let Some(key) = known.filter(|key| key.envelope.key_id == status.key_id) {
            return Ok(key);
        }

        let seed = random::<SEED_BYTES>().ok_or(ProviderError::Cipher)?.to_vec();
        let request = EncryptRequest { plaintext: seed.clone().into(), uid: uuid::Uuid::new_v4().to_string() };
        let wrapped = self.call("Encrypt", self.client.clone().encrypt(request)).await?;
        if wrapped.key_id != status.key_id {
            return Err(ProviderError::KeyChanged);
        }

        let envelope = EncryptedObject {
            key_id: wrapped.key_id,
            encrypted_dek_source: wrapped.ciphertext,
            annotations: wrapped.annotations,
            encrypted_dek_source_type: DekSourceType::HkdfSha256XnonceAesGcmSeed.into(),
            ..EncryptedObject::default()
        };
        check_limits(&envelope)?;

        let cipher = Arc::new(Cipher::Seed(seed));
        self.seeds.insert(cache_key(&envelope), Arc::clone(&cipher));
        Ok(Arc::new(WriteKey { cipher, envelope }))
    }

    pub(super) fn encrypt(&self, key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, ProviderError> {
        let write_key = {
            let state = self.state.lock();
            if Instant::now() < state.write_key_expires { state.write_key.clone() } else { None }
        };
        let unavailable = || self.health().err().unwrap_or(ProviderError::WriteKeyExpired);
        let write_key = write_key.ok_or_else(unavailable)?;

        let encrypted_data = write_key.cipher.encrypt(key, plaintext).ok_or(ProviderError::Cipher)?.into();
        Ok(EncryptedObject { encrypted_data, ..write_key.envelope.clone() }.encode_to_vec())
    }

    /// The plaintext, and whether it was written under an earlier key.
    pub(super) async fn decrypt(&self, key: &[u8], stored: &[u8]) -> Result<(Vec<u8>, bool), ProviderError> {
        let object = EncryptedObject::decode(stored)?;
        check_limits(&object)?;

        let cipher = self.seeds.get_or_insert_async(&cache_key(&object), self.unwrap_seed(&object)).await?;
        let plaintext = cipher.decrypt(key, &object.encrypted_data).ok_or(ProviderError::Corrupt)?;

        let is_stale = self.state.lock().write_key.as_ref().is_some_and(|current| {
            current.envelope.key_id != object.key_id
                || current.envelope.encrypted_dek_source_type != object.encrypted_dek_source_type
        });
        Ok((plaintext, is_stale))
    }

    async fn unwrap_seed(&self, object: &EncryptedObject) -> Result<Arc<Cipher>, ProviderError> {
        let source_type = DekSourceType::try_from(object.encrypted_dek_source_type);
        let source_type = source_type.map_err(|_| ProviderError::UnknownKeyType)?;

        let request = DecryptRequest {
            ciphertext: object.encrypted_dek_source.clone(),
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: object.key_id.clone(),
            annotations: object.annotations.clone(),
        };
        let source = self.call("Decrypt", self.client.clone().decrypt(request)).await?.plaintext.to_vec();
        Ok(Arc::new(match source_type {
            DekSourceType::AesGcmKey => Cipher::Local(Algorithm::AesGcm, source),
            DekSourceType::HkdfSha256XnonceAesGcmSeed => Cipher::Seed(source),
        }))
    }

    async fn call<T>(
        &self,
        method: &'static str,
        response: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, ProviderError> {
        match tokio::time::timeout(self.timeout, response).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(ProviderError::Rpc { method, message: status.message().to_owned() }),
            Err(_) => Err(ProviderError::Timeout { method, after: self.timeout }),
        }
    }
}

fn cache_key(object: &EncryptedObject) -> (i32, String, Vec<u8>) {
    (object.encrypted_dek_source_type, object.key_id.clone(), object.encrypted_dek_source.to_vec())
}

fn check_limits(object: &EncryptedObject) -> Result<(), ProviderError> {
    let annotations: usize = object.annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
    let fields = [
        ("key ID", object.key_id.len(), 1..=KEY_ID_BYTES_MAX),
        ("wrapped key", object.encrypted_dek_source.len(), 1..=WRAPPED_SEED_BYTES_MAX),
        ("annotations", annotations, 0..=ANNOTATIONS_BYTES_MAX),
    ];
    match fields.into_iter().find(|(_, bytes, allowed)| !allowed.contains(bytes)) {
        Some((field, bytes, allowed)) => Err(ProviderError::Size { field, bytes, allowed }),
        None => Ok(()),
    }
}
