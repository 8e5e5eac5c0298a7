use super::*;
use crate::registry::Registry;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};
use xebec_proto::kms::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use xebec_proto::kms::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};

/// Keys and values (base64) that kube-apiserver 1.34.3 stored, one per provider, with [`KEY`] or through [`Plugin`].
const STOCK_VALUES: &str = include_str!("testdata/kube-apiserver-1.34.txt");
const KEY: &[u8] = b"0123456789abcdef0123456789abcdef";
const SECRET: &str = "/registry/secrets/default/a";
const OBJECT: Bytes = Bytes::from_static(b"k8s\0a secret value");

/// A KMS plugin that wraps a seed by reversing it. Its key ID is empty while it is down.
#[derive(Clone)]
struct Plugin(Arc<Mutex<&'static str>>);

impl Plugin {
    fn key_id(&self) -> Result<String, Status> {
        Some(self.0.lock().to_string()).filter(|id| !id.is_empty()).ok_or_else(|| Status::unavailable("down"))
    }

    /// Starts one; also its provider entry.
    fn start(directory: &tempfile::TempDir) -> (Self, Value) {
        let socket = directory.path().join("kms.sock");
        let connections = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket).unwrap());
        let plugin = Self(Arc::new(Mutex::new("key-1")));
        let service = KeyManagementServiceServer::new(plugin.clone());
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, connections));
        let endpoint = format!("unix://{}", socket.display());
        (plugin, json!({"kms": {"apiVersion": "v2", "name": "k", "endpoint": endpoint, "timeout": "1m"}}))
    }
}

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(StatusResponse { version: "v2".into(), healthz: "ok".into(), key_id: self.key_id()? }))
    }

    async fn decrypt(&self, request: Request<DecryptRequest>) -> Result<Response<DecryptResponse>, Status> {
        self.key_id()?;
        assert_eq!(request.get_ref().annotations["mock.example.com"], "1");
        Ok(Response::new(DecryptResponse { plaintext: request.get_ref().ciphertext.iter().rev().copied().collect() }))
    }

    async fn encrypt(&self, request: Request<EncryptRequest>) -> Result<Response<EncryptResponse>, Status> {
        Ok(Response::new(EncryptResponse {
            ciphertext: request.get_ref().plaintext.iter().rev().copied().collect(),
            key_id: self.key_id()?,
            annotations: [("mock.example.com".to_owned(), Bytes::from("1"))].into(),
        }))
    }
}

fn local(algorithm: &str, key: &[u8]) -> Value {
    json!({algorithm: {"keys": [{"name": "k", "secret": STANDARD.encode(key)}]}})
}

fn document(providers: &[Value]) -> Value {
    let resources = [json!({"resources": ["*.*"], "providers": providers})];
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources})
}

async fn encryption(providers: &[Value]) -> Encryption {
    let layout = KeyLayout::new("/registry", Registry::built_in().storage_paths());
    let encryption = Encryption { layout, ..Encryption::default() };
    encryption.reload(document(providers)).await.unwrap();
    encryption
}

/// The plaintext of a stored Secret, and whether it is stale.
async fn read(encryption: &Encryption, stored: &Bytes) -> Result<(Bytes, bool), super::EncryptionError> {
    encryption.decrypt(SECRET.as_bytes(), stored).await.map(|plaintext| (plaintext.value, plaintext.is_stale))
}

#[tokio::test]
async fn values_of_a_stock_api_server_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let providers = [local("aescbc", KEY), local("aesgcm", KEY), local("secretbox", KEY), Plugin::start(&directory).1];
    let encryption = encryption(&providers).await;
    let mut kinds = Vec::new();
    for (key, stored) in STOCK_VALUES.lines().map(|line| line.split_once(' ').unwrap()) {
        let plaintext = encryption.decrypt(key.as_bytes(), &STANDARD.decode(stored).unwrap().into()).await.unwrap();
        let object = xebec_api::codec::decode_any(&plaintext.value).unwrap();
        assert_eq!(object["metadata"]["name"], "stock");
        kinds.push(object["kind"].clone());
    }
    assert_eq!(kinds, ["ConfigMap", "LimitRange", "Secret", "ServiceAccount"]);
}

#[tokio::test]
async fn every_cipher_reads_its_own_values_and_rejects_a_wrong_key_or_a_truncated_value() {
    let ciphers = [("aescbc", 16), ("aescbc", 24), ("aescbc", 32), ("aesgcm", 16), ("aesgcm", 32), ("secretbox", 32)];
    for (algorithm, key_bytes) in ciphers {
        let own = encryption(&[local(algorithm, &KEY[..key_bytes])]).await;
        let stored = own.encrypt(SECRET, &OBJECT).unwrap();
        assert!(stored.starts_with(format!("k8s:enc:{algorithm}:v1:k:").as_bytes()));
        assert_ne!(own.encrypt(SECRET, &OBJECT).unwrap(), stored, "{algorithm}: the nonce is fresh");
        assert_eq!(read(&own, &stored).await, Ok((OBJECT, false)));
        assert!(read(&encryption(&[local(algorithm, &[7; 32])]).await, &stored).await.is_err(), "{algorithm}");
        for length in 0..stored.len() {
            assert!(read(&own, &stored.slice(..length)).await.is_err(), "{algorithm} {length}");
        }
    }
}

#[tokio::test]
async fn a_value_needs_its_provider_and_is_stale_unless_that_is_the_first() {
    let gcm = local("aesgcm", KEY);
    let identity = json!({"identity": {}});
    let strict = encryption(std::slice::from_ref(&gcm)).await;
    let stored = strict.encrypt(SECRET, &OBJECT).unwrap();
    assert!(strict.decrypt(b"/registry/secrets/default/b", &stored).await.is_err(), "the key is authenticated");
    assert!(read(&strict, &OBJECT).await.unwrap_err().to_string().contains("identity provider"));
    assert!(read(&Encryption::default(), &stored).await.unwrap_err().to_string().contains("no matching prefix"));
    assert_eq!(read(&encryption(&[gcm.clone(), identity.clone()]).await, &OBJECT).await, Ok((OBJECT, true)));
    assert_eq!(read(&encryption(&[identity, gcm]).await, &stored).await, Ok((OBJECT, true)));
}

#[tokio::test]
async fn kms_keys_rotate_and_an_outage_is_an_error_for_unknown_seeds_only() {
    let directory = tempfile::tempdir().unwrap();
    let (plugin, provider) = Plugin::start(&directory);
    let providers = [provider];
    let writer = encryption(&providers).await;
    let other = encryption(&providers).await;
    let probe = async || writer.providers.load_full().kms()[0].probe().await;
    let old = writer.encrypt(SECRET, &OBJECT).unwrap();
    assert_eq!(read(&other, &old).await, Ok((OBJECT, false)));

    *plugin.0.lock() = "key-2";
    probe().await;
    let new = writer.encrypt(SECRET, &OBJECT).unwrap();
    assert_eq!([read(&writer, &old).await, read(&writer, &new).await], [Ok((OBJECT, true)), Ok((OBJECT, false))]);

    *plugin.0.lock() = "";
    probe().await;
    assert_eq!(writer.kms_health(), Some(false));
    assert_eq!(read(&writer, &new).await, Ok((OBJECT, false)));
    assert!(read(&other, &new).await.unwrap_err().to_string().contains("KMS Decrypt failed: down"));
    assert!(other.reload(document(&providers)).await.unwrap_err().contains("KMS Status failed: down"));
}
