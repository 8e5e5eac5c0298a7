//! Encryption at rest, in upstream's stored form. The store client applies it to every value that it writes or reads, so
//! caches and handlers see plaintext only.

mod cipher;
mod error;
mod key_layout;
mod kms;

pub use error::EncryptionError;
pub use key_layout::KeyLayout;

use crate::Error;
use crate::config_file::ConfigFile;
use arc_swap::ArcSwap;
use bytes::Bytes;
use cipher::Cipher;
use error::ProviderError;
use kms::Kms;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use xebec_apiserver_core::encryption::{EncryptionConfig, Provider};

/// What every encrypted value begins with.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// Interval at which KMS providers are checked for a probe that is due.
const PROBE_TICK: Duration = Duration::from_secs(1);

/// Flags of encryption at rest.
#[derive(Clone, Debug, Default, clap::Args, serde::Serialize)]
pub struct EncryptionFlags {
    /// EncryptionConfiguration file: which resources are encrypted in the store, and with which keys.
    #[arg(long)]
    pub encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when it changes.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set)]
    pub encryption_provider_config_automatic_reload: bool,
}

/// A decrypted value.
pub struct Plaintext {
    /// The object as it was encoded, before encryption.
    pub value: Bytes,
    /// Whether it is stored under another provider or key than the one that writes now.
    pub is_stale: bool,
}

/// Encrypts and decrypts stored values. The default encrypts nothing, and rejects encrypted values.
#[derive(Default)]
pub struct Encryption {
    layout: KeyLayout,
    providers: ArcSwap<Providers>,
    /// The file to reload, until [`Encryption::run`] takes it.
    reloadable: Mutex<Option<ConfigFile>>,
}

/// A configuration, and a transformer with its prefix for each of its providers.
#[derive(Default)]
struct Providers {
    config: EncryptionConfig,
    transformers: Vec<(String, Transformer)>,
}

enum Transformer {
    Identity,
    Local(Cipher),
    Kms(Box<Kms>),
}

impl Providers {
    fn new(config: EncryptionConfig) -> Self {
        let transformer = |provider: &Provider| match provider {
            Provider::Identity => Transformer::Identity,
            Provider::Local { algorithm, secret, .. } => Transformer::Local(Cipher::Local(*algorithm, secret.clone())),
            Provider::Kms { name, socket, timeout } => Transformer::Kms(Box::new(Kms::new(name, socket, *timeout))),
        };
        let transformers = config.providers.iter().map(|provider| (provider.prefix(), transformer(provider))).collect();
        Self { config, transformers }
    }

    fn kms(&self) -> Vec<&Kms> {
        let transformers = self.transformers.iter();
        transformers.filter_map(|(_, one)| if let Transformer::Kms(kms) = one { Some(&**kms) } else { None }).collect()
    }

    async fn probe(&self) {
        for kms in self.kms() {
            if kms.is_probe_due() {
                kms.probe().await;
            }
        }
    }

    fn health(&self) -> Result<(), ProviderError> {
        self.kms().into_iter().try_for_each(Kms::health)
    }
}

impl Encryption {
    /// Reads the configuration. KMS providers cannot write before [`Encryption::run`] has probed them.
    pub fn new(flags: &EncryptionFlags, layout: KeyLayout) -> Result<Self, Error> {
        let reloads = flags.encryption_provider_config_automatic_reload;
        let Some(path) = &flags.encryption_provider_config else {
            if reloads {
                let reason = "requires --encryption-provider-config".into();
                return Err(Error::Flag { flag: "encryption-provider-config-automatic-reload", reason });
            }
            return Ok(Self::default());
        };

        let file = ConfigFile::read(path)?;
        Ok(Self {
            layout,
            providers: ArcSwap::from_pointee(Providers::new(file.parse(EncryptionConfig::from_document)?)),
            reloadable: Mutex::new(reloads.then_some(file)),
        })
    }

    /// Probes KMS plugins and reloads the configuration, for ever.
    pub async fn run(self: Arc<Self>) {
        let file = self.reloadable.lock().take();
        let reloading = async {
            if let Some(file) = file {
                file.watch(|document| self.reload(document)).await;
            }
        };
        let probing = async {
            loop {
                self.providers.load_full().probe().await;
                tokio::time::sleep(PROBE_TICK).await;
            }
        };
        tokio::join!(reloading, probing);
    }

    /// A configuration takes effect only once its KMS plugins are healthy.
    async fn reload(&self, document: serde_json::Value) -> Result<(), String> {
        let providers = Providers::new(EncryptionConfig::from_document(document).map_err(|error| error.to_string())?);
        providers.probe().await;
        providers.health().map_err(|error| error.to_string())?;
        self.providers.store(Arc::new(providers));
        Ok(())
    }

    /// Whether all KMS plugins are healthy. `None` if there is none.
    pub fn kms_health(&self) -> Option<bool> {
        let providers = self.providers.load();
        (!providers.kms().is_empty()).then(|| providers.health().is_ok())
    }

    fn chain<'a>(&self, providers: &'a Providers, key: &[u8]) -> &'a [usize] {
        if providers.transformers.is_empty() {
            return &[];
        }
        self.layout.resource_of(key).map_or(&[], |resource| providers.config.providers_of(&resource))
    }

    /// The stored form of `value`.
    pub fn encrypt(&self, key: &str, value: &Bytes) -> Result<Bytes, EncryptionError> {
        let providers = self.providers.load();
        let Some(first) = self.chain(&providers, key.as_bytes()).first() else { return Ok(value.clone()) };
        let (prefix, transformer) = &providers.transformers[*first];

        let encrypted = match transformer {
            Transformer::Identity => return Ok(value.clone()),
            Transformer::Local(cipher) => cipher.encrypt(key.as_bytes(), value).ok_or(ProviderError::Cipher),
            Transformer::Kms(kms) => kms.encrypt(key.as_bytes(), value),
        };
        let encrypted = encrypted.map_err(|source| EncryptionError::Encrypt { key: key.to_owned(), source })?;
        Ok([prefix.as_bytes(), &encrypted].concat().into())
    }

    /// The plaintext of a stored value. Providers are tried in order: several may have the same prefix.
    pub async fn decrypt(&self, key: &[u8], stored: &Bytes) -> Result<Plaintext, EncryptionError> {
        let providers = self.providers.load_full();
        let chain = self.chain(&providers, key);
        // An election's value begins with the identity that its candidate chose, which may be any text.
        let is_encrypted = stored.starts_with(ENCRYPTED_PREFIX) && !key.starts_with(b"/xebec.io/leadership/");
        if chain.is_empty() && !is_encrypted {
            return Ok(Plaintext { value: stored.clone(), is_stale: false });
        }

        let mut failure = None;
        for (position, index) in chain.iter().enumerate() {
            let (prefix, transformer) = &providers.transformers[*index];
            let Some(data) = stored.strip_prefix(prefix.as_bytes()) else { continue };
            let result = match transformer {
                Transformer::Identity if is_encrypted => continue,
                Transformer::Identity => return Ok(Plaintext { value: stored.clone(), is_stale: position > 0 }),
                Transformer::Local(cipher) => {
                    cipher.decrypt(key, data).map(|value| (value, false)).ok_or(ProviderError::Corrupt)
                }
                // Boxed, to keep the call's state out of every read's future.
                Transformer::Kms(kms) => Box::pin(kms.decrypt(key, data)).await,
            };
            match result {
                Ok((value, is_stale)) => {
                    return Ok(Plaintext { value: value.into(), is_stale: is_stale || position > 0 });
                }
                Err(reason) => failure = Some(reason),
            }
        }

        let missing = if is_encrypted { "its provider and key" } else { "the identity provider" };
        let source = failure.unwrap_or(ProviderError::NotConfigured(missing));
        Err(EncryptionError::Decrypt { key: String::from_utf8_lossy(key).into_owned(), source })
    }
}

#[cfg(test)]
mod tests;
