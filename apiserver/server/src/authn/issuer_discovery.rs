//! OIDC discovery of the ServiceAccount issuer, with which relying parties verify its tokens (KEP-1393).

use super::keys::VerifyingKey;
use super::token_keys::TokenKeys;
use crate::Error;
use crate::http::{Reply, bytes_reply, json_reply};
use http::header::CACHE_CONTROL;
use http::{HeaderValue, StatusCode, Uri};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;
use xebec_api::Status;

const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
const JWKS_PATH: &str = "/openid/v1/jwks";
/// How long a client may cache the documents if the keys are in files.
const FILE_KEYS_MAX_AGE: Duration = Duration::from_hours(1);

/// The two discovery documents.
pub struct IssuerDiscovery {
    issuer: String,
    jwks_uri: String,
}

impl IssuerDiscovery {
    /// `None` if the issuer is not an https URL, which OIDC requires. `jwks_uri` defaults to this server's address.
    pub(super) fn new(issuer: &str, jwks_uri: Option<&str>, address: SocketAddr) -> Result<Option<Self>, Error> {
        let is_https = |url: &str| url.parse::<Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
        let is_discoverable = is_https(issuer) && !issuer.contains(['?', '#']);
        if jwks_uri.is_some_and(|uri| !is_https(uri) || !is_discoverable) {
            let reason = "must be an https URL, and so must the first --service-account-issuer".into();
            return Err(Error::Flag { flag: "service-account-jwks-uri", reason });
        }
        if !is_discoverable {
            tracing::warn!(issuer, "issuer discovery is disabled: the ServiceAccount issuer is not an https URL");
            return Ok(None);
        }

        let jwks_uri = jwks_uri.map_or_else(|| format!("https://{address}{JWKS_PATH}"), str::to_owned);
        Ok(Some(Self { issuer: issuer.to_owned(), jwks_uri }))
    }

    /// The document at `path`, if it is one of the two.
    pub(super) async fn serve(&self, path: &str, keys: &TokenKeys) -> Result<Option<Reply>, Status> {
        if ![CONFIGURATION_PATH, JWKS_PATH].contains(&path) {
            return Ok(None);
        }

        let set = keys.verifying("").await?;
        let published: Vec<&VerifyingKey> = set.keys.iter().filter(|key| key.is_published).collect();
        let mut reply = if path == JWKS_PATH {
            bytes_reply(StatusCode::OK, "application/jwk-set+json", jwks(&published).to_string())
        } else {
            json_reply(StatusCode::OK, &self.configuration(&published))
        };

        let max_age = set.refresh_at.map_or(FILE_KEYS_MAX_AGE, |at| at.saturating_duration_since(Instant::now()));
        let control = HeaderValue::try_from(format!("public, max-age={}", max_age.as_secs())).expect("it is ASCII");
        reply.headers_mut().insert(CACHE_CONTROL, control);
        Ok(Some(reply))
    }

    fn configuration(&self, keys: &[&VerifyingKey]) -> Value {
        let algorithms: BTreeSet<&str> = keys.iter().map(|public| public.key.algorithm()).collect();
        json!({
            "issuer": self.issuer,
            "jwks_uri": self.jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }
}

fn jwks(keys: &[&VerifyingKey]) -> Value {
    let by_id: BTreeMap<&str, Value> = keys.iter().filter_map(|key| Some((key.id.as_str(), key.jwk()?))).collect();
    json!({"keys": by_id.into_values().collect::<Vec<_>>()})
}
