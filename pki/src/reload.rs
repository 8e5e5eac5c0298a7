//! Hot reload: a renewed certificate, key, CA bundle or revocation list applies from the next handshake. Established
//! connections are not affected; `rotating_pool.rs` replaces those of a client.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};

use arc_swap::ArcSwap;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::{CertifiedKey, SigningKey},
};

use crate::{Error, leaf::Leaf, tls::read_certificates};

/// A file's modification time, length and inode; the inode detects a replacement within the clock's resolution.
type Stamp = Option<(SystemTime, u64, u64)>;

type Read<T> = Box<dyn Fn() -> Result<Arc<T>, Error> + Send + Sync>;

/// A value that is reloaded when its files change. Each access costs one `stat` per file.
pub(crate) struct Reloading<T: ?Sized> {
    files: Vec<PathBuf>,
    read: Read<T>,
    current: ArcSwap<Loaded<T>>,
    /// The state of the files that could not be used, so that it is logged once.
    refused: Mutex<Option<Vec<Stamp>>>,
}

struct Loaded<T: ?Sized> {
    stamps: Vec<Stamp>,
    value: Arc<T>,
}

impl<T: ?Sized> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloading").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T: ?Sized> Reloading<T> {
    /// Reads the value for the first time.
    pub fn new(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<Arc<T>, Error> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        // Before reading, so that a change in between is detected by the next access.
        let stamps = stamps(&files);
        let value = read()?;
        let current = ArcSwap::from_pointee(Loaded { stamps, value });
        Ok(Self { files, read: Box::new(read), current, refused: Mutex::new(None) })
    }

    /// The current value, or the previous one if the files are unusable, for example half replaced.
    pub fn get(&self) -> Arc<T> {
        let now = stamps(&self.files);
        if self.current.load().stamps != now {
            self.reload(now);
        }
        self.current.load().value.clone()
    }

    fn reload(&self, now: Vec<Stamp>) {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        match (self.read)() {
            Ok(value) => {
                self.current.store(Arc::new(Loaded { stamps: now, value }));
                *refused = None;
                tracing::info!(files = ?self.files, "renewed certificates loaded");
            }
            Err(error) => {
                // Retried on every access: permissions and the open-file limit can change without the file changing.
                if refused.as_ref() != Some(&now) {
                    tracing::warn!(%error, "failed to reload certificates; keeping the previous ones");
                }
                *refused = Some(now);
            }
        }
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    use std::os::unix::fs::MetadataExt as _;
    let stamp = |path: &PathBuf| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.modified().ok()?, metadata.len(), metadata.ino()))
    };
    files.iter().map(stamp).collect()
}

/// A certificate and key that reload when their files change.
#[derive(Debug)]
pub(crate) struct ReloadingKey(Reloading<CertifiedKey>);

impl ReloadingKey {
    pub(crate) fn load(certificate: &Path, key: &Path) -> Result<Self, Error> {
        let certificate = certificate.to_owned();
        let key = key.to_owned();
        let files = vec![certificate.clone(), key.clone()];
        Ok(Self(Reloading::new(files, move || read_key(&certificate, &key).map(Arc::new))?))
    }
}

impl ResolvesServerCert for ReloadingKey {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get())
    }
}

impl ResolvesClientCert for ReloadingKey {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn read_key(certificate: &Path, key: &Path) -> Result<CertifiedKey, Error> {
    let chain = read_certificates(certificate)?;
    let private = fs::read(key).map_err(|e| Error::file(key, e))?;
    let private = PrivateKeyDer::from_pem_slice(&private).map_err(|e| Error::malformed(key, e))?;
    let signing = rustls::crypto::ring::sign::any_supported_type(&private).map_err(|e| Error::malformed(key, e))?;
    certified(chain, signing).ok_or_else(|| Error::malformed(certificate, "does not belong to its private key"))
}

/// `None` unless the chain begins with the key's certificate.
pub(crate) fn certified(chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>) -> Option<CertifiedKey> {
    let leaf = Leaf::of(chain.first()?).for_webpki().clone().into_owned();
    CertifiedKey::new(vec![leaf], key.clone()).keys_match().ok()?;
    Some(CertifiedKey::new(chain, key))
}
