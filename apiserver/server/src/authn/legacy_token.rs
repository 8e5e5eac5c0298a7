//! Secret-based ServiceAccount tokens: they never expire, and are valid while their Secret holds them.

use super::account;
use super::jws::Jws;
use super::keys::VerifyingKey;
use super::token::ObjectName;
use crate::constant_time::constant_time_eq;
use crate::objects::{Objects, Stored};
use crate::registry::ServedResource;
use crate::store::{Compare, Txn, own_author};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use xebec_api::{Status, meta};
use xebec_apiserver_core::User;

/// The `iss` claim of these tokens.
pub(super) const ISSUER: &str = "kubernetes/serviceaccount";
/// The label with which the legacy token cleaner disables an unused token.
const INVALID_SINCE_LABEL: &str = "kubernetes.io/legacy-token-invalid-since";
/// The label by which the cleaner knows that a token is in use (KEP-2799).
const LAST_USED_LABEL: &str = "kubernetes.io/legacy-token-last-used";

/// The claims of a new token. Tools such as `argocd cluster rotate-auth` find the Secret by them.
///
/// An RSA signature has nothing random, so without `jti` a Secret that returns after its deletion would get its revoked token again.
pub(super) fn claims(namespace: &str, account: &ObjectName, secret: &str) -> Value {
    json!({
        "iss": ISSUER,
        "jti": format!("{:032x}", rand::random::<u128>()),
        "sub": account::user(namespace, &account.name, &account.uid).name,
        "kubernetes.io/serviceaccount/namespace": namespace,
        "kubernetes.io/serviceaccount/secret.name": secret,
        "kubernetes.io/serviceaccount/service-account.name": account.name,
        "kubernetes.io/serviceaccount/service-account.uid": account.uid,
    })
}

/// The token's user, or `None` if it is not valid.
pub(super) async fn user(
    objects: &Objects,
    keys: &[VerifyingKey],
    token: &str,
    jws: &Jws<'_>,
) -> Result<Option<User>, Status> {
    let claim = |name: &str| jws.claim(&format!("kubernetes.io/serviceaccount/{name}"));
    let namespace = claim("namespace");
    let secret = claim("secret.name");
    let name = claim("service-account.name");
    let uid = claim("service-account.uid");
    let is_complete = [namespace, secret, name, uid].iter().all(|claim| !claim.is_empty());
    if !is_complete || !jws.is_signed_by(keys) {
        return Ok(None);
    }

    let user = account::user(namespace, name, uid);
    let secrets = objects.registry.preferred("", "secrets").ok_or_else(Status::path_not_found)?;
    let Some(found) = objects.get(secrets, namespace, secret).await? else { return Ok(None) };
    let secret = &found.object;
    let Some((account, _)) = objects.live("", "serviceaccounts", namespace, name).await? else { return Ok(None) };

    let stored = STANDARD.decode(meta::str_at(secret, &["data", "token"])).unwrap_or_default();
    let is_valid = jws.claim("sub") == user.name
        && constant_time_eq(&stored, token.as_bytes())
        && meta::deletion_timestamp(secret).is_none()
        && meta::label(secret, INVALID_SINCE_LABEL).is_none_or(str::is_empty)
        && meta::deletion_timestamp(&account).is_none()
        && meta::uid(&account) == uid;

    if is_valid && let Err(status) = record_use(objects, secrets, found).await {
        tracing::warn!(namespace, name, message = status.message, "failed to label a legacy token as used");
    }
    Ok(is_valid.then_some(user))
}

/// Labels the Secret with today's date. If another writer comes first, the token's next use does it.
async fn record_use(objects: &Objects, secrets: &ServedResource, secret: Stored) -> Result<(), Status> {
    let Stored { key, mut object, revision, .. } = secret;
    let today = jiff::Timestamp::now().strftime("%F").to_string();
    if meta::label(&object, LAST_USED_LABEL) != Some(&today) {
        meta::set(&mut object, &["metadata", "labels", LAST_USED_LABEL], today.into());
        let checks = vec![Compare::Unchanged { key: key.clone(), mod_revision: revision }];
        let puts = vec![(key, secrets.encode(&object)?)];
        objects.store.commit(&Txn { checks, puts, author: Some(own_author("update", "")), ..Txn::default() }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_of_the_same_name_never_gets_the_same_token() {
        let account = ObjectName { name: "ci".into(), uid: "1".into() };
        assert_ne!(claims("shop", &account, "ci"), claims("shop", &account, "ci"));
    }
}
