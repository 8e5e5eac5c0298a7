//! What the chain of authorizers is asked, what it decides, and both in the form of a SubjectAccessReview.

use crate::User;
use crate::rbac::{Attributes, Decision, forbidden_message};
use crate::request::{Query, RequestInfo, Verb};
use serde_json::{Value, json};
use xebec_api::selector::{FieldSelector, LabelSelector, Operator};
use xebec_api::{GroupResource, Status, meta};

/// RBAC's attributes, and what only other authorizers look at.
#[derive(Clone, Debug)]
pub struct AccessRequest<'a> {
    /// User, verb and resource.
    pub attributes: Attributes<'a>,
    /// The API version, or `*`.
    pub api_version: &'a str,
    /// The field selector that limits the request.
    pub field_selector: FieldSelector,
    /// The label selector that limits the request.
    pub label_selector: LabelSelector,
}

impl<'a> From<Attributes<'a>> for AccessRequest<'a> {
    fn from(attributes: Attributes<'a>) -> Self {
        let field_selector = FieldSelector::default();
        let label_selector = LabelSelector::everything();
        Self { attributes, api_version: "*", field_selector, label_selector }
    }
}

impl<'a> AccessRequest<'a> {
    /// Of an HTTP request.
    pub fn of_request(user: &'a User, info: &'a RequestInfo, query: &Query) -> Self {
        let request = Self { api_version: &info.api_version, ..Attributes::of_request(user, info).into() };
        let selects = info.is_resource && matches!(info.verb, Verb::List | Verb::Watch | Verb::DeleteCollection);
        let selector = |name: &str| if selects { query.get(name).unwrap_or_default() } else { "" };
        request.with_selectors(selector("fieldSelector"), selector("labelSelector"))
    }

    /// Sets the selectors. One that cannot be parsed limits nothing, so that more is asked for, never less.
    #[must_use]
    pub fn with_selectors(self, field_selector: &str, label_selector: &str) -> Self {
        let field_selector = FieldSelector::parse(field_selector).unwrap_or_default();
        let label_selector = LabelSelector::parse(label_selector).unwrap_or_else(|_| LabelSelector::everything());
        Self { field_selector, label_selector, ..self }
    }

    /// The `spec` of a SubjectAccessReview of `authorization.k8s.io/v1`, with every scalar field present.
    pub fn to_review_spec(&self) -> Value {
        let Attributes { user, verb, namespace, api_group, resource, subresource, name, path, .. } = self.attributes;
        let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        if !self.attributes.resource_request {
            spec["nonResourceAttributes"] = json!({"path": path, "verb": verb});
            return spec;
        }

        let mut attributes = json!({
            "namespace": namespace, "verb": verb, "group": api_group, "version": self.api_version,
            "resource": resource, "subresource": subresource, "name": name,
        });
        for (field, requirements) in
            [("fieldSelector", self.field_requirements()), ("labelSelector", self.label_requirements())]
        {
            if !requirements.is_empty() {
                attributes[field] = json!({"requirements": requirements});
            }
        }
        spec["resourceAttributes"] = attributes;
        spec
    }

    fn field_requirements(&self) -> Vec<Value> {
        let requirements = self.field_selector.requirements().iter();
        let operator = |negated| if negated { "NotIn" } else { "In" };
        requirements
            .map(|one| json!({"key": one.field, "operator": operator(one.negated), "values": [one.value]}))
            .collect()
    }

    fn label_requirements(&self) -> Vec<Value> {
        let requirements = self.label_selector.requirements().iter().filter_map(|one| {
            let operator = match one.operator {
                Operator::In => "In",
                Operator::NotIn => "NotIn",
                Operator::Exists => "Exists",
                Operator::DoesNotExist => "DoesNotExist",
                Operator::GreaterThan | Operator::LessThan => return None,
            };
            Some(json!({"key": one.key, "operator": operator, "values": one.values}))
        });
        requirements.collect()
    }
}

/// The 403 for a permission that the user lacks.
pub fn forbidden(attributes: &Attributes<'_>, reason: &str) -> Status {
    let resource = if attributes.resource_request {
        GroupResource::new(attributes.api_group, attributes.resource)
    } else {
        GroupResource::default()
    };
    Status::forbidden(&resource, attributes.name, &forbidden_message(attributes, reason))
}

/// What an authorizer says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Effect {
    /// Allowed; later authorizers are not asked.
    Allow,
    /// Forbidden; later authorizers are not asked.
    Deny,
    /// The next authorizer decides. Forbidden if there is none.
    #[default]
    NoOpinion,
}

/// The result of one authorizer, or of the chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The decision.
    pub effect: Effect,
    /// Why, for the client.
    pub reason: String,
    /// What failed while deciding, or empty.
    pub error: String,
}

impl From<Decision> for Verdict {
    fn from(decision: Decision) -> Self {
        let (effect, reason) = match decision {
            Decision::Allow(reason) => (Effect::Allow, reason),
            Decision::NoOpinion(reason) => (Effect::NoOpinion, reason),
        };
        Self { effect, reason, error: String::new() }
    }
}

impl Verdict {
    /// Whether the request may proceed.
    pub fn is_allowed(&self) -> bool {
        self.effect == Effect::Allow
    }

    /// The verdict of the chain after its next authorizer. Reasons and errors add up until one decides.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        if next.effect != Effect::NoOpinion {
            return next;
        }
        let join = |one: String, other: String, separator: &str| {
            if one.is_empty() || other.is_empty() { one + &other } else { one + separator + &other }
        };
        Self { reason: join(self.reason, next.reason, "\n"), error: join(self.error, next.error, ", "), ..next }
    }

    /// Reads a webhook's `status`.
    pub fn from_review_status(status: &Value) -> Self {
        let reason = meta::str_at(status, &["reason"]).to_owned();
        let (effect, error) = match (status["allowed"] == true, status["denied"] == true) {
            (true, true) => (Effect::Deny, "webhook subject access review returned both allow and deny response"),
            (true, false) => (Effect::Allow, ""),
            (false, true) => (Effect::Deny, ""),
            (false, false) => (Effect::NoOpinion, ""),
        };
        Self { effect, reason, error: error.to_owned() }
    }

    /// The `status` of a SubjectAccessReview.
    pub fn to_review_status(&self) -> Value {
        let mut status = json!({"allowed": self.is_allowed()});
        if self.effect == Effect::Deny {
            status["denied"] = json!(true);
        }
        for (field, text) in [("reason", &self.reason), ("evaluationError", &self.error)] {
            if !text.is_empty() {
                status[field] = json!(text);
            }
        }
        status
    }
}
