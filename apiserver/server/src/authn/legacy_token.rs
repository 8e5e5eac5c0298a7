//! Secret-based ServiceAccount tokens: they never expire, and are valid while their Secret holds them.

use super::jws::Jws;
use super::keys::VerifyingKey;
use super::{account, constant_time_eq};
use crate::objects::Objects;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use xebec_api::{Status, meta};
use xebec_apiserver_core::User;

/// The `iss` claim of these tokens.
pub(super) const ISSUER: &str = "kubernetes/serviceaccount";
/// The label with which the legacy token cleaner disables an unused token.
const INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";

/// The token's user, or `None` if it is not valid.
pub(super) async fn user(
    objects: &Objects,
    keys: &[VerifyingKey],
    token: &str,
    jws: &Jws<'_>,
) -> Result<Option<User>, Status> {
    let claim = |name: &str| jws.claim(&format!("kubernetes.io/serviceaccount/{name}"));
    let (namespace, secret) = (claim("namespace"), claim("secret.name"));
    let (name, uid) = (claim("service-account.name"), claim("service-account.uid"));
    let is_complete = [namespace, secret, name, uid].iter().all(|claim| !claim.is_empty());
    if !is_complete || !jws.is_signed_by(keys) {
        return Ok(None);
    }
    let user = account::user(namespace, name, uid);
    let Some((secret, _)) = objects.live("", "secrets", namespace, secret).await? else { return Ok(None) };
    let Some((account, _)) = objects.live("", "serviceaccounts", namespace, name).await? else { return Ok(None) };
    let stored = STANDARD.decode(meta::str_at(&secret, &["data", "token"])).unwrap_or_default();
    let is_valid = jws.claim("sub") == user.name
        && constant_time_eq(&stored, token.as_bytes())
        && meta::deletion_timestamp(&secret).is_none()
        && meta::label(&secret, INVALID_SINCE_LABEL).is_none_or(str::is_empty)
        && meta::deletion_timestamp(&account).is_none()
        && meta::uid(&account) == uid;
    Ok(is_valid.then_some(user))
}
