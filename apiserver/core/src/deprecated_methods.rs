//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

use serde_json::Value;
use xebec_api::Status;
use xebec_api::codec::{Decoded, StrictError};

use crate::admission::policy::{Binding, ParamQuery};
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
use crate::registry::write::WriteRules;
use crate::validate::OLDEST;
use crate::{RequestContext, User};

impl ResourceDescriptor {
    /// Makes a decoded, defaulted and admitted object ready to be stored for the first time. `attempt` numbers the tries at a
    /// generated name.
    ///
    /// # Errors
    /// 400 where the namespace contradicts the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_create(
        &self,
        object: &mut Value,
        namespace: &str,
        ctx: &RequestContext,
        attempt: u64,
    ) -> Result<(), Status> {
        WriteRules::new(self, OLDEST).before_create(object, namespace, ctx, attempt)
    }

    /// Makes a new version of an object ready to be stored. The preconditions are the caller's.
    ///
    /// # Errors
    /// 400 where names contradict the URL, 422 where validation fails.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn before_update(&self, new: &mut Value, old: &Value, subresource: &str) -> Result<(), Status> {
        WriteRules::new(self, OLDEST).before_update(new, old, subresource)
    }

    /// The stored object with those fields of `sent` that a write to `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine(&self, subresource: &str, sent: Value, stored: &Value) -> Value {
        WriteRules::new(self, OLDEST).confine(subresource, sent, stored)
    }

    /// The part of an applied configuration that `subresource` may change.
    #[deprecated(note = "knows only the rules of Kubernetes 1.35")]
    pub fn confine_configuration(&self, subresource: &str, configuration: &Value) -> Value {
        WriteRules::new(self, OLDEST).confine_configuration(subresource, configuration)
    }
}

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
