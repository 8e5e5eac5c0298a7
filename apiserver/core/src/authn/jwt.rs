//! From the claims of an OIDC ID token, whose signature is verified, to a user.

use super::config::Issuer;
use crate::User;
use crate::cel::Program;
use serde_json::{Value, json};

/// Tolerated difference between the issuer's clock and this server's, for `nbf`.
const NOT_BEFORE_LEEWAY_SECONDS: f64 = 60.0;

/// The validation rules and claim mappings of one issuer.
#[derive(Debug)]
pub struct JwtRules {
    /// The issuer.
    pub issuer: Issuer,
    pub(super) claim_rules: Vec<ClaimRule>,
    pub(super) username: Mapping,
    pub(super) groups: Option<Mapping>,
    pub(super) uid: Option<Mapping>,
    pub(super) extra: Vec<(String, Program)>,
    pub(super) user_rules: Vec<Rule>,
}

#[derive(Debug)]
pub(super) enum ClaimRule {
    Equals { claim: String, value: String },
    Expression(Rule),
}

/// An expression that must be true.
#[derive(Debug)]
pub(super) struct Rule {
    pub(super) program: Program,
    pub(super) expression: String,
    pub(super) message: String,
}

#[derive(Debug)]
pub(super) enum Mapping {
    Claim { claim: String, prefix: String },
    Expression(Program),
}

/// Why a token's claims are rejected.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ClaimsError {
    #[error("the token is from another issuer")]
    Issuer,
    #[error("the token is for another audience")]
    Audience,
    #[error("the token has expired, or has no expiry")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the email address is not verified")]
    EmailUnverified,
    #[error("claim {claim:?} is a distributed claim, which is not supported")]
    Distributed { claim: String },
    #[error("required claim {claim:?} is missing or has another value")]
    Required { claim: String },
    #[error("validation expression {expression:?} failed: {message}")]
    RuleViolated { expression: String, message: String },
    #[error("validation expression {expression:?}: {source}")]
    RuleEvaluation { expression: String, source: xebec_cel::Error },
    #[error("claim mapping: {0}")]
    Mapping(#[source] xebec_cel::Error),
    #[error("the user name or UID is missing, empty or not a string")]
    NoIdentity,
    #[error("expected a string or a list of strings")]
    NotStrings,
}

impl JwtRules {
    /// Validates the claims at `now` (Unix seconds) and maps them.
    ///
    /// # Errors
    /// Why the token is rejected.
    pub fn authenticate(&self, claims: &Value, now: i64) -> Result<User, ClaimsError> {
        self.validate(claims, now as f64)?;

        let mut user = User { name: self.username.string(claims)?, ..User::default() };
        if let Some(groups) = &self.groups {
            user.groups = groups.strings(claims)?;
        }
        if let Some(uid) = &self.uid {
            user.uid = uid.string(claims)?;
        }

        for (key, program) in &self.extra {
            user.extra.insert(key.clone(), strings(&evaluate(program, claims)?)?);
        }
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            user.extra.insert("authentication.kubernetes.io/credential-id".into(), vec![format!("JTI={id}")]);
        }
        user.extra.retain(|_, values| !values.is_empty());

        let info = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for rule in &self.user_rules {
            rule.check("user", &info)?;
        }
        Ok(user)
    }

    fn validate(&self, claims: &Value, now: f64) -> Result<(), ClaimsError> {
        if claims["iss"] != self.issuer.url.as_str() {
            return Err(ClaimsError::Issuer);
        }
        if !strings(&claims["aud"])?.iter().any(|audience| self.issuer.audiences.contains(audience)) {
            return Err(ClaimsError::Audience);
        }

        if claims["exp"].as_f64().is_none_or(|expiry| expiry <= now) {
            return Err(ClaimsError::Expired);
        }
        if claims.get("nbf").is_some_and(|nbf| nbf.as_f64().is_none_or(|nbf| nbf > now + NOT_BEFORE_LEEWAY_SECONDS)) {
            return Err(ClaimsError::NotYetValid);
        }

        let is_email = matches!(&self.username, Mapping::Claim { claim, .. } if claim == "email");
        if is_email && claims.get("email_verified").is_some_and(|verified| verified != true) {
            return Err(ClaimsError::EmailUnverified);
        }

        // Ignoring groups that are stored elsewhere could bypass a rule that denies one of them.
        if let Some(Mapping::Claim { claim, .. }) = &self.groups
            && claims.get(claim).is_none()
            && claims["_claim_names"].get(claim).is_some()
        {
            return Err(ClaimsError::Distributed { claim: claim.clone() });
        }

        self.claim_rules.iter().try_for_each(|rule| match rule {
            ClaimRule::Equals { claim, value } if claims[claim] == value.as_str() => Ok(()),
            ClaimRule::Equals { claim, .. } => Err(ClaimsError::Required { claim: claim.clone() }),
            ClaimRule::Expression(rule) => rule.check("claims", claims),
        })
    }
}

impl Rule {
    fn check(&self, variable: &str, value: &Value) -> Result<(), ClaimsError> {
        match self.program.evaluate_json(&[(variable, value)]) {
            Ok(Value::Bool(true)) => Ok(()),
            Ok(_) => {
                Err(ClaimsError::RuleViolated { expression: self.expression.clone(), message: self.message.clone() })
            }
            Err(source) => Err(ClaimsError::RuleEvaluation { expression: self.expression.clone(), source }),
        }
    }
}

impl Mapping {
    fn value(&self, claims: &Value) -> Result<(&str, Value), ClaimsError> {
        match self {
            Self::Claim { claim, prefix } => Ok((prefix, claims[claim].clone())),
            Self::Expression(program) => Ok(("", evaluate(program, claims)?)),
        }
    }

    fn string(&self, claims: &Value) -> Result<String, ClaimsError> {
        match self.value(claims)? {
            (prefix, Value::String(value)) if !value.is_empty() => Ok(format!("{prefix}{value}")),
            _ => Err(ClaimsError::NoIdentity),
        }
    }

    fn strings(&self, claims: &Value) -> Result<Vec<String>, ClaimsError> {
        let (prefix, value) = self.value(claims)?;
        Ok(strings(&value)?.iter().map(|value| format!("{prefix}{value}")).collect())
    }
}

fn evaluate(program: &Program, claims: &Value) -> Result<Value, ClaimsError> {
    program.evaluate_json(&[("claims", claims)]).map_err(ClaimsError::Mapping)
}

/// Null, a string or a list of strings, without the empty ones.
fn strings(value: &Value) -> Result<Vec<String>, ClaimsError> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let present = items.iter().filter(|item| !item.is_null() && *item != "");
    let strings: Option<_> = present.map(|item| item.as_str().map(str::to_owned)).collect();
    strings.ok_or(ClaimsError::NotStrings)
}

#[cfg(test)]
mod tests {
    use super::super::config::AuthenticationConfig;
    use super::*;
    use crate::config_file::ConfigError;

    const ISSUER: &str = "https://issuer.example";

    fn compile(overrides: Value) -> Result<JwtRules, ConfigError> {
        let mut entry = json!({
            "issuer": {"url": ISSUER, "audiences": ["kube"]},
            "claimMappings": {"username": {"claim": "email", "prefix": ""}, "groups": {"claim": "g", "prefix": "o:"}},
        });
        json_patch::merge(&mut entry, &overrides);
        let file =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [entry]});
        Ok(AuthenticationConfig::from_document(file, &["https://cluster".into()])?.jwt.remove(0))
    }

    fn claims(overrides: Value) -> Value {
        let mut claims =
            json!({"iss": ISSUER, "aud": ["x", "kube"], "exp": 2000, "sub": "7", "email": "a@b", "g": "dev"});
        json_patch::merge(&mut claims, &overrides);
        claims
    }

    #[test]
    fn standard_claims_are_enforced() {
        let rules = compile(json!({})).unwrap();
        assert_eq!(rules.authenticate(&claims(json!({})), 1000), Ok(User::new("a@b", &["o:dev"])));
        for (overrides, expected) in [
            (json!({"iss": "https://other"}), "issuer"),
            (json!({"aud": "x"}), "audience"),
            (json!({"exp": 1000}), "expired"),
            (json!({"exp": null}), "no expiry"),
            (json!({"nbf": 1100}), "not valid yet"),
            (json!({"email_verified": "true"}), "not verified"),
            (json!({"email": ""}), "user name"),
            (json!({"g": [1]}), "list of strings"),
            (json!({"g": null, "_claim_names": {"g": "source"}}), "distributed"),
        ] {
            let error = rules.authenticate(&claims(overrides), 1000).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn expressions_validate_and_map() {
        let rules = compile(json!({
            "claimValidationRules": [{"expression": "claims.exp < 3000", "message": "too long"}],
            "claimMappings": {
                "username": {"claim": null, "prefix": null, "expression": "claims.sub + ':x'"},
                "groups": {"claim": null, "prefix": null, "expression": "claims.g.split(',')"},
                "uid": {"claim": "sub"},
                "extra": [{"key": "a.example/tenant", "valueExpression": "claims.?tenant.orValue('')"}],
            },
            "userValidationRules": [{"expression": "user.groups.all(g, !g.startsWith('system:'))", "message": "reserved"}],
        }))
        .unwrap();
        let user = |overrides: Value| rules.authenticate(&claims(overrides), 1000);
        assert_eq!(user(json!({"g": "a,b"})), Ok(User { uid: "7".into(), ..User::new("7:x", &["a", "b"]) }));
        assert_eq!(user(json!({"tenant": "t"})).unwrap().extra["a.example/tenant"], ["t"]);
        assert!(user(json!({"exp": 4000})).unwrap_err().to_string().ends_with("too long"));
        assert!(user(json!({"g": "system:masters"})).unwrap_err().to_string().ends_with("reserved"));
    }

    #[test]
    fn invalid_configurations_are_rejected() {
        let username = |expression: &str| json!({"claimMappings": {"username": {"claim": null, "prefix": null, "expression": expression}}});
        for (overrides, expected) in [
            (json!({"issuer": {"url": "http://issuer.example"}}), "https"),
            (json!({"issuer": {"url": "https://cluster"}}), "--service-account-issuer"),
            (json!({"issuer": {"audiences": ["a", "b"]}}), "MatchAny"),
            (json!({"issuer": {"egressSelectorType": "cluster"}}), "unknown field `egressSelectorType`"),
            (json!({"claimMappings": {"username": {"prefix": null}}}), "claim and prefix"),
            (json!({"claimMappings": {"extra": [{"key": "a.k8s.io/x", "valueExpression": "'a'"}]}}), "outside k8s.io"),
            (username("1"), "must evaluate to string"),
            (username("claims.email"), "email_verified"),
        ] {
            let error = compile(overrides).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
