//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

use std::ops::Deref;

use serde_json::Value;
use xebec_api::codec::StrictError;
use xebec_api::{GroupVersionKind, Status};

use crate::User;
use crate::admission::policy::{Binding, ParamQuery, Patch};
use crate::admission::webhook::{Verdict, Webhook};
use crate::admission::{Attributes, Plugins, PodSecurity, Request, Snapshot, Target};
use crate::audit::Policy;
use crate::authn::config::AuthenticationConfig;
use crate::authn::jwt::JwtRules;
use crate::authn::token_file::TokenFile;
use crate::authz::config::WebhookConfig;
use crate::custom::{ConversionReview, Kind};
use crate::encryption::EncryptionConfig;
use crate::registry::ResourceDescriptor;
use crate::validate::OLDEST;

impl Plugins {
    /// Runs the plugins that only reject.
    ///
    /// # Errors
    /// The Status that rejects the request.
    #[deprecated(note = "knows only the plugins of Kubernetes 1.35")]
    pub fn validate(self, snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
        self.run_validating(OLDEST, snapshot, request, object)
    }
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

/// The released form of a [`ResourceDescriptor`], or a pointer to one.
pub trait ReleasedDescriptor {
    fn complete(&self) -> ResourceDescriptor;
}

impl<T: Deref<Target: ReleasedDescriptor>> ReleasedDescriptor for T {
    fn complete(&self) -> ResourceDescriptor {
        self.deref().complete()
    }
}

impl Patch {
    /// The patched object, which is of `kind`: that of the resource, or of its subresource.
    #[deprecated(note = "internal to the API server")]
    pub fn apply(
        &self,
        resource: &impl ReleasedDescriptor,
        kind: &GroupVersionKind,
        object: &Value,
    ) -> Result<Value, String> {
        self.apply_to(&resource.complete(), kind, object)
    }
}
