//! `AuthorizationConfiguration`: the ordered chain of authorizers.

use super::Effect;
use crate::cel::{Environment, Program, Type};
use crate::config_file::{self, ConfigError, optional_duration};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

const API_VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// Upstream's limits and defaults.
const MATCH_CONDITIONS_MAX: usize = 64;
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
const AUTHORIZED_TTL_DEFAULT: Duration = Duration::from_secs(300);
const UNAUTHORIZED_TTL_DEFAULT: Duration = Duration::from_secs(30);

/// One authorizer of the chain.
#[derive(Debug)]
pub enum AuthorizerConfig {
    /// The node authorizer.
    Node,
    /// RBAC.
    Rbac,
    /// Has no opinion on anything.
    AlwaysDeny,
    /// A remote service that answers SubjectAccessReviews.
    Webhook(WebhookConfig),
}

/// The settings of an authorization webhook.
#[derive(Debug)]
pub struct WebhookConfig {
    /// Its name in logs.
    pub name: String,
    /// The kubeconfig file with its URL and credentials.
    pub kubeconfig: String,
    /// The version of SubjectAccessReview that it speaks: `v1` or `v1beta1`.
    pub version: String,
    /// How long a response that allows is cached.
    pub authorized_ttl: Duration,
    /// How long any other response is cached.
    pub unauthorized_ttl: Duration,
    /// The time limit of one request, retries included.
    pub timeout: Duration,
    /// The decision if the webhook or a match condition fails.
    pub on_failure: Effect,
    match_conditions: Vec<Program>,
}

/// Why a match condition has no result. The webhook's failure policy then decides.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ConditionError {
    #[error("match condition: the result is not a bool")]
    NotBool,
    #[error("match condition: {0}")]
    Evaluation(#[source] xebec_cel::Error),
}

impl WebhookConfig {
    /// Whether the webhook is asked about this SubjectAccessReview `spec`. A false condition outweighs a failed one.
    ///
    /// # Errors
    /// A condition could not be evaluated.
    pub fn applies_to(&self, spec: &Value) -> Result<bool, ConditionError> {
        let mut result = Ok(true);
        for condition in &self.match_conditions {
            match condition.evaluate_json(&[("request", spec)]) {
                Ok(Value::Bool(true)) => {}
                Ok(Value::Bool(false)) => return Ok(false),
                Ok(_) => result = Err(ConditionError::NotBool),
                Err(error) => result = Err(ConditionError::Evaluation(error)),
            }
        }
        result
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    authorizers: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    r#type: String,
    name: String,
    webhook: Option<WebhookEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WebhookEntry {
    #[serde(default, rename = "authorizedTTL", deserialize_with = "optional_duration")]
    authorized_ttl: Option<Duration>,
    #[serde(default, rename = "unauthorizedTTL", deserialize_with = "optional_duration")]
    unauthorized_ttl: Option<Duration>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    #[serde(default, deserialize_with = "optional_duration")]
    timeout: Option<Duration>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: Option<String>,
    failure_policy: FailurePolicy,
    connection_info: ConnectionInfo,
    #[serde(default)]
    match_conditions: Vec<MatchCondition>,
}

#[derive(Deserialize)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, tag = "type", rename_all_fields = "camelCase")]
enum ConnectionInfo {
    KubeConfigFile { kube_config_file: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MatchCondition {
    expression: String,
}

/// Decodes and validates a document, and compiles its match conditions.
///
/// # Errors
/// A message for the operator.
pub fn authorizer_chain(document: Value) -> Result<Vec<AuthorizerConfig>, ConfigError> {
    let file: File = config_file::decode_document(document, "AuthorizationConfiguration", &API_VERSIONS)?;
    if file.authorizers.is_empty() {
        return Err(ConfigError::at("authorizers", "at least one is required"));
    }

    for (index, entry) in file.authorizers.iter().enumerate() {
        let repeats =
            |other: &Entry| other.name == entry.name || (other.r#type == entry.r#type && other.webhook.is_none());
        if entry.name.is_empty() || file.authorizers[..index].iter().any(repeats) {
            return Err(ConfigError::at(
                format!("authorizers[{index}]"),
                "names must be unique, and only the type Webhook may repeat",
            ));
        }
    }

    let compile = |(index, Entry { r#type, name, webhook })| {
        let authorizer = match (r#type.as_str(), webhook) {
            ("Webhook", Some(webhook)) => WebhookEntry::compile(webhook, &name).map(AuthorizerConfig::Webhook),
            ("Webhook", None) | (_, Some(_)) => Err(ConfigError::new("the field webhook goes with the type Webhook")),
            ("Node", None) => Ok(AuthorizerConfig::Node),
            ("RBAC", None) => Ok(AuthorizerConfig::Rbac),
            ("AlwaysDeny", None) => Ok(AuthorizerConfig::AlwaysDeny),
            ("AlwaysAllow", None) => {
                Err(ConfigError::new("AlwaysAllow is not supported: authorization cannot be turned off"))
            }
            (other, None) => {
                Err(ConfigError::new(format!("{other} is not supported; use Node, RBAC, Webhook or AlwaysDeny")))
            }
        };
        authorizer.map_err(|error| error.below(&format!("authorizers[{index}]")))
    };
    file.authorizers.into_iter().enumerate().map(compile).collect()
}

impl WebhookEntry {
    fn compile(self, name: &str) -> Result<WebhookConfig, ConfigError> {
        let timeout = self.timeout.filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX);
        let timeout = timeout
            .ok_or_else(|| ConfigError::new(format!("timeout is required, and at most {}s", TIMEOUT_MAX.as_secs())))?;
        if !matches!(self.subject_access_review_version.as_str(), "v1" | "v1beta1") {
            return Err(ConfigError::new("subjectAccessReviewVersion must be v1 or v1beta1"));
        }

        let version = self.match_condition_subject_access_review_version;
        if version.map_or(!self.match_conditions.is_empty(), |version| version != "v1") {
            return Err(ConfigError::new("matchConditionSubjectAccessReviewVersion must be v1"));
        }
        if self.match_conditions.len() > MATCH_CONDITIONS_MAX {
            return Err(ConfigError::new(format!("at most {MATCH_CONDITIONS_MAX} matchConditions are allowed")));
        }

        let environment = Environment::default().variable("request", review_spec_type());
        let conditions = self.match_conditions.iter().map(|one| environment.compile(&one.expression, &[Type::Bool]));
        let ttl = |is_cached: Option<bool>, ttl: Option<Duration>, default: Duration| match is_cached {
            Some(false) => Duration::ZERO,
            _ => ttl.filter(|ttl| !ttl.is_zero()).unwrap_or(default),
        };

        let ConnectionInfo::KubeConfigFile { kube_config_file } = self.connection_info;
        Ok(WebhookConfig {
            name: name.to_owned(),
            kubeconfig: kube_config_file,
            version: self.subject_access_review_version,
            authorized_ttl: ttl(self.cache_authorized_requests, self.authorized_ttl, AUTHORIZED_TTL_DEFAULT),
            unauthorized_ttl: ttl(self.cache_unauthorized_requests, self.unauthorized_ttl, UNAUTHORIZED_TTL_DEFAULT),
            timeout,
            on_failure: if matches!(self.failure_policy, FailurePolicy::Deny) {
                Effect::Deny
            } else {
                Effect::NoOpinion
            },
            match_conditions: conditions
                .collect::<Result<_, _>>()
                .map_err(|error| ConfigError::new(format!("matchConditions: {error}")))?,
        })
    }
}

fn review_spec_type() -> Type {
    let strings = || Type::list(Type::String);
    let object = |name: &str, texts: &[&'static str], others: Vec<(&'static str, Type)>| {
        Type::object(&format!("kubernetes.{name}"), texts.iter().map(|field| (*field, Type::String)).chain(others))
    };

    let requirement = object("SelectorRequirement", &["key", "operator"], vec![("values", strings())]);
    let selector = object("SelectorAttributes", &["rawSelector"], vec![("requirements", Type::list(requirement))]);
    let resource = object(
        "ResourceAttributes",
        &["namespace", "verb", "group", "version", "resource", "subresource", "name"],
        vec![("fieldSelector", selector.clone()), ("labelSelector", selector)],
    );

    let fields = vec![
        ("groups", strings()),
        ("extra", Type::map(Type::String, strings())),
        ("resourceAttributes", resource),
        ("nonResourceAttributes", object("NonResourceAttributes", &["path", "verb"], Vec::new())),
    ];
    object("SubjectAccessReviewSpec", &["user", "uid"], fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(authorizers: Value) -> Result<Vec<AuthorizerConfig>, ConfigError> {
        authorizer_chain(
            json!({"apiVersion": API_VERSIONS[0], "kind": "AuthorizationConfiguration", "authorizers": authorizers}),
        )
    }

    fn webhook(overrides: Value) -> Value {
        let mut webhook = json!({"timeout": "3s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "matchConditionSubjectAccessReviewVersion": "v1",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": "/k"}});
        json_patch::merge(&mut webhook, &overrides);
        json!([{"type": "Webhook", "name": "w", "webhook": webhook}])
    }

    #[test]
    fn a_false_match_condition_outweighs_a_failed_one() {
        let conditions = ["request.resourceAttributes.namespace == 'a'", "request.user == 'ann'"];
        let chain =
            parse(webhook(json!({"matchConditions": conditions.map(|one| json!({"expression": one}))}))).unwrap();
        let [AuthorizerConfig::Webhook(webhook)] = &chain[..] else { panic!("{chain:?}") };
        assert_eq!(webhook.applies_to(&json!({"user": "ann", "resourceAttributes": {"namespace": "a"}})), Ok(true));
        assert_eq!(webhook.applies_to(&json!({"user": "bob"})), Ok(false));
        assert!(webhook.applies_to(&json!({"user": "ann"})).is_err());
    }

    #[test]
    fn invalid_configurations_are_rejected() {
        for (authorizers, expected) in [
            (json!([]), "at least one"),
            (json!([{"type": "AlwaysAllow", "name": "a"}]), "cannot be turned off"),
            (json!([{"type": "ABAC", "name": "a"}]), "not supported"),
            (json!([{"type": "RBAC", "name": "a"}, {"type": "RBAC", "name": "b"}]), "may repeat"),
            (webhook(json!({"timeout": "31s"})), "at most 30s"),
            (webhook(json!({"retries": 1})), "unknown field `retries`"),
            (webhook(json!({"connectionInfo": {"type": "InClusterConfig"}})), "unsupported value"),
            (webhook(json!({"matchConditions": [{"expression": "request.name == ''"}]})), "compilation failed"),
        ] {
            let error = parse(authorizers).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
