//! Bound ServiceAccount tokens: claims, and the checks that need no stored objects.

use super::jws::Jws;
use super::keys::VerifyingKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Clock skew tolerated in `nbf`, in seconds.
const SKEW_SECONDS: i64 = 10;

/// Claims of a bound token (kubernetes `pkg/serviceaccount/claims.go`).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claims {
    /// The recipients that may accept the token.
    #[serde(default)]
    pub aud: Audiences,
    /// Expiry, in Unix seconds.
    #[serde(default)]
    pub exp: i64,
    /// Time of issue, in Unix seconds.
    #[serde(default)]
    pub iat: i64,
    /// One of `--service-account-issuer`.
    #[serde(default)]
    pub iss: String,
    /// Unique ID, which audit events show as the credential ID.
    #[serde(default)]
    pub jti: String,
    /// What the token is bound to.
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: Binding,
    /// Start of validity, in Unix seconds.
    #[serde(default)]
    pub nbf: i64,
    /// `system:serviceaccount:<namespace>:<name>`.
    #[serde(default)]
    pub sub: String,
}

/// The objects a token is bound to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Binding {
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    /// Node of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<ObjectName>,
    /// The pod whose deletion invalidates the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<ObjectName>,
    /// The Secret whose deletion invalidates the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<ObjectName>,
    /// The ServiceAccount that the token authenticates as.
    pub serviceaccount: ObjectName,
    /// When an extended token should have been replaced, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

/// A reference to a bound object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectName {
    /// Its `metadata.name`.
    pub name: String,
    /// Tells the object from a later one of the same name.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// One audience or several, as JWT allows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Value", into = "Vec<String>")]
pub struct Audiences(pub Vec<String>);

impl From<Value> for Audiences {
    fn from(value: Value) -> Self {
        match value {
            Value::String(one) => Self(vec![one]),
            Value::Array(many) => Self(many.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
            _ => Self::default(),
        }
    }
}

impl From<Audiences> for Vec<String> {
    fn from(audiences: Audiences) -> Self {
        audiences.0
    }
}

/// Checks the signature, validity period and subject of a token whose issuer is this cluster.
pub(super) fn verify(jws: &Jws<'_>, keys: &[VerifyingKey], now: i64) -> Result<Claims, &'static str> {
    if !jws.is_signed_by(keys) {
        return Err("invalid signature");
    }

    let claims = Claims::deserialize(&jws.claims).map_err(|_| "malformed claims")?;
    if claims.exp != 0 && now >= claims.exp {
        return Err("service account token has expired");
    }
    if claims.nbf != 0 && now + SKEW_SECONDS < claims.nbf {
        return Err("service account token is not valid yet");
    }

    let subject =
        format!("system:serviceaccount:{}:{}", claims.kubernetes.namespace, claims.kubernetes.serviceaccount.name);
    if claims.sub != subject {
        return Err("the subject does not match the ServiceAccount");
    }
    Ok(claims)
}
