//! Token Secrets: expiry of bootstrap tokens, and the content of legacy ServiceAccount token Secrets.
//!
//! A bootstrap token in `kube-system` is deleted at its `expiration`; an invalid time counts as past, as upstream.
//!
//! A ServiceAccount's Secret gets `namespace` and `token` if they are missing, and the current `ca.crt`. A token
//! without an expiry is never replaced, since clients hold it. One that expires, as an external signer's, is replaced after four
//! fifths of its life, and stays valid for the rest. The Secret is deleted if its ServiceAccount is gone or has another
//! UID, so that a new ServiceAccount of the same name does not inherit it.

use std::{sync::Arc, time::Duration};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use serde_json::{Value, json};

use crate::{
    action::{Action, Target},
    meta,
};

/// Type of a bootstrap token's Secret.
pub const BOOTSTRAP: &str = "bootstrap.kubernetes.io/token";
/// Type of a ServiceAccount token's Secret.
pub const SERVICE_ACCOUNT: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// A token's expiry is by the wall clock, and a timer's is not.
const RENEWAL_CHECK_MAX: Duration = Duration::from_hours(24);

/// What is seen of one Secret.
#[derive(Debug)]
pub struct Observed {
    /// The Secret to reconcile, as cached.
    pub secret: Arc<Secret>,
    /// The ServiceAccount it names, if that exists.
    pub account: Option<Arc<ServiceAccount>>,
    /// The cluster's root certificate, PEM.
    pub root_ca: Option<Arc<str>>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Deletes expired bootstrap tokens, fills ServiceAccount tokens, and deletes those whose ServiceAccount is gone.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    match observed.secret.type_.as_deref() {
        _ if is_bootstrap(&observed.secret) => expire(observed),
        Some(SERVICE_ACCOUNT) => fill(observed),
        _ => Vec::new(),
    }
}

/// The ServiceAccount a token's Secret names.
#[must_use]
pub fn account_name(secret: &Secret) -> Option<&str> {
    meta::annotation(secret, ACCOUNT_NAME)
}

/// Whether the Secret is a bootstrap token. They count in `kube-system` only.
#[must_use]
pub fn is_bootstrap(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(BOOTSTRAP) && meta::namespace(secret) == "kube-system"
}

/// A value of the Secret, if it is text and not empty.
pub(crate) fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok().filter(|text| !text.is_empty())
}

/// When a bootstrap token expires. An invalid time counts as past, as upstream.
pub(crate) fn expiration(secret: &Secret) -> Option<Timestamp> {
    text(secret, "expiration").map(|text| text.parse().unwrap_or(Timestamp::MIN))
}

fn expire(observed: &Observed) -> Vec<Action> {
    let secret = &*observed.secret;
    let Some(end) = expiration(secret) else { return Vec::new() };
    match meta::until(observed.now, end) {
        Some(after) => vec![Action::Wake { after }],
        None => vec![Action::delete(secret)],
    }
}

/// Whether the Secret may belong to `account`, rather than to an earlier ServiceAccount of that name.
#[must_use]
pub fn belongs_to(secret: &Secret, account: &ServiceAccount) -> bool {
    meta::annotation(secret, ACCOUNT_UID).is_none_or(|uid| uid.is_empty() || uid == meta::uid(account))
}

/// Removes a deleted token from the ServiceAccount's `secrets`, if it is listed there.
#[must_use]
pub fn remove_reference(account: &ServiceAccount, secret_name: &str) -> Option<Action> {
    let mut copy = account.clone();
    copy.secrets.as_mut()?.retain(|reference| reference.name.as_deref() != Some(secret_name));
    (copy != *account).then(|| Action::update(&copy))
}

/// `None` unless the token expires and was issued for this Secret.
fn renewal_time(secret: &Secret) -> Option<Timestamp> {
    let payload = text(secret, "token")?.split('.').nth(1)?;
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    if claims["kubernetes.io"]["secret"]["name"] != meta::name(secret) {
        return None;
    }

    let end = claims["exp"].as_i64()?;
    let lifetime = end.checked_sub(claims["iat"].as_i64()?)?;
    Timestamp::from_second(end.checked_sub(lifetime / 5)?).ok()
}

fn fill(observed: &Observed) -> Vec<Action> {
    let secret = &*observed.secret;
    let Some(name) = account_name(secret) else { return Vec::new() };
    let Some(account) = observed.account.as_deref().filter(|account| belongs_to(secret, account)) else {
        return vec![Action::delete(secret)];
    };

    let mut data = serde_json::Map::new();
    if text(secret, "namespace").is_none() {
        data.insert("namespace".to_owned(), json!(STANDARD.encode(meta::namespace(secret))));
    }
    if let Some(root) = observed.root_ca.as_deref()
        && text(secret, "ca.crt").unwrap_or_default() != root
    {
        data.insert("ca.crt".to_owned(), json!(STANDARD.encode(root)));
    }

    let until_renewal = renewal_time(secret).map(|time| meta::until(observed.now, time));
    let has_token = text(secret, "token").is_some() && until_renewal != Some(None);
    if has_token && data.is_empty() {
        let wake = until_renewal.flatten().map(|after| Action::Wake { after: after.min(RENEWAL_CHECK_MAX) });
        return Vec::from_iter(wake);
    }

    let uid = meta::uid(secret).to_owned();
    let body = json!({ "metadata": { "uid": uid, "annotations": { ACCOUNT_UID: meta::uid(account) } }, "data": data });
    if has_token {
        return vec![Action::patch(secret, body)];
    }
    vec![Action::FillToken { target: Target::of(secret), uid, account: name.to_owned(), body }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, printed, written};

    #[test]
    fn a_bootstrap_token_ends_when_it_says() {
        let secret = json!({
            "metadata": { "name": "bootstrap-token-abcdef", "namespace": "kube-system" },
            "type": BOOTSTRAP,
            "data": { "expiration": STANDARD.encode("2026-01-01T01:00:00Z") },
        });
        let secret: Arc<Secret> = Arc::new(serde_json::from_value(secret).unwrap());
        let at = |now: &str| {
            let observed =
                Observed { secret: Arc::clone(&secret), account: None, root_ca: None, now: now.parse().unwrap() };
            reconcile(&observed).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(at("2026-01-01T00:00:00Z"), ["wake after 3600s"]);
        assert_eq!(at("2026-01-01T01:00:00Z"), ["delete secrets kube-system/bootstrap-token-abcdef"]);
    }

    #[test]
    fn a_token_secret_gets_only_what_it_lacks() {
        for (token, ca, uid, has_account, expected) in [
            ("t", "new", "u", true, ""),
            ("t", "new", "", true, ""),
            ("t", "old", "u", true, "patch secrets s"),
            ("", "new", "", true, "fill token secrets s"),
            ("t", "new", "other", true, "delete secrets s"),
            ("", "", "", false, "delete secrets s"),
        ] {
            let metadata = json!({ "name": "s", "annotations": { ACCOUNT_NAME: "a", ACCOUNT_UID: uid } });
            let data = json!({ "token": STANDARD.encode(token), "ca.crt": STANDARD.encode(ca), "namespace": "YQ==" });
            let observed = Observed {
                secret: parse(json!({ "metadata": metadata, "type": SERVICE_ACCOUNT, "data": data })),
                account: has_account.then(|| parse(json!({ "metadata": { "uid": "u" } }))),
                root_ca: Some("new".into()),
                now: Timestamp::UNIX_EPOCH,
            };
            assert_eq!(printed(&reconcile(&observed)).concat(), expected);
        }
    }

    #[test]
    fn only_its_own_expiring_token_is_replaced_and_before_it_ends() {
        let bound = |secret: &str| json!({ "iat": 0, "exp": 1000, "kubernetes.io": { "secret": { "name": secret } } });
        for (claims, now, expected) in [
            (bound("s"), 700, "wake after 100s"),
            (bound("s"), 800, "fill token secrets s"),
            (bound("other"), 2000, ""),
            (json!({ "iss": "kubernetes/serviceaccount" }), 2000, ""),
        ] {
            let token = format!("header.{}.signature", URL_SAFE_NO_PAD.encode(claims.to_string()));
            let metadata = json!({ "name": "s", "annotations": { ACCOUNT_NAME: "a" } });
            let data = json!({ "token": STANDARD.encode(token), "namespace": "YQ==" });
            let observed = Observed {
                secret: parse(json!({ "metadata": metadata, "type": SERVICE_ACCOUNT, "data": data })),
                account: Some(parse(json!({ "metadata": { "uid": "u" } }))),
                root_ca: None,
                now: Timestamp::from_second(now).unwrap(),
            };
            assert_eq!(printed(&reconcile(&observed)).concat(), expected);
        }
    }

    #[test]
    fn a_deleted_token_leaves_the_list_of_its_account() {
        let account = parse::<ServiceAccount>(json!({ "secrets": [{ "name": "a" }, { "name": "b" }] }));
        assert_eq!(written(remove_reference(&account, "a").as_slice())["secrets"], json!([{ "name": "b" }]));
        assert_eq!(remove_reference(&account, "c"), None);
    }
}
