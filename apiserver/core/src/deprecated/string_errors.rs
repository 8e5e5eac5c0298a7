//! Released functions whose error is the message of their successor's typed error.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_api::GroupVersion;
use xebec_api::codec::{Decoded, StrictError};

use crate::admission::policy::{Binding, ParamQuery};
use crate::admission::webhook::{Verdict, Webhook};
use crate::admission::{Attributes, PodSecurity, Target};
use crate::aggregation::identity::auth_proxy_headers;
use crate::aggregation::{discovery, openapi};
use crate::audit::Policy;
use crate::authn::config::AuthenticationConfig;
use crate::authn::jwt::JwtRules;
use crate::authn::token_file::TokenFile;
use crate::authz::config::{AuthorizerConfig, WebhookConfig, authorizer_chain};
use crate::custom::{ConversionReview, Kind};
use crate::encryption::EncryptionConfig;
use crate::kubeconfig::{self, Cluster, Credentials};
use crate::registry::ResourceDescriptor;
use crate::{User, config_file};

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

impl EncryptionConfig {
    /// Decodes and validates a document.
    #[deprecated(note = "internal to the API server")]
    pub fn parse(document: Value) -> Result<Self, String> {
        Self::from_document(document).map_err(|error| error.to_string())
    }
}

impl Policy {
    /// Decodes and validates a document.
    #[deprecated(note = "internal to the API server")]
    pub fn parse(document: Value) -> Result<Self, String> {
        Self::from_document(document).map_err(|error| error.to_string())
    }
}

impl AuthenticationConfig {
    /// Decodes and validates a document. No issuer may be one of `reserved_issuers`.
    #[deprecated(note = "internal to the API server")]
    pub fn parse(document: Value, reserved_issuers: &[String]) -> Result<Self, String> {
        Self::from_document(document, reserved_issuers).map_err(|error| error.to_string())
    }
}

impl PodSecurity {
    /// Reads upstream's `PodSecurityConfiguration`.
    #[deprecated(note = "internal to the API server")]
    pub fn from_configuration(configuration: &Value) -> Result<Self, String> {
        Self::from_document(configuration).map_err(|error| error.to_string())
    }
}

impl TokenFile {
    /// Parses the file.
    #[deprecated(note = "internal to the API server")]
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::from_csv(text).map_err(|error| error.to_string())
    }
}

impl JwtRules {
    /// Validates the claims at `now` (Unix seconds) and maps them.
    #[deprecated(note = "internal to the API server")]
    pub fn user(&self, claims: &Value, now: i64) -> Result<User, String> {
        self.authenticate(claims, now).map_err(|error| error.to_string())
    }
}

impl WebhookConfig {
    /// Whether the webhook is asked about this SubjectAccessReview `spec`.
    #[deprecated(note = "internal to the API server")]
    pub fn matches(&self, spec: &Value) -> Result<bool, String> {
        self.applies_to(spec).map_err(|error| error.to_string())
    }
}

impl Webhook {
    /// The AdmissionReview to send. `objects` are the new and the old one, in the version of `seen_as`.
    #[deprecated(note = "internal to the API server")]
    pub fn review(
        &self,
        attributes: &Attributes<'_>,
        seen_as: &Target,
        uid: &str,
        objects: (&Value, &Value),
    ) -> Result<Value, String> {
        self.request_body(attributes, seen_as, uid, objects).map_err(|error| error.to_string())
    }

    /// Reads the response to the review with this `uid`, and records its warnings and audit annotations.
    #[deprecated(note = "internal to the API server")]
    pub fn verdict(&self, attributes: &Attributes<'_>, uid: &str, review: &Value) -> Result<Verdict, String> {
        self.read_response(attributes, uid, review).map_err(|error| error.to_string())
    }
}

impl Binding {
    /// Where the params are for a request in `namespace`; `None` without a `paramRef`.
    #[deprecated(note = "internal to the API server")]
    pub fn param_query<'a>(
        &'a self,
        is_namespaced: bool,
        namespace: &'a str,
    ) -> Result<Option<ParamQuery<'a>>, String> {
        self.locate_params(is_namespaced, namespace).map_err(|error| error.to_string())
    }

    /// Applies `parameterNotFoundAction` to the number of params that were found.
    #[deprecated(note = "internal to the API server")]
    pub fn check_params_found(&self, count: usize) -> Result<(), String> {
        self.check_param_count(count).map_err(|error| error.to_string())
    }
}

impl ConversionReview<'_> {
    /// The request body.
    #[deprecated(note = "internal to the API server")]
    pub fn request(&self) -> Result<Value, String> {
        self.request_body().map_err(|error| error.to_string())
    }

    /// The converted objects, in order, with their original metadata but for labels and annotations.
    #[deprecated(note = "internal to the API server")]
    pub fn converted(&self, review: Value) -> Result<Vec<Value>, String> {
        self.read_response(review).map_err(|error| error.to_string())
    }
}

impl Kind {
    /// Decodes an object from a client. Also returns its unknown and duplicate fields.
    #[deprecated(note = "internal to the API server")]
    pub fn decode(&self, object: Value) -> Result<(Value, Vec<StrictError>), String> {
        self.decode_object(object).map_err(|error| error.to_string())
    }
}

impl ResourceDescriptor {
    /// Brings a copy of the value into the form of the kind, with what strict validation rejects.
    #[deprecated(note = "internal to the API server")]
    pub fn decode(&self, value: &Value) -> Result<Decoded, String> {
        self.decode_object(value.clone()).map_err(|error| error.to_string())
    }

    /// Brings the value into the form of the kind, with what strict validation rejects.
    #[deprecated(note = "internal to the API server")]
    pub fn decode_owned(&self, value: Value) -> Result<Decoded, String> {
        self.decode_object(value).map_err(|error| error.to_string())
    }
}
