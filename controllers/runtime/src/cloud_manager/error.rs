//! The errors of a cloud provider.

pub(super) type Result<T, E = ProviderError> = std::result::Result<T, E>;

/// An error of a provider's HTTP client, signer or parser.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a provider's operation failed. `action` is the request's name in the cloud's API.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    /// The user must change the object or the cloud's resources. The text is for an Event.
    #[error("{0}")]
    Configuration(String),
    /// The cloud sent an error response.
    #[error("{action}: {code}: {message}")]
    Rejected { action: String, code: String, message: String },
    /// No complete response arrived. The request may have taken effect.
    #[error("{action}")]
    Request { action: String, source: Cause },
    #[error("{action}: invalid response")]
    InvalidResponse { action: String, source: Cause },
    #[error(transparent)]
    InvalidPageToken(Cause),
}

impl ProviderError {
    pub(super) fn request(action: &str, cause: impl Into<Cause>) -> Self {
        Self::Request { action: action.to_owned(), source: cause.into() }
    }
}
