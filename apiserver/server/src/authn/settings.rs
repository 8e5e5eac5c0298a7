//! The OIDC issuers and the anonymous paths: from `--authentication-config`, which is reloaded, or from flags.

use super::flags::AuthenticatorConfig;
use super::jwk::ALGORITHMS;
use super::jws::Jws;
use super::oidc::Oidc;
use crate::Error;
use crate::config_file::{ConfigFile, file_error};
use crate::egress::Egress;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use xebec_apiserver_core::User;
use xebec_apiserver_core::authn::config::{Anonymous, AuthenticationConfig};

/// Flags of OIDC authentication.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct OidcFlags {
    /// AuthenticationConfiguration file with OIDC issuers and anonymous paths. Reloaded when it changes.
    #[arg(long, conflicts_with_all = [
        "oidc_issuer_url", "oidc_client_id", "oidc_ca_file", "oidc_username_claim", "oidc_username_prefix",
        "oidc_groups_claim", "oidc_groups_prefix", "oidc_required_claim", "oidc_signing_algs",
    ])]
    pub authentication_config: Option<PathBuf>,
    /// https URL of an OIDC issuer whose ID tokens are accepted.
    #[arg(long, requires = "oidc_client_id")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that an ID token must have.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_client_id: Option<String>,
    /// CA (PEM) of the OIDC issuer's serving certificate [default: the system's CAs].
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim of an ID token that holds the user name.
    #[arg(long, default_value = "sub", requires = "oidc_issuer_url")]
    pub oidc_username_claim: String,
    /// Prefix of OIDC user names; "-" for none [default: "ISSUER_URL#", none for the claim email].
    #[arg(long, allow_hyphen_values = true, requires = "oidc_issuer_url")]
    pub oidc_username_prefix: Option<String>,
    /// Claim of an ID token that holds the user's groups.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix of OIDC group names.
    #[arg(long, requires = "oidc_groups_claim")]
    pub oidc_groups_prefix: Option<String>,
    /// A claim that an ID token must have, as name=value. May be repeated.
    #[arg(long, requires = "oidc_issuer_url")]
    pub oidc_required_claim: Vec<String>,
    /// Signature algorithms accepted for ID tokens.
    #[arg(long, default_value = "RS256", value_delimiter = ',', value_parser = ALGORITHMS, requires = "oidc_issuer_url")]
    pub oidc_signing_algs: Vec<String>,
}

impl OidcFlags {
    /// The AuthenticationConfiguration that the `--oidc-*` flags stand for.
    fn document(&self) -> Result<Value, Error> {
        let mut document = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"});
        let Some(url) = &self.oidc_issuer_url else { return Ok(document) };

        let read = |path: &PathBuf| std::fs::read_to_string(path).map_err(|error| file_error(path, error.to_string()));
        let ca = self.oidc_ca_file.as_ref().map(read).transpose()?;
        let prefix = match self.oidc_username_prefix.as_deref().unwrap_or_default() {
            "" if self.oidc_username_claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        let groups_prefix = self.oidc_groups_prefix.as_deref().unwrap_or_default();
        let required = self.oidc_required_claim.iter().map(|pair| match pair.split_once('=') {
            Some((claim, value)) => Ok(json!({"claim": claim.trim(), "requiredValue": value.trim()})),
            None => Err(Error::Flag { flag: "oidc-required-claim", reason: format!("{pair:?} is not name=value") }),
        });

        document["jwt"] = json!([{
            "issuer": {"url": url, "audiences": [self.oidc_client_id.as_deref().unwrap_or_default()], "certificateAuthority": ca},
            "claimValidationRules": required.collect::<Result<Vec<_>, _>>()?,
            "claimMappings": {
                "username": {"claim": self.oidc_username_claim, "prefix": prefix},
                "groups": self.oidc_groups_claim.as_ref().map(|claim| json!({"claim": claim, "prefix": groups_prefix})),
            },
        }]);
        Ok(document)
    }
}

/// The settings in effect, and what reloading them needs.
pub(super) struct Settings {
    current: ArcSwap<Loaded>,
    /// The file to reload, until [`Settings::reload`] takes it.
    file: Mutex<Option<ConfigFile>>,
    algorithms: Vec<String>,
    anonymous_flag: bool,
    service_account_issuers: Vec<String>,
    egress: Egress,
}

#[derive(Default)]
struct Loaded {
    issuers: Vec<Oidc>,
    anonymous: Anonymous,
}

impl Settings {
    pub(super) fn new(config: &AuthenticatorConfig<'_>, egress: &Egress) -> Result<Self, Error> {
        let own = &config.flags.oidc;
        let file = own.authentication_config.as_deref().map(ConfigFile::read).transpose()?;
        let settings = Self {
            current: ArcSwap::default(),
            file: Mutex::default(),
            algorithms: if file.is_some() {
                ALGORITHMS.map(String::from).to_vec()
            } else {
                own.oidc_signing_algs.clone()
            },
            anonymous_flag: config.allows_anonymous,
            service_account_issuers: config.issuers.to_vec(),
            egress: egress.clone(),
        };

        match &file {
            Some(file) => file.parse(|document| settings.apply(document))?,
            None => {
                settings.apply(own.document()?).map_err(|reason| Error::Flag { flag: "oidc-issuer-url", reason })?
            }
        }
        Ok(Self { file: Mutex::new(file), ..settings })
    }

    /// Applies changes of the file, for ever. Returns at once if there is none.
    pub(super) async fn reload(&self) {
        let file = self.file.lock().take();
        if let Some(file) = file {
            file.watch(|document| std::future::ready(self.apply(document))).await;
        }
    }

    fn apply(&self, document: Value) -> Result<(), String> {
        let config = AuthenticationConfig::from_document(document, &self.service_account_issuers)
            .map_err(|error| error.to_string())?;
        if config.anonymous.is_some() && !self.anonymous_flag {
            return Err("anonymous cannot be combined with --anonymous-auth=false".into());
        }

        let previous = self.current.load();
        let issuers = config.jwt.into_iter().map(|rules| Oidc::new(rules, &previous.issuers, &self.egress));
        let issuers = issuers.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        let anonymous = config.anonymous.unwrap_or(Anonymous::everywhere(self.anonymous_flag));
        self.current.store(Arc::new(Loaded { issuers, anonymous }));
        Ok(())
    }

    pub(super) fn allows_anonymous(&self, path: &str) -> bool {
        self.current.load().anonymous.allows(path)
    }

    /// The user of an ID token of one of the issuers.
    pub(super) async fn oidc_user(&self, jws: &Jws<'_>, now: i64) -> Option<User> {
        let current = self.current.load_full();
        let oidc = current.issuers.iter().find(|oidc| oidc.issuer() == jws.claim("iss"))?;
        let user = oidc.user(jws, &self.algorithms, now).await;
        user.inspect_err(|error| tracing::debug!(issuer = oidc.issuer(), %error, "OIDC token rejected")).ok()
    }
}
