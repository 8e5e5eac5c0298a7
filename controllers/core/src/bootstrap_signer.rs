//! Signs the kubeconfig in `kube-public/cluster-info` with every bootstrap token, so that `kubeadm join` can verify the
//! cluster's CA (upstream `pkg/controller/bootstrap`).
//!
//! Each reconcile computes all `jws-kubeconfig-*` entries again, so the signature of a deleted or expired token goes
//! without any record of earlier ones. Expiry causes no watch event, so the key is requeued for each token's
//! expiration. A signature must stay identical byte for byte to kubeadm's, which compares the texts.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::json;
use sha2::Sha256;

use crate::{Action, meta, token};

/// Namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-public";
/// Name of the ConfigMap.
pub const CONFIG_MAP: &str = "cluster-info";
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

/// Gives `cluster_info` one signature for each valid token among `secrets` that may sign, and removes all others.
#[must_use]
pub fn reconcile(cluster_info: &ConfigMap, secrets: &[Arc<Secret>], now: Timestamp) -> Vec<Action> {
    let Some(mut data) = cluster_info.data.clone() else { return Vec::new() };
    let Some(kubeconfig) = data.get("kubeconfig").cloned() else { return Vec::new() };
    data.retain(|key, _| !key.starts_with(SIGNATURE_PREFIX));

    let mut actions = Vec::new();
    for secret in secrets {
        let Some((id, key)) = signing_key(secret) else { continue };
        match token::expiration(secret).map(|end| meta::until(now, end)) {
            Some(None) => continue,
            Some(Some(after)) => actions.push(Action::Wake { after }),
            None => {}
        }
        data.insert(format!("{SIGNATURE_PREFIX}{id}"), detached_jws(&kubeconfig, id, key));
    }

    if cluster_info.data.as_ref() != Some(&data) {
        actions.push(Action::update(&ConfigMap { data: Some(data), ..cluster_info.clone() }));
    }
    actions
}

/// The ID and the secret of a bootstrap token that may sign.
fn signing_key(secret: &Secret) -> Option<(&str, &str)> {
    let id = token::text(secret, "token-id")?;
    let key = token::text(secret, "token-secret")?;
    let may_sign = token::is_bootstrap(secret)
        && meta::name(secret).strip_prefix("bootstrap-token-") == Some(id)
        && token::text(secret, "usage-bootstrap-signing") == Some("true");
    may_sign.then_some((id, key))
}

/// A JWS with HS256 whose payload is left out (RFC 7515, appendix F). kubeadm computes the same and compares the texts.
fn detached_jws(content: &str, id: &str, key: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(json!({ "alg": "HS256", "kid": id }).to_string());
    let mut mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("HMAC takes keys of any length");
    mac.update(format!("{header}.{}", URL_SAFE_NO_PAD.encode(content)).as_bytes());
    format!("{header}..{}", URL_SAFE_NO_PAD.encode(mac.finalize().into_bytes()))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;
    use crate::testing::{parse, written};

    fn secret(id: &str, may_sign: &str, expiration: &str) -> Arc<Secret> {
        let data = json!({ "token-id": STANDARD.encode(id), "token-secret": STANDARD.encode("0123456789abcdef"),
            "usage-bootstrap-signing": STANDARD.encode(may_sign), "expiration": STANDARD.encode(expiration) });
        let metadata = json!({ "name": format!("bootstrap-token-{id}"), "namespace": "kube-system" });
        parse(json!({ "metadata": metadata, "type": token::BOOTSTRAP, "data": data }))
    }

    #[test]
    fn only_valid_signing_tokens_have_a_signature() {
        let secrets = [
            secret("abcdef", "true", "2030-01-01T00:00:00Z"),
            secret("nosign", "false", ""),
            secret("passed", "true", "2020-01-01T00:00:00Z"),
            secret("broken", "true", "tomorrow"),
        ];
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let stale = parse(json!({ "data": { "kubeconfig": "config", "jws-kubeconfig-gone00": "x" } }));
        let actions = reconcile(&stale, &secrets, now);
        let signature = "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..bTeHbksnlLJBm7Vi0Ei2oppeiyS8yaqjp8xiz72--Bs";
        assert_eq!(written(&actions)["data"], json!({ "kubeconfig": "config", "jws-kubeconfig-abcdef": signature }));
        assert!(matches!(reconcile(&parse(written(&actions).clone()), &secrets, now)[..], [Action::Wake { .. }]));
    }
}
