//! Failures of encryption at rest. None holds a key or a value.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Why a value cannot be written or read.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum EncryptionError {
    #[error("failed to encrypt {key}: {source}")]
    Encrypt { key: String, source: ProviderError },
    #[error("failed to decrypt {key}: {source}")]
    Decrypt { key: String, source: ProviderError },
}

impl EncryptionError {
    /// Whether the same keys would fail again. A KMS plugin's failure may pass, and its error does not say.
    pub fn is_permanent(&self) -> bool {
        let Self::Decrypt { source, .. } = self else { return false };
        matches!(
            source,
            ProviderError::NotConfigured(_)
                | ProviderError::Corrupt
                | ProviderError::Envelope(_)
                | ProviderError::UnknownKeyType
                | ProviderError::Size { .. }
        )
    }
}

/// Why one provider failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ProviderError {
    #[error("no matching prefix found: add {0} to --encryption-provider-config")]
    NotConfigured(&'static str),
    #[error("the cipher failed")]
    Cipher,
    #[error("wrong key or corrupt value")]
    Corrupt,
    #[error("malformed KMS envelope: {0}")]
    Envelope(#[from] prost::DecodeError),
    #[error("unknown type of data encryption key")]
    UnknownKeyType,
    #[error("KMS {field}: {bytes} bytes, expected {} to {}", .allowed.start(), .allowed.end())]
    Size { field: &'static str, bytes: usize, allowed: RangeInclusive<usize> },
    #[error("KMS {method} failed: {message}")]
    Rpc { method: &'static str, message: String },
    #[error("KMS {method} timed out after {after:?}")]
    Timeout { method: &'static str, after: Duration },
    #[error("the plugin reports health {health:?} and version {version:?}")]
    Status { health: String, version: String },
    #[error("Encrypt and Status report different key IDs")]
    KeyChanged,
    #[error("not probed")]
    NotProbed,
    #[error("the KMS write key has expired")]
    WriteKeyExpired,
    #[error("KMS provider {name:?}: {source}")]
    Unhealthy { name: String, source: Box<Self> },
}
