//! An audit event, filled in while its request is handled.

use super::{Level, RequestPolicy, Stage};
use crate::User;
use crate::request::RequestInfo;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use xebec_api::{Status, meta, time};

/// Resources whose request bodies are credentials.
const CREDENTIAL_RESOURCES: [&str; 2] = ["secrets", "tokenreviews"];

/// The fields of an event that do not depend on its stage.
#[derive(Clone, Debug)]
pub struct Event {
    policy: RequestPolicy,
    received: Timestamp,
    fields: Value,
}

impl Event {
    /// The event of a request that arrived at `received`. `fields` has `auditID`, `requestURI`, `sourceIPs` and `userAgent`.
    pub fn new(policy: RequestPolicy, info: &RequestInfo, user: &User, received: Timestamp, mut fields: Value) -> Self {
        fields["kind"] = json!("Event");
        fields["apiVersion"] = json!("audit.k8s.io/v1");
        fields["level"] = json!(policy.level);
        fields["user"] = user.to_user_info();
        fields["verb"] = json!(if info.is_resource { info.verb.as_str() } else { &info.method_verb });
        fields["requestReceivedTimestamp"] = json!(time::format_micro_time(received));

        let mut event = Self { policy, received, fields };
        if info.is_resource {
            event.add_to_object_ref([
                ("resource", info.resource.as_str()),
                ("subresource", &info.subresource),
                ("namespace", &info.namespace),
                ("name", &info.name),
                ("apiGroup", &info.api_group),
                ("apiVersion", &info.api_version),
            ]);
        }
        event
    }

    /// Whether the event needs the request's body. Below the level Request, only for the name of a new object.
    pub fn wants_request_object(&self) -> bool {
        let lacks_name = self.fields["verb"] == "create" && self.fields["objectRef"]["name"].is_null();
        self.is_for_resource() && (self.policy.level >= Level::Request || lacks_name)
    }

    /// Whether the event needs the response's body.
    pub fn wants_response_object(&self) -> bool {
        self.is_for_resource() && self.policy.level == Level::RequestResponse
    }

    fn is_for_resource(&self) -> bool {
        self.fields.get("objectRef").is_some()
    }

    /// Records whom the user impersonates.
    pub fn set_impersonated_user(&mut self, user: &User) {
        self.fields["impersonatedUser"] = user.to_user_info();
    }

    /// Records the verb of the constrained mode that allowed the impersonation.
    pub fn set_impersonation_constraint(&mut self, constraint: &str) {
        self.fields["authenticationMetadata"] = json!({"impersonationConstraint": constraint});
    }

    /// Records the request's body, as far as the level allows.
    pub fn set_request_object(&mut self, object: Value) {
        let field = |name: &'static str| (name, meta::str_at(&object, &["metadata", name]));
        self.add_to_object_ref(["name", "uid", "resourceVersion"].map(field));
        if self.policy.level >= Level::Request {
            self.set_object("requestObject", object);
        }
    }

    /// Records the response's body, if the level allows it.
    pub fn set_response_object(&mut self, object: Value) {
        if self.wants_response_object() {
            self.set_object("responseObject", object);
        }
    }

    /// Records the status code of a response.
    pub fn set_response_code(&mut self, code: u16) {
        self.fields["responseStatus"] = json!({"metadata": {}, "code": code});
    }

    /// Records a failure. `has_read_body` says whether the handler got as far as the request's body.
    pub fn set_failure(&mut self, status: &Status, has_read_body: bool) {
        self.set_response_object(status.to_value());

        let resource = meta::str_at(&self.fields, &["objectRef", "resource"]);
        // Decoding, validation and admission errors may quote the body.
        let may_quote_credentials =
            has_read_body && self.policy.level < Level::Request && CREDENTIAL_RESOURCES.contains(&resource);

        let mut recorded = status.to_value();
        if let Some(fields) = recorded.as_object_mut() {
            fields.retain(|field, _| match field.as_str() {
                "kind" | "apiVersion" => false,
                "message" | "details" => !may_quote_credentials,
                _ => true,
            });
        }
        self.fields["responseStatus"] = recorded;
    }

    /// The event at `stage` as one line of JSON, or `None` if the policy omits the stage.
    pub fn encode(&mut self, stage: Stage, now: Timestamp, annotations: &BTreeMap<String, String>) -> Option<String> {
        if self.policy.omit_stages.contains(&stage) {
            return None;
        }
        let at = if stage == Stage::RequestReceived { self.received } else { now };
        self.fields["stage"] = json!(stage);
        self.fields["stageTimestamp"] = json!(time::format_micro_time(at));
        if !annotations.is_empty() {
            self.fields["annotations"] = json!(annotations);
        }
        Some(self.fields.to_string())
    }

    /// Fills the fields that are not set yet.
    fn add_to_object_ref<const N: usize>(&mut self, fields: [(&str, &str); N]) {
        for (field, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            let known = &mut self.fields["objectRef"][field];
            if known.is_null() {
                *known = json!(value);
            }
        }
    }

    fn set_object(&mut self, field: &str, mut object: Value) {
        if self.policy.omit_managed_fields {
            let omit = |object: &mut Value| {
                if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.remove("managedFields");
                }
            };

            omit(&mut object);
            for item in object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
                omit(item);
            }
            let rows = object.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
            for item in rows.filter_map(|row| row.get_mut("object")) {
                omit(item);
            }
        }

        self.fields[field] = object;
    }
}
