//! Conversion webhooks: the ConversionReview that is sent, and the checks on the response (apiextensions-apiserver
//! `pkg/apiserver/conversion/webhook_converter.go`).

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use x509_parser::pem::Pem;
use xebec_api::field::Path;
use xebec_api::{GroupVersionKind, meta};

use super::conversion_error::{CallError, ConversionError, ObjectError};
use super::pruning::{self, Unknown, prune};
use super::schema::Schema;
use crate::limits;
use crate::metadata::{validate_annotations, validate_labels};

/// Versions of ConversionReview that this server speaks.
pub(crate) const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const REVIEW_GROUP: &str = "apiextensions.k8s.io";

/// The conversion webhook of one CRD.
#[derive(Debug)]
pub struct ConversionWebhook {
    client_config: Value,
    /// The first of the CRD's `conversionReviewVersions` that this server speaks.
    review_version: Option<&'static str>,
    /// The schema of each version, by `apiVersion`; empty if the CRD preserves unknown fields.
    schemas: BTreeMap<String, Arc<Schema>>,
}

impl ConversionWebhook {
    /// Reads `spec.conversion`; `None` unless its strategy is `Webhook`.
    pub(super) fn of_crd(crd: &Value, schemas: &[Option<Arc<Schema>>]) -> Option<Self> {
        let spec = &crd["spec"];
        if meta::str_at(spec, &["conversion", "strategy"]) != "Webhook" {
            return None;
        }

        let webhook = &spec["conversion"]["webhook"];
        let mut offered = meta::list_at(webhook, &["conversionReviewVersions"]).iter();
        let api_version =
            |version: &Value| format!("{}/{}", meta::str_at(spec, &["group"]), meta::str_at(version, &["name"]));
        let versions = meta::list_at(spec, &["versions"]).iter().zip(schemas);
        let schemas = versions.filter_map(|(version, schema)| Some((api_version(version), schema.clone()?)));

        let preserves_unknown = meta::bool_at(spec, &["preserveUnknownFields"]);
        Some(Self {
            client_config: webhook["clientConfig"].clone(),
            review_version: offered.find_map(|offered| REVIEW_VERSIONS.into_iter().find(|known| offered == known)),
            schemas: if preserves_unknown { Default::default() } else { schemas.collect() },
        })
    }

    /// Where the webhook is: a URL or a Service, and a CA bundle.
    pub fn client_config(&self) -> &Value {
        &self.client_config
    }

    /// Prunes and defaults a stored object by the schema of the version it is stored in, as a read in that version would.
    pub fn default_stored(&self, object: &mut Value) {
        self.prune(object);
        if let Some(schema) = self.schemas.get(meta::api_version(object)) {
            pruning::default(object, schema);
        }
    }

    fn prune(&self, object: &mut Value) {
        if let Some(schema) = self.schemas.get(meta::api_version(object)) {
            prune(object, Some(schema), true, &mut Unknown::default());
            pruning::drop_nulls(object, Some(schema));
        }
    }
}

/// One call of a conversion webhook.
pub struct ConversionReview<'a> {
    /// The webhook.
    pub webhook: &'a ConversionWebhook,
    /// A fresh UUID, which the response must repeat.
    pub uid: String,
    /// The objects, none of them in the desired version.
    pub objects: Vec<Value>,
    /// What they are converted to.
    pub desired: &'a GroupVersionKind,
}

impl ConversionReview<'_> {
    /// The request body.
    ///
    /// # Errors
    /// The webhook accepts no version of ConversionReview that this server speaks.
    pub fn request_body(&self) -> Result<Value, ConversionError> {
        let version = self.webhook.review_version.ok_or(ConversionError::NoCommonVersion)?;
        Ok(json!({"apiVersion": format!("{REVIEW_GROUP}/{version}"), "kind": "ConversionReview",
            "request": {"uid": self.uid, "desiredAPIVersion": self.desired.api_version(), "objects": self.objects}}))
    }

    /// Upstream's message for a call that failed.
    pub fn failed(&self, why: &str) -> String {
        self.error(CallError::Failed(why.into())).to_string()
    }

    /// The converted objects, in order, with their original metadata but for labels and annotations.
    ///
    /// # Errors
    /// Upstream's message for a response that reports a failure or breaks the protocol.
    pub fn read_response(&self, review: Value) -> Result<Vec<Value>, ConversionError> {
        self.objects_of(review).map_err(|source| self.error(source))
    }

    fn objects_of(&self, mut review: Value) -> Result<Vec<Value>, CallError> {
        self.check_envelope(&review)?;
        let mut converted = match meta::remove(&mut review, &["response", "convertedObjects"]) {
            Some(Value::Array(objects)) => objects,
            _ => Vec::new(),
        };
        if converted.len() != self.objects.len() {
            return Err(CallError::Count { expected: self.objects.len(), got: converted.len() });
        }

        for (index, (object, original)) in converted.iter_mut().zip(&self.objects).enumerate() {
            let invalid = |source| CallError::Object { index, source };
            self.check_identity(object, original).map_err(invalid)?;
            restore_metadata(object, original).map_err(|source| CallError::Metadata { index, source })?;
            self.webhook.prune(object);
            limits::check_object(object, Some(original))
                .map_err(|status| invalid(ObjectError::Limit(status.message)))?;
        }
        Ok(converted)
    }

    fn error(&self, source: CallError) -> ConversionError {
        let api_version = self.objects.first().map_or("", meta::api_version).to_owned();
        ConversionError::Call { api_version, kind: self.desired.kind.clone(), source }
    }

    fn check_envelope(&self, review: &Value) -> Result<(), CallError> {
        // Upstream checks neither the type nor the UID of a v1beta1 response.
        let is_strict = self.webhook.review_version == Some("v1");
        let expected = format!("{REVIEW_GROUP}/v1, Kind=ConversionReview");
        let got = format!("{}, Kind={}", meta::api_version(review), meta::kind(review));
        if is_strict && got != expected {
            return Err(CallError::Kind { expected, got });
        }

        let response = review.get("response").filter(|response| response.is_object()).ok_or(CallError::NoResponse)?;
        let uid = meta::str_at(response, &["uid"]);
        if is_strict && uid != self.uid {
            return Err(CallError::Uid { expected: self.uid.clone(), got: uid.into() });
        }

        match (meta::str_at(response, &["result", "status"]), meta::str_at(response, &["result", "message"])) {
            ("Success", _) => Ok(()),
            (status, "") => Err(CallError::Status(status.into())),
            (_, message) => Err(CallError::Failed(message.into())),
        }
    }

    fn check_identity(&self, object: &Value, original: &Value) -> Result<(), ObjectError> {
        let expected = self.desired.api_version();
        let received = meta::api_version(object);
        if received != expected {
            return Err(ObjectError::GroupVersion { expected, received: received.into() });
        }
        if meta::kind(object) != meta::kind(original) {
            return Err(ObjectError::Kind {
                expected: meta::kind(original).into(),
                received: meta::kind(object).into(),
            });
        }

        for (field, what) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
            let was = meta::str_at(original, &["metadata", field]);
            let is = meta::str_at(object, &["metadata", field]);
            if was != is {
                return Err(ObjectError::Identity { what, was: was.into(), is: is.into() });
            }
        }
        Ok(())
    }
}

/// Replaces the converted object's metadata with the original's, but for labels and annotations.
fn restore_metadata(object: &mut Value, original: &Value) -> Result<(), ObjectError> {
    let Some(Value::Object(mut returned)) = meta::remove(object, &["metadata"]) else {
        return Err(ObjectError::NoMetadata);
    };

    object["metadata"] = original["metadata"].clone();
    for field in ["labels", "annotations"] {
        let map = match returned.remove(field) {
            None | Some(Value::Null) => {
                meta::metadata_mut(object).remove(field);
                continue;
            }
            Some(Value::Object(map)) => map,
            Some(_) => return Err(ObjectError::NotMap { field }),
        };
        if let Some((key, _)) = map.iter().find(|(_, value)| !value.is_string()) {
            return Err(ObjectError::NotString { field, key: key.clone() });
        }
        if original["metadata"][field].as_object() == Some(&map) {
            continue;
        }

        let path = Path::new("metadata").child(field);
        let errors = if field == "labels" { validate_labels(&map, &path) } else { validate_annotations(&map, &path) };
        meta::metadata_mut(object).insert(field.into(), Value::Object(map));
        if !errors.is_empty() {
            return Err(ObjectError::Fields(errors));
        }
    }
    Ok(())
}

/// Whether a CRD's conversion webhook has a `caBundle` without a certificate, such as the placeholder `Cg==` of many manifests.
pub(crate) fn has_invalid_ca_bundle(definition: &Value) -> bool {
    let bundle = meta::str_at(definition, &["spec", "conversion", "webhook", "clientConfig", "caBundle"]);
    let pem = STANDARD.decode(bundle).unwrap_or_default();
    let mut blocks = Pem::iter_from_buffer(&pem).map_while(Result::ok);

    !bundle.is_empty() && !blocks.any(|block| block.parse_x509().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn webhook(review_versions: &[&str]) -> ConversionWebhook {
        let crd = json!({"spec": {"group": "e.com", "versions": [{"name": "v1"}, {"name": "v2"}],
            "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": review_versions}}}});
        let schema = |field: Value| Some(Arc::new(Schema::parse(&json!({"type": "object", "properties": field}))));
        let v1 = schema(json!({"hostPort": {"type": "string", "default": "localhost:80"}}));
        ConversionWebhook::of_crd(&crd, &[v1, schema(json!({"host": {"type": "string"}}))]).expect("a webhook")
    }

    fn convert(review_versions: &[&str], change: impl FnOnce(&mut Value)) -> Result<Vec<Value>, ConversionError> {
        let metadata = json!({"name": "w", "namespace": "n", "uid": "u", "generation": 3, "labels": {"a": "b"}});
        let original = json!({"apiVersion": "e.com/v1", "kind": "Widget", "metadata": metadata, "hostPort": "h:1"});
        let converted = json!({"apiVersion": "e.com/v2", "kind": "Widget", "metadata": metadata, "host": "h"});
        let mut response = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
            "response": {"uid": "r", "result": {"status": "Success"}, "convertedObjects": [converted]}});
        change(&mut response);
        let (webhook, desired) = (webhook(review_versions), GroupVersionKind::new("e.com", "v2", "Widget"));
        let review =
            ConversionReview { webhook: &webhook, uid: "r".into(), objects: vec![original], desired: &desired };
        review.request_body()?;
        review.read_response(response)
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_may_change() {
        let converted = convert(&["v9", "v1"], |response| {
            let object = &mut response["response"]["convertedObjects"][0];
            object["unknown"] = json!(1);
            object["metadata"] = json!({"name": "w", "namespace": "n", "uid": "u", "generation": 9,
                "finalizers": ["e.com/x"], "annotations": {"c": "d"}});
        });
        let metadata = json!({"name": "w", "namespace": "n", "uid": "u", "generation": 3, "annotations": {"c": "d"}});
        let expected = json!({"apiVersion": "e.com/v2", "kind": "Widget", "metadata": metadata, "host": "h"});
        assert_eq!(converted, Ok(vec![expected]));
    }

    #[test]
    fn a_response_that_breaks_the_protocol_is_rejected() {
        let object = "/response/convertedObjects/0";
        for (pointer, value, expected) in [
            ("/kind".to_owned(), json!("Status"), "failed: expected webhook response of"),
            ("/response".to_owned(), json!(null), "failed: no response provided"),
            ("/response/uid".to_owned(), json!("x"), "failed: expected response.uid=\"r\", got \"x\""),
            ("/response/result".to_owned(), json!({}), "failed: response.result.status was '', not 'Success'"),
            ("/response/result".to_owned(), json!({"status": "Failure", "message": "no"}), "failed: no"),
            ("/response/convertedObjects".to_owned(), json!([]), "returned 0 objects, expected 1"),
            (object.to_owned(), json!(7), "invalid groupVersion (expected e.com/v2, received )"),
            (format!("{object}/kind"), json!("Gadget"), "invalid kind (expected Widget, received Gadget)"),
            (format!("{object}/metadata/name"), json!("x"), "must have the same name: w != x"),
            (format!("{object}/metadata/namespace"), json!("x"), "must have the same namespace: n != x"),
            (format!("{object}/metadata/uid"), json!("x"), "must have the same UID: u != x"),
            (format!("{object}/metadata/labels"), json!({"a": 1}), "metadata.labels[a] must be a string"),
            (format!("{object}/metadata/labels"), json!({"a": "b c"}), "metadata.labels: Invalid value"),
        ] {
            let error =
                convert(&["v1"], |response| *response.pointer_mut(&pointer).unwrap() = value).unwrap_err().to_string();
            assert!(error.starts_with("conversion webhook for e.com/v1, Kind=Widget "), "{error}");
            assert!(error.contains(expected), "{pointer}: {error}");
        }
    }

    #[test]
    fn the_review_version_decides_what_is_checked() {
        assert!(convert(&["v1beta1", "v1"], |response| response["response"]["uid"] = json!("x")).is_ok());
        assert_eq!(convert(&["v9"], |_| {}), Err(ConversionError::NoCommonVersion));
    }

    #[test]
    fn a_stored_object_gets_the_defaults_of_its_own_version() {
        let mut stored = json!({"apiVersion": "e.com/v1", "kind": "Widget", "host": "h"});
        webhook(&["v1"]).default_stored(&mut stored);
        assert_eq!(stored, json!({"apiVersion": "e.com/v1", "kind": "Widget", "hostPort": "localhost:80"}));
    }
}
