//! OIDC discovery of the ServiceAccount issuer, with which relying parties verify its tokens (KEP-1393).

use super::keys::VerifyingKey;
use crate::Error;
use crate::http::{Reply, bytes_reply};
use bytes::Bytes;
use http::header::CACHE_CONTROL;
use http::{HeaderValue, StatusCode, Uri};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
const JWKS_PATH: &str = "/openid/v1/jwks";

/// The two discovery documents.
pub struct IssuerDiscovery {
    configuration: Bytes,
    jwks: Bytes,
}

impl IssuerDiscovery {
    /// `None` if the issuer is not an https URL, which OIDC requires. `jwks_uri` defaults to this server's address.
    pub(super) fn new(
        issuer: &str,
        jwks_uri: Option<&str>,
        address: SocketAddr,
        keys: &[VerifyingKey],
    ) -> Result<Option<Self>, Error> {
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

        let algorithms: BTreeSet<&str> = keys.iter().map(|public| public.key.algorithm()).collect();
        let configuration = json!({
            "issuer": issuer,
            "jwks_uri": jwks_uri.map_or_else(|| format!("https://{address}{JWKS_PATH}"), str::to_owned),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        });

        let by_id: BTreeMap<&str, Value> = keys.iter().filter_map(|key| Some((key.id.as_str(), key.jwk()?))).collect();
        let jwks = json!({"keys": by_id.into_values().collect::<Vec<_>>()});
        Ok(Some(Self { configuration: configuration.to_string().into(), jwks: jwks.to_string().into() }))
    }

    /// The document at `path`, if it is one of the two.
    pub fn serve(&self, path: &str) -> Option<Reply> {
        let mut reply = match path {
            CONFIGURATION_PATH => bytes_reply(StatusCode::OK, "application/json", self.configuration.clone()),
            JWKS_PATH => bytes_reply(StatusCode::OK, "application/jwk-set+json", self.jwks.clone()),
            _ => return None,
        };
        reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
        Some(reply)
    }
}
