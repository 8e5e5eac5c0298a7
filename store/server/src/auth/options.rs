//! `--auth-token` (etcd `server/auth/store.go` `decomposeOpts`, `server/auth/options.go`).

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use crate::run::Error;

/// Default lifetime of an unused simple token, in seconds (etcd `--auth-token-ttl`).
pub(crate) const TOKEN_TTL_SECONDS_DEFAULT: u64 = 300;
/// bcrypt's cost of hashing passwords (etcd `--bcrypt-cost`).
pub(crate) const BCRYPT_COST_DEFAULT: u32 = 10;
/// How long a signed token is valid (etcd `auth.DefaultTTL`).
const JWT_TTL_DEFAULT: Duration = Duration::from_secs(300);

/// What kind of token a member issues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AuthOptions {
    Simple,
    Jwt(JwtOptions),
    None,
}

/// `jwt,sign-method=...,pub-key=...,priv-key=...,ttl=...`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JwtOptions {
    pub sign_method: String,
    pub public_key: Option<PathBuf>,
    pub private_key: Option<PathBuf>,
    pub ttl: Duration,
}

impl AuthOptions {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::Flag(format!("--auth-token: {reason}"));
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();

        let mut options = BTreeMap::new();
        for part in parts {
            let (name, value) = part.split_once('=').ok_or_else(|| invalid(&format!("{part} is not name=value")))?;
            if options.insert(name, value).is_some() {
                return Err(invalid(&format!("duplicate option {name}")));
            }
        }

        match kind {
            "simple" => Ok(Self::Simple),
            "" => Ok(Self::None),
            "jwt" => {
                let mut take = |name: &str| options.remove(name).filter(|value| !value.is_empty());
                let sign_method = take("sign-method").ok_or_else(|| invalid("jwt needs a sign-method"))?.to_owned();
                let public_key = take("pub-key").map(PathBuf::from);
                let private_key = take("priv-key").map(PathBuf::from);
                let ttl = take("ttl")
                    .map(|ttl| xebec_duration::parse(ttl).map_err(|_| invalid(&format!("invalid duration {ttl}"))));
                let ttl = ttl.transpose()?.unwrap_or(JWT_TTL_DEFAULT);

                if !options.is_empty() {
                    let names: Vec<&str> = options.into_keys().collect();
                    tracing::warn!(?names, "--auth-token: unknown options");
                }

                Ok(Self::Jwt(JwtOptions { sign_method, public_key, private_key, ttl }))
            }
            _ => Err(invalid(&format!("unknown token type {kind}; use simple or jwt"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_use_etcd_syntax() {
        assert_eq!(AuthOptions::parse("simple").unwrap(), AuthOptions::Simple);
        assert_eq!(AuthOptions::parse("").unwrap(), AuthOptions::None);
        let parsed = AuthOptions::parse("jwt,pub-key=a.pem,priv-key=b.pem,sign-method=RS256,ttl=10m").unwrap();
        let expected = JwtOptions {
            sign_method: "RS256".into(),
            public_key: Some("a.pem".into()),
            private_key: Some("b.pem".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(parsed, AuthOptions::Jwt(expected));
        for wrong in ["other", "jwt", "jwt,sign-method", "jwt,ttl=1m", "jwt,sign-method=HS256,sign-method=HS256"] {
            assert!(AuthOptions::parse(wrong).is_err(), "{wrong}");
        }
    }
}
