//! Released functions whose error is the message of their successor's typed error.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_api::GroupVersion;

use live::aggregation::identity::auth_proxy_headers;
use live::aggregation::{discovery, openapi};
use live::authz::config::{AuthorizerConfig, authorizer_chain};
use live::kubeconfig::{Cluster, Credentials};
use live::{User, config_file, kubeconfig};

/// Decodes a document of this `kind` in one of these `api_versions`. `T` must deny unknown fields.
#[deprecated(note = "internal to the API server")]
pub fn decode<T: DeserializeOwned>(document: Value, kind: &str, api_versions: &[&str]) -> Result<T, String> {
    config_file::decode_document(document, kind, api_versions).map_err(|error| error.to_string())
}

/// Parses a duration in Go's notation that is not negative.
#[deprecated(note = "internal to the API server")]
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    config_file::duration(text).map_err(|error| error.to_string())
}

/// Decodes a kubeconfig and selects its current context.
#[deprecated(note = "internal to the API server")]
pub fn parse(document: Value) -> Result<(Cluster, Credentials), String> {
    kubeconfig::connection(document).map_err(|error| error.to_string())
}

/// Decodes the audit webhook's kubeconfig, whose server may be plain http.
#[deprecated(note = "internal to the API server")]
pub fn parse_for_audit(document: Value) -> Result<(Cluster, Credentials), String> {
    kubeconfig::audit_connection(document).map_err(|error| error.to_string())
}

/// Decodes and validates an `AuthorizationConfiguration`.
#[deprecated(note = "internal to the API server")]
pub fn parse_config(document: Value) -> Result<Vec<AuthorizerConfig>, String> {
    authorizer_chain(document).map_err(|error| error.to_string())
}

/// Names and values of the headers that tell an aggregated server of `user`.
#[deprecated(note = "internal to the API server")]
pub fn identity_headers(user: &User) -> Result<Vec<(String, &str)>, String> {
    auth_proxy_headers(user).map_err(|error| error.to_string())
}

/// Converts the APIResourceList of `served` to the `resources` of an APIVersionDiscovery.
#[deprecated(note = "internal to the API server")]
pub fn resources(served: &GroupVersion, body: &[u8]) -> Result<Vec<Value>, String> {
    discovery::parse_resources(served, body).map_err(|error| error.to_string())
}

/// The part of an OpenAPI v2 document that describes `served`.
#[deprecated(note = "internal to the API server")]
pub fn v2_share(served: &GroupVersion, document: &Value) -> Result<Value, String> {
    openapi::extract_v2(served, document).map_err(|error| error.to_string())
}
