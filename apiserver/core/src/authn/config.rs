//! `AuthenticationConfiguration`: its file format and validation.

use super::jwt::{ClaimRule, JwtRules, Mapping, Rule};
use crate::cel::{Environment, Program, Type};
use crate::config_file::{self, ConfigError};
use serde::Deserialize;
use serde_json::Value;

const API_VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// Upstream's limit of issuers in one file.
const ISSUERS_MAX: usize = 64;

/// A validated configuration.
#[derive(Debug, Default)]
pub struct AuthenticationConfig {
    /// The OIDC issuers.
    pub jwt: Vec<JwtRules>,
    /// Where anonymous requests are accepted, if the file says so.
    pub anonymous: Option<Anonymous>,
}

/// Where requests without credentials are `system:anonymous`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Anonymous {
    enabled: bool,
    conditions: Vec<AnonymousCondition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct AnonymousCondition {
    path: String,
}

impl Anonymous {
    /// On every path, or on none.
    pub fn everywhere(enabled: bool) -> Self {
        Self { enabled, conditions: Vec::new() }
    }

    /// Whether anonymous requests are accepted for this path.
    pub fn allows(&self, path: &str) -> bool {
        self.enabled && (self.conditions.is_empty() || self.conditions.iter().any(|condition| condition.path == path))
    }
}

/// Where an issuer's keys come from, and whom its tokens must be for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Issuer {
    /// The `iss` claim.
    pub url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: String,
    /// The CAs of the issuer's serving certificate (PEM). Empty: the system's.
    pub certificate_authority: String,
    /// The `aud` claim must contain one of these.
    pub audiences: Vec<String>,
    audience_match_policy: String,
}

impl Issuer {
    /// The URL of the discovery document.
    pub fn discovery_url(&self) -> String {
        match self.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/')),
            url => url.to_owned(),
        }
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let is_plain_https = |url: &str| {
            let host = url.strip_prefix("https://").and_then(|rest| rest.split('/').next());
            host.is_some_and(|host| !host.is_empty() && !host.contains('@')) && !url.contains(['?', '#', ' '])
        };

        let problem = if !is_plain_https(&self.url) || !is_plain_https(&self.discovery_url()) {
            "url and discoveryURL must be https URLs without user, query or fragment"
        } else if self.discovery_url.trim_end_matches('/') == self.url.trim_end_matches('/') {
            "discoveryURL must differ from url"
        } else if self.audiences.is_empty() || self.audiences.iter().any(String::is_empty) {
            "at least one audience is required, and none may be empty"
        } else if self.audience_match_policy != "MatchAny"
            && (self.audiences.len() > 1 || !self.audience_match_policy.is_empty())
        {
            "audienceMatchPolicy must be MatchAny; it may be omitted with a single audience"
        } else {
            return Ok(());
        };
        Err(ConfigError::at("issuer", problem))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    jwt: Vec<JwtEntry>,
    anonymous: Option<Anonymous>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct JwtEntry {
    issuer: Issuer,
    claim_validation_rules: Vec<ClaimRuleEntry>,
    claim_mappings: Mappings,
    user_validation_rules: Vec<UserRuleEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ClaimRuleEntry {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct UserRuleEntry {
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mappings {
    username: MappingEntry,
    groups: MappingEntry,
    uid: MappingEntry,
    extra: Vec<ExtraEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MappingEntry {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ExtraEntry {
    key: String,
    value_expression: String,
}

impl AuthenticationConfig {
    /// Decodes and validates a document, and compiles its expressions. No issuer may be one of `reserved_issuers`.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn from_document(document: Value, reserved_issuers: &[String]) -> Result<Self, ConfigError> {
        let file: File = config_file::decode_document(document, "AuthenticationConfiguration", &API_VERSIONS)?;
        if file.jwt.len() > ISSUERS_MAX {
            return Err(ConfigError::at("jwt", format!("at most {ISSUERS_MAX} issuers are allowed")));
        }
        if file.anonymous.as_ref().is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty()) {
            return Err(ConfigError::at("anonymous", "conditions require enabled: true"));
        }

        let mut jwt: Vec<JwtRules> = Vec::new();
        for (index, entry) in file.jwt.into_iter().enumerate() {
            let url = &entry.issuer.url;
            if reserved_issuers.contains(url) || jwt.iter().any(|other| other.issuer.url == *url) {
                return Err(ConfigError::at(
                    format!("jwt[{index}].issuer"),
                    format!("{url:?} is a duplicate, or a --service-account-issuer"),
                ));
            }
            jwt.push(entry.compile().map_err(|error| error.below(&format!("jwt[{index}]")))?);
        }
        Ok(Self { jwt, anonymous: file.anonymous })
    }
}

impl JwtEntry {
    fn compile(self) -> Result<JwtRules, ConfigError> {
        self.issuer.validate()?;

        let Mappings { username, groups, uid, extra } = self.claim_mappings;
        let username = username.compile("username", true, &[Type::String])?;
        let mut rules = JwtRules {
            issuer: self.issuer,
            claim_rules: self
                .claim_validation_rules
                .into_iter()
                .map(ClaimRuleEntry::compile)
                .collect::<Result<_, _>>()?,
            username: username
                .ok_or_else(|| ConfigError::at("claimMappings.username", "claim or expression is required"))?,
            groups: groups.compile("groups", true, &[])?,
            uid: uid.compile("uid", false, &[Type::String])?,
            extra: Vec::new(),
            user_rules: self.user_validation_rules.into_iter().map(UserRuleEntry::compile).collect::<Result<_, _>>()?,
        };

        for ExtraEntry { key, value_expression } in extra {
            if !is_extra_key(&key) || rules.extra.iter().any(|(other, _)| *other == key) {
                return Err(ConfigError::at(
                    "claimMappings.extra",
                    format!(
                        "key {key:?} must be unique, lower case and of the form example.com/name, \
                         outside k8s.io and kubernetes.io"
                    ),
                ));
            }
            rules.extra.push((key, over_claims("claimMappings.extra", &value_expression, &[])?));
        }

        check_email_verified(&rules)?;
        Ok(rules)
    }
}

impl ClaimRuleEntry {
    fn compile(self) -> Result<ClaimRule, ConfigError> {
        let Self { claim, required_value, expression, message } = self;
        match (claim.is_empty(), expression.is_empty()) {
            (false, true) if message.is_empty() => Ok(ClaimRule::Equals { claim, value: required_value }),
            (true, false) if required_value.is_empty() => {
                let program = over_claims("claimValidationRules", &expression, &[Type::Bool])?;
                Ok(ClaimRule::Expression(Rule { program, expression, message }))
            }
            _ => Err(ConfigError::at(
                "claimValidationRules",
                "expected either claim and requiredValue, or expression and message",
            )),
        }
    }
}

impl UserRuleEntry {
    fn compile(self) -> Result<Rule, ConfigError> {
        let strings = || Type::list(Type::String);
        let extra = Type::map(Type::String, strings());
        let fields = [("username", Type::String), ("uid", Type::String), ("groups", strings()), ("extra", extra)];
        let environment = Environment::default().variable("user", Type::object("kubernetes.UserInfo", fields));
        let program = environment.compile(&self.expression, &[Type::Bool]);
        let program =
            program.map_err(|source| ConfigError::Expression { path: "userValidationRules".into(), source })?;
        Ok(Rule { program, expression: self.expression, message: self.message })
    }
}

impl MappingEntry {
    fn compile(self, name: &str, has_prefix: bool, results: &[Type]) -> Result<Option<Mapping>, ConfigError> {
        let field = format!("claimMappings.{name}");
        match (self.claim.is_empty(), self.expression.is_empty(), self.prefix) {
            (true, true, None) => Ok(None),
            (true, false, None) => Ok(Some(Mapping::Expression(over_claims(&field, &self.expression, results)?))),
            (false, true, prefix) if prefix.is_some() == has_prefix => {
                Ok(Some(Mapping::Claim { claim: self.claim, prefix: prefix.unwrap_or_default() }))
            }
            _ if has_prefix => {
                Err(ConfigError::at(field, "expected either claim and prefix (which may be \"\"), or expression"))
            }
            _ => Err(ConfigError::at(field, "expected either claim or expression")),
        }
    }
}

fn over_claims(field: &str, expression: &str, results: &[Type]) -> Result<Program, ConfigError> {
    let environment = Environment::default().variable("claims", Type::map(Type::String, Type::Dyn));
    environment.compile(expression, results).map_err(|source| ConfigError::Expression { path: field.into(), source })
}

fn is_extra_key(key: &str) -> bool {
    let Some((domain, path)) = key.split_once('/') else { return false };
    let is_reserved = ["k8s.io", "kubernetes.io"].iter().any(|own| format!(".{domain}").ends_with(&format!(".{own}")));
    !domain.is_empty()
        && !path.is_empty()
        && !is_reserved
        && !key.chars().any(|c| c.is_uppercase() || c.is_whitespace())
}

/// Many issuers let users enter any address: an unverified one must not become a user name unnoticed.
fn check_email_verified(rules: &JwtRules) -> Result<(), ConfigError> {
    let Mapping::Expression(username) = &rules.username else { return Ok(()) };
    let validations = rules.claim_rules.iter().filter_map(|rule| match rule {
        ClaimRule::Expression(rule) => Some(&rule.program),
        ClaimRule::Equals { .. } => None,
    });
    let mut programs = validations.chain(rules.extra.iter().map(|(_, program)| program)).chain([username]);
    if username.selects("claims", "email") && !programs.any(|program| program.selects("claims", "email_verified")) {
        return Err(ConfigError::at(
            "claimMappings.username",
            "uses claims.email, so some expression must use claims.email_verified",
        ));
    }
    Ok(())
}
