//! What Xebec adds to a TokenRequest.

/// Asks for the token of a Secret of the type `kubernetes.io/service-account-token`, which has no expiry. Other API servers ignore
/// it, and return a bound token.
pub const LEGACY_TOKEN_ANNOTATION: &str = "xebec.io/legacy-token";
