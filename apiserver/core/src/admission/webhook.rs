//! One admission webhook: its settings, the AdmissionReview that it is sent, and what its response means.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use xebec_api::status::{Cause, Details};
use xebec_api::{Status, meta};

use super::{Attributes, Target};

/// The versions of AdmissionReview that are spoken.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
/// Reasons that a webhook's denial keeps; clients act on them.
const REASONS: [&str; 12] = [
    "AlreadyExists",
    "BadRequest",
    "Conflict",
    "Forbidden",
    "Gone",
    "InternalError",
    "Invalid",
    "NotFound",
    "ServiceUnavailable",
    "Timeout",
    "TooManyRequests",
    "Unauthorized",
];

/// One item of a MutatingWebhookConfiguration's or ValidatingWebhookConfiguration's `webhooks`.
#[derive(Clone, Debug)]
pub struct Webhook {
    /// Name shown in denials, and the prefix of audit annotations.
    pub name: String,
    /// Whether its response may carry a patch.
    pub is_mutating: bool,
    /// `failurePolicy: Ignore`: a request is admitted if the webhook cannot be called.
    pub fails_open: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub is_reinvocable: bool,
    /// Time that a call may take.
    pub timeout_seconds: u64,
    has_side_effects: bool,
    review_version: Option<&'static str>,
}

/// A well-formed response.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Admitted, with a JSON patch if there is one.
    Allowed(Option<Value>),
    /// Denied; the Status is for the client.
    Denied(Status),
}

/// Why a webhook gave no verdict. Its failure policy then decides.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum AdmissionReviewError {
    #[error("webhook does not accept known AdmissionReview versions (v1, v1beta1)")]
    NoCommonVersion,
    #[error("received invalid webhook response: {0}")]
    Response(#[from] ResponseError),
}

/// How a response breaks the protocol.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ResponseError {
    #[error("webhook response was absent")]
    Absent,
    #[error("expected response.uid={expected:?}, got {got:?}")]
    Uid { expected: String, got: String },
    #[error("expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {api_version}, Kind={kind}")]
    Kind { api_version: String, kind: String },
    #[error("{0}")]
    PatchFields(&'static str),
    #[error("response.patch is not base64: {0}")]
    PatchEncoding(#[source] base64::DecodeError),
    #[error("response.patch is not JSON: {0}")]
    PatchSyntax(#[source] xebec_api::codec::Error),
    #[error("response.patch is not a list of operations")]
    PatchNotList,
}

impl Webhook {
    /// Reads a defaulted webhook.
    pub fn parse(webhook: &Value, is_mutating: bool) -> Self {
        let text = |key: &str| meta::str_at(webhook, &[key]);
        let offered = meta::list_at(webhook, &["admissionReviewVersions"]).iter();
        Self {
            name: text("name").to_owned(),
            is_mutating,
            fails_open: text("failurePolicy") == "Ignore",
            is_reinvocable: text("reinvocationPolicy") == "IfNeeded",
            timeout_seconds: meta::i64_at(webhook, &["timeoutSeconds"]).unwrap_or(10).clamp(1, 30).unsigned_abs(),
            has_side_effects: !matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            review_version: offered.filter_map(|one| REVIEW_VERSIONS.into_iter().find(|known| one == known)).next(),
        }
    }

    /// Checks that the webhook may be called for this request.
    ///
    /// # Errors
    /// 400 for a dry run of a webhook that may have side effects, whatever its failure policy.
    pub fn check_dry_run(&self, attributes: &Attributes<'_>) -> Result<(), Status> {
        if attributes.is_dry_run() && self.has_side_effects {
            return Err(Status::bad_request(format!("admission webhook {:?} does not support dry run", self.name)));
        }
        Ok(())
    }

    /// The AdmissionReview to send. `object` and `old` are in the version of `seen_as`; `Null` where there is none.
    ///
    /// # Errors
    /// The webhook speaks no known version.
    pub fn request_body(
        &self,
        attributes: &Attributes<'_>,
        seen_as: &Target,
        uid: &str,
        (object, old): (&Value, &Value),
    ) -> Result<Value, AdmissionReviewError> {
        let version = self.review_version.ok_or(AdmissionReviewError::NoCommonVersion)?;

        let mut request = attributes.to_value(seen_as);
        request["uid"] = uid.into();
        request["object"] = object.clone();
        request["oldObject"] = old.clone();

        let mut review = json!({"apiVersion": format!("admission.k8s.io/{version}"), "kind": "AdmissionReview"});
        review["request"] = request;
        Ok(review)
    }

    /// Reads the response to the review with this `uid`, and records its warnings and audit annotations.
    ///
    /// # Errors
    /// What is malformed; the failure policy then decides.
    pub fn read_response(
        &self,
        attributes: &Attributes<'_>,
        uid: &str,
        review: &Value,
    ) -> Result<Verdict, AdmissionReviewError> {
        let response = review.get("response").filter(|response| response.is_object());
        let response = response.ok_or(ResponseError::Absent)?;
        if self.review_version == Some("v1") {
            self.check_v1(uid, review, response)?;
        }

        let patch = match meta::str_at(response, &["patch"]) {
            encoded if encoded.is_empty() || !self.is_mutating => None,
            encoded => Some(decode_patch(encoded)?),
        };

        for (key, value) in response["auditAnnotations"].as_object().into_iter().flatten() {
            attributes.recorder.annotate(format!("{}/{key}", self.name), value.as_str().unwrap_or_default());
        }
        let warnings = meta::list_at(response, &["warnings"]).iter().filter_map(Value::as_str);
        attributes.recorder.warn_all(warnings.map(str::to_owned));

        Ok(match meta::bool_at(response, &["allowed"]) {
            true => Verdict::Allowed(patch.filter(|patch| patch.as_array().is_some_and(|all| !all.is_empty()))),
            false => Verdict::Denied(self.denial(&response["status"])),
        })
    }

    /// What the client gets when the webhook cannot be called and fails closed.
    pub fn failure(&self, why: &str) -> Status {
        Status::internal_error(&format!("failed calling webhook {:?}: {why}", self.name))
    }

    fn check_v1(&self, uid: &str, review: &Value, response: &Value) -> Result<(), ResponseError> {
        let responded = meta::str_at(response, &["uid"]);
        if responded != uid {
            return Err(ResponseError::Uid { expected: uid.into(), got: responded.into() });
        }

        let api_version = meta::api_version(review);
        let kind = meta::kind(review);
        if (api_version, kind) != ("admission.k8s.io/v1", "AdmissionReview") {
            return Err(ResponseError::Kind { api_version: api_version.into(), kind: kind.into() });
        }

        let why = match (meta::str_at(response, &["patch"]).is_empty(), meta::str_at(response, &["patchType"])) {
            (true, "") => return Ok(()),
            (false, _) if !self.is_mutating => "validating webhook may not return response.patch",
            (true, _) if !self.is_mutating => "validating webhook may not return response.patchType",
            (false, "JSONPatch") => return Ok(()),
            (false, "") => "webhook returned response.patch but not response.patchType",
            (false, _) => "unsupported patch type",
            (true, _) => "webhook returned response.patchType but not response.patch",
        };
        Err(ResponseError::PatchFields(why))
    }

    fn denial(&self, status: &Value) -> Status {
        let text = |path: &[&str]| meta::str_at(status, path).to_owned();
        let denied = format!("admission webhook {:?} denied the request", self.name);
        let message = match [text(&["message"]), text(&["reason"])].into_iter().find(|why| !why.is_empty()) {
            Some(why) => format!("{denied}: {why}"),
            None => format!("{denied} without explanation"),
        };

        let code = meta::i64_at(status, &["code"]).and_then(|code| u16::try_from(code).ok());
        let cause = |cause: &Value| {
            let [reason, message, field] = ["reason", "message", "field"].map(|key| meta::str_at(cause, &[key]).into());
            Cause { reason, message, field }
        };
        let details = status["details"].is_object().then(|| Details {
            name: text(&["details", "name"]),
            group: text(&["details", "group"]),
            kind: text(&["details", "kind"]),
            causes: meta::list_at(status, &["details", "causes"]).iter().map(cause).collect(),
            ..Details::default()
        });

        let reason = REASONS.into_iter().find(|known| status["reason"] == *known).unwrap_or_default();
        // A denial is never a success, whatever code it names.
        Status { code: code.filter(|code| (400..600).contains(code)).unwrap_or(400), reason, message, details }
    }
}

fn decode_patch(encoded: &str) -> Result<Value, ResponseError> {
    let bytes = STANDARD.decode(encoded).map_err(ResponseError::PatchEncoding)?;
    match crate::limits::parse_embedded_json(bytes) {
        Ok(patch @ (Value::Array(_) | Value::Null)) => Ok(patch),
        Ok(_) => Err(ResponseError::PatchNotList),
        Err(error) => Err(ResponseError::PatchSyntax(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Operation;
    use super::super::test_world::with_attributes;
    use super::*;

    fn verdict(is_mutating: bool, mut response: Value) -> Result<Verdict, AdmissionReviewError> {
        let webhook = Webhook::parse(&json!({"name": "w", "admissionReviewVersions": ["v2", "v1"]}), is_mutating);
        response.as_object_mut().map(|response| response.entry("uid").or_insert("u".into()));
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
        with_attributes(Operation::Create, "pods", |attributes| webhook.read_response(attributes, "u", &review))
    }

    #[test]
    fn a_denial_keeps_its_code_and_reason_but_is_never_a_success() {
        let denied = |status: Value| match verdict(false, json!({"allowed": false, "status": status})) {
            Ok(Verdict::Denied(status)) => format!("{} {}: {}", status.code, status.reason, status.message),
            other => panic!("{other:?}"),
        };
        assert_eq!(denied(Value::Null), "400 : admission webhook \"w\" denied the request without explanation");
        assert_eq!(
            denied(json!({"code": 200, "reason": "no"})),
            "400 : admission webhook \"w\" denied the request: no"
        );
        assert_eq!(
            denied(json!({"code": 403, "reason": "Forbidden", "message": "no"})),
            "403 Forbidden: admission webhook \"w\" denied the request: no"
        );
    }

    #[test]
    fn a_malformed_response_is_a_failure_and_no_verdict() {
        let patch = STANDARD.encode(r#"[{"op":"remove","path":"/a"}]"#);
        let with_patch = json!({"allowed": true, "patch": patch, "patchType": "JSONPatch"});
        assert!(matches!(verdict(true, with_patch.clone()), Ok(Verdict::Allowed(Some(_)))));
        for (is_mutating, response, why) in [
            (true, Value::Null, "webhook response was absent"),
            (true, json!({"allowed": true, "uid": "other"}), "expected response.uid"),
            (true, json!({"allowed": true, "patch": patch}), "but not response.patchType"),
            (true, json!({"allowed": true, "patch": "e30=", "patchType": "JSONPatch"}), "not a list"),
            (false, with_patch, "validating webhook may not return response.patch"),
        ] {
            let error = verdict(is_mutating, response).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
