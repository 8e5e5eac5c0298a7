//! ServiceAccount tokens for image credential providers (KEP-4412): a provider's `tokenAttributes`, and what follows from them
//! for one pod.
//!
//! Such a provider gets a token that is bound to the pod, and exchanges it for registry credentials. Those belong to the pod's
//! ServiceAccount and not to the node, so they are cached for that account or for that token alone. No type that holds a token
//! implements `Debug`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ServiceAccount;
use serde::Deserialize;
use serde_json::{Value, json};
use xebec_api::name_rules::qualified_name;

use crate::{credentials::Keyring, files::ProjectedToken};

/// The default lifetime of a TokenRequest, which a kubelet does not change.
const TOKEN_LIFETIME_SECONDS: i64 = 3600;

/// The `tokenAttributes` of a provider in a `CredentialProviderConfig`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct TokenAttributes {
    service_account_token_audience: String,
    cache_type: CacheType,
    /// Whether the provider is skipped for a pod without a ServiceAccount. Otherwise it runs without a token.
    pub require_service_account: bool,
    required_service_account_annotation_keys: Option<Vec<String>>,
    optional_service_account_annotation_keys: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
enum CacheType {
    Token,
    ServiceAccount,
}

/// A ServiceAccount that has opted in to a provider.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Account {
    /// An account that is created again under its name has another one, and so inherits neither credentials nor images.
    pub uid: String,
    /// Only those that the provider asks for.
    annotations: BTreeMap<String, String>,
}

/// A pod's token for one provider.
pub struct AccountToken {
    account: Account,
    token: String,
    cache_type: CacheType,
}

/// The part of a cache key that names the pods which may share a provider's response.
#[derive(PartialEq, Eq, Hash)]
pub struct CacheScope {
    account: Account,
    token: Option<String>,
}

impl TokenAttributes {
    /// Checks what deserialization does not.
    ///
    /// # Errors
    /// Names the first invalid field.
    pub fn validate(&self) -> Result<(), String> {
        if self.service_account_token_audience.is_empty() {
            return Err("serviceAccountTokenAudience must not be empty".into());
        }
        if !self.require_service_account && self.required_keys().next().is_some() {
            return Err("requiredServiceAccountAnnotationKeys needs requireServiceAccount: true".into());
        }

        let mut seen = BTreeSet::new();
        for key in self.keys() {
            // Annotation keys are validated without regard to case.
            if let Some(problem) = qualified_name(&key.to_lowercase()).first() {
                return Err(format!("the annotation key {key:?} is invalid: {problem}"));
            }
            if !seen.insert(key) {
                return Err(format!("the annotation key {key:?} is listed more than once"));
            }
        }
        Ok(())
    }

    /// What the provider learns of a ServiceAccount; `None` if that lacks a required annotation.
    pub fn account(&self, service_account: &ServiceAccount) -> Option<Account> {
        let mut annotations = service_account.metadata.annotations.clone().unwrap_or_default();
        if !self.required_keys().all(|key| annotations.contains_key(key)) {
            return None;
        }

        annotations.retain(|key, _| self.keys().any(|listed| listed == key));
        Some(Account { uid: service_account.metadata.uid.clone()?, annotations })
    }

    /// The token to request for a pod.
    pub fn token_request(&self) -> ProjectedToken {
        ProjectedToken {
            audience: self.service_account_token_audience.clone(),
            expiration_seconds: TOKEN_LIFETIME_SECONDS,
        }
    }

    /// Joins an account and the response to [`Self::token_request`].
    pub fn with_token(&self, account: Account, token: String) -> AccountToken {
        AccountToken { account, token, cache_type: self.cache_type }
    }

    fn required_keys(&self) -> impl Iterator<Item = &String> {
        self.required_service_account_annotation_keys.iter().flatten()
    }

    fn keys(&self) -> impl Iterator<Item = &String> {
        self.required_keys().chain(self.optional_service_account_annotation_keys.iter().flatten())
    }
}

impl AccountToken {
    /// The UID of its ServiceAccount.
    pub fn account_uid(&self) -> &str {
        &self.account.uid
    }

    /// Who may share the provider's response to it.
    pub fn cache_scope(&self) -> CacheScope {
        let token = match self.cache_type {
            CacheType::Token => Some(self.token.clone()),
            CacheType::ServiceAccount => None,
        };
        CacheScope { account: self.account.clone(), token }
    }

    /// Adds the token and the annotations to a `CredentialProviderRequest`.
    pub fn add_to(&self, request: &mut Value) {
        request["serviceAccountToken"] = json!(self.token);
        if !self.account.annotations.is_empty() {
            request["serviceAccountAnnotations"] = json!(self.account.annotations);
        }
    }

    /// Checks the provider's response.
    ///
    /// # Errors
    /// It holds the token itself and would be cached for the account, so that other pods would pull with this pod's token.
    pub fn check(&self, keyring: &Keyring) -> Result<(), &'static str> {
        let returns_token =
            keyring.values().any(|each| each.password == self.token || each.identity_token == self.token);
        if returns_token && self.cache_type != CacheType::Token {
            return Err("the provider returned the ServiceAccount token as a password; set cacheType: Token");
        }
        Ok(())
    }

    /// A provider's error without the token, which it may have printed.
    pub fn redact(&self, error: &str) -> String {
        redact(error, &self.token)
    }
}

/// An error's text without a secret, for a log line or an Event.
pub fn redact(error: &str, secret: &str) -> String {
    if secret.is_empty() { error.to_owned() } else { error.replace(secret, "[redacted]") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::Credential;

    /// Valid attributes with these changes; a null removes its field.
    fn attributes(changes: Value) -> Result<TokenAttributes, String> {
        let mut fields = json!({
            "serviceAccountTokenAudience": "registry",
            "cacheType": "ServiceAccount",
            "requireServiceAccount": true,
            "requiredServiceAccountAnnotationKeys": ["example.com/role"],
            "optionalServiceAccountAnnotationKeys": ["Example.com/Region"],
        });
        for (field, value) in changes.as_object().unwrap() {
            fields[field] = value.clone();
        }
        fields.as_object_mut().unwrap().retain(|_, value| !value.is_null());

        let attributes: TokenAttributes = serde_json::from_value(fields).map_err(|error| error.to_string())?;
        attributes.validate()?;
        Ok(attributes)
    }

    fn service_account(uid: &str, annotations: Value) -> ServiceAccount {
        serde_json::from_value(json!({"metadata": {"uid": uid, "annotations": annotations}})).unwrap()
    }

    fn token_of(cache_type: &str, uid: &str, role: &str, token: &str) -> AccountToken {
        let attributes = attributes(json!({"cacheType": cache_type})).unwrap();
        let account = attributes.account(&service_account(uid, json!({"example.com/role": role, "other": token})));
        attributes.with_token(account.unwrap(), token.to_owned())
    }

    #[test]
    fn invalid_token_attributes_are_rejected_by_name() {
        assert_eq!(attributes(json!({})).err(), None);

        for (changes, expected) in [
            (json!({"serviceAccountTokenAudience": ""}), "serviceAccountTokenAudience"),
            (json!({"cacheType": null}), "cacheType"),
            (json!({"cacheType": "Pod"}), "Pod"),
            (json!({"requireServiceAccount": null}), "requireServiceAccount"),
            (json!({"requireServiceAccount": false}), "needs requireServiceAccount"),
            (json!({"optionalServiceAccountAnnotationKeys": ["a b"]}), "is invalid"),
            (json!({"optionalServiceAccountAnnotationKeys": ["a", "a"]}), "more than once"),
            (json!({"optionalServiceAccountAnnotationKeys": ["example.com/role"]}), "more than once"),
            (json!({"audience": "misspelt"}), "unknown field"),
        ] {
            let error = attributes(changes).err().unwrap();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_provider_sees_only_its_annotations_and_only_if_the_required_ones_exist() {
        let attributes = attributes(json!({})).unwrap();
        assert!(attributes.account(&service_account("u", json!({"Example.com/Region": "eu"}))).is_none());

        let annotations = json!({"example.com/role": "", "Example.com/Region": "eu", "other": "hidden"});
        let account = attributes.account(&service_account("u", annotations)).unwrap();
        let mut request = json!({});
        attributes.with_token(account, "jwt".into()).add_to(&mut request);

        let shown = json!({"example.com/role": "", "Example.com/Region": "eu"});
        assert_eq!(request, json!({"serviceAccountToken": "jwt", "serviceAccountAnnotations": shown}));
    }

    #[test]
    fn responses_are_shared_by_one_account_with_equal_annotations_or_by_one_token() {
        let shares = |cache_type: &str, uid: &str, role: &str, token: &str| {
            token_of(cache_type, "u", "reader", "first").cache_scope()
                == token_of(cache_type, uid, role, token).cache_scope()
        };

        assert!(shares("ServiceAccount", "u", "reader", "second"));
        assert!(!shares("ServiceAccount", "another", "reader", "first"));
        assert!(!shares("ServiceAccount", "u", "writer", "first"));
        assert!(shares("Token", "u", "reader", "first"));
        assert!(!shares("Token", "u", "reader", "second"));
    }

    #[test]
    fn a_token_may_be_the_password_only_if_it_is_cached_by_token() {
        let keyring =
            Keyring::from([("r.example".to_owned(), Credential { password: "jwt".into(), ..Default::default() })]);

        assert!(token_of("Token", "u", "", "jwt").check(&keyring).is_ok());
        assert!(token_of("ServiceAccount", "u", "", "jwt").check(&keyring).is_err());
        assert!(token_of("ServiceAccount", "u", "", "another").check(&keyring).is_ok());
    }
}
