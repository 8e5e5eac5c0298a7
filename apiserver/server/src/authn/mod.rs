//! Authentication: front proxies, client certificates, bearer tokens, anonymous requests, and impersonation.

mod account;
mod bearer;
mod bootstrap_token;
mod certificate;
mod expiring;
mod external_signer;
mod flags;
mod impersonate;
mod issuer_discovery;
mod jwk;
mod jws;
mod keys;
mod legacy_token;
mod oidc;
mod request_header;
mod revocation;
mod settings;
mod token;
mod token_keys;
mod webhook;

pub use certificate::ClientCas;
pub use flags::{AuthenticationFlags, AuthenticatorConfig};
pub use token::{Audiences, Binding, Claims, ObjectName};
pub use token_keys::TokenKeysConfig;

use crate::Error;
use crate::config_file::file_error;
use crate::egress::Egress;
use crate::http::{ClientCertificate, Issuer, Peer, Reply};
use crate::objects::Objects;
use expiring::{ExpiringNodes, RevokedNodes};
use http::{HeaderMap, HeaderName};
use impersonate::LastModes;
use issuer_discovery::IssuerDiscovery;
use jws::Jws;
use request_header::RequestHeaderFlags;
use revocation::Revocations;
use settings::Settings;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use token_keys::TokenKeys;
use webhook::TokenWebhook;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::authn::token_file::TokenFile;

const AUTHENTICATED: &str = "system:authenticated";
const UNAUTHENTICATED: &str = "system:unauthenticated";
const ANONYMOUS: &str = "system:anonymous";

static CERTIFICATE_EXPIRATION: xebec_metrics::Histogram = xebec_metrics::Histogram::new(
    "apiserver_client_certificate_expiration_seconds",
    "Validity left of the client certificates of requests",
    &[
        0.0,
        1800.0,
        3600.0,
        7200.0,
        21_600.0,
        43_200.0,
        86_400.0,
        172_800.0,
        345_600.0,
        604_800.0,
        2_592_000.0,
        7_776_000.0,
        15_552_000.0,
        31_104_000.0,
    ],
);

/// Determines the user of a request.
pub struct Authenticator {
    /// Accepted issuers of ServiceAccount tokens. The first one signs.
    pub issuers: Vec<String>,
    /// Audiences of this API server.
    pub audiences: Vec<String>,
    /// The CAs of users and of front proxies.
    pub client_cas: ClientCas,
    /// The users' certificates that are rejected.
    pub revocations: Revocations,
    /// The nodes that have not renewed the certificate that they use.
    pub expiring_nodes: ExpiringNodes,
    pub revoked_nodes: RevokedNodes,
    accepts_bootstrap_tokens: bool,
    /// The names and headers of front proxies.
    pub request_header: RequestHeaderFlags,
    /// The OIDC discovery documents of the ServiceAccount issuer.
    issuer_discovery: Option<IssuerDiscovery>,
    /// Signs and verifies ServiceAccount tokens.
    pub token_keys: TokenKeys,
    static_tokens: TokenFile,
    webhook: Option<TokenWebhook>,
    settings: Settings,
    last_modes: LastModes,
    objects: Arc<Objects>,
}

impl Authenticator {
    /// Reads the files that the flags name. `address` is the server's advertised address.
    pub fn new(
        config: &AuthenticatorConfig<'_>,
        address: SocketAddr,
        objects: Arc<Objects>,
        egress: &Egress,
    ) -> Result<Self, Error> {
        let own = config.flags;
        let token_keys = TokenKeys::new(&config.token_keys)?;

        let issuers = config.issuers.to_vec();
        let issuer = issuers.first().cloned().unwrap_or_default();
        let request_header = own.request_header.validated()?;
        Ok(Self {
            client_cas: ClientCas::load(config.client_ca_file, request_header.requestheader_client_ca_file.as_deref())?,
            issuer_discovery: IssuerDiscovery::new(&issuer, own.service_account_jwks_uri.as_deref(), address)?,
            audiences: if config.audiences.is_empty() { vec![issuer] } else { config.audiences.to_vec() },
            static_tokens: own.token_auth_file.as_deref().map(read_token_file).transpose()?.unwrap_or_default(),
            webhook: TokenWebhook::new(&own.webhook, egress)?,
            settings: Settings::new(config, egress)?,
            accepts_bootstrap_tokens: own.enable_bootstrap_token_auth,
            last_modes: LastModes::default(),
            revocations: Revocations::default(),
            expiring_nodes: ExpiringNodes::default(),
            revoked_nodes: RevokedNodes::default(),
            issuers,
            request_header,
            token_keys,
            objects,
        })
    }

    /// Applies changes of `--authentication-config` and of an external signer's keys, for ever.
    pub async fn reload(&self) {
        tokio::join!(self.settings.reload(), self.token_keys.follow());
    }

    /// The issuer's discovery document at `path`, if there is one.
    pub async fn discovery_document(&self, path: &str) -> Result<Option<Reply>, Status> {
        match &self.issuer_discovery {
            Some(discovery) => discovery.serve(path, &self.token_keys).await,
            None => Ok(None),
        }
    }

    /// Determines the user, and removes the credentials from `headers`, so that no proxied backend receives them.
    ///
    /// # Errors
    /// 401 for invalid credentials, and for none if anonymous requests are disabled.
    pub async fn authenticate(&self, peer: &Peer, path: &str, headers: &mut HeaderMap) -> Result<User, Status> {
        if peer.certificate.is_some() && self.revocations.must_be_read_for(path) {
            Box::pin(self.revocations.refresh(&self.objects)).await?;
        }

        let from_certificate = peer.certificate.as_ref().map(|certificate| self.certificate_user(certificate, headers));
        let token = bearer::take_token(headers);
        let identity_headers: Vec<HeaderName> =
            headers.keys().filter(|name| self.request_header.is_identity_header(name)).cloned().collect();
        for name in identity_headers {
            headers.remove(name);
        }

        if let Some(user) = from_certificate.transpose()?.flatten() {
            return Ok(with_authenticated_group(user));
        }

        let Some(token) = token? else {
            let anonymous = self.settings.allows_anonymous(path).then(|| User::new(ANONYMOUS, &[UNAUTHENTICATED]));
            return anonymous.ok_or_else(unauthorized);
        };
        let (user, _) = self.authenticate_token(&token, &self.audiences).await?.ok_or_else(unauthorized)?;
        Ok(user)
    }

    /// `None` if the certificate names no user, so that a token may.
    fn certificate_user(&self, certificate: &ClientCertificate, headers: &HeaderMap) -> Result<Option<User>, Status> {
        let identity = &certificate.identity;
        // The handshake checked the validity, but a connection may outlive its certificate.
        let now = jiff::Timestamp::now().as_second();
        let seconds_left = identity.not_after_unix_seconds.saturating_sub(now);
        self.expiring_nodes.observe(&identity.common_name, &certificate.summary, now);
        CERTIFICATE_EXPIRATION.observe(&[], seconds_left as f64);
        if seconds_left < 0 {
            return Err(unauthorized());
        }

        match self.client_cas.issuer(certificate) {
            Issuer::ClientCa if self.revocations.covers(certificate) => {
                self.revoked_nodes.observe(&identity.common_name, now);
                Err(unauthorized())
            }
            Issuer::ClientCa if identity.common_name.is_empty() => Ok(None),
            Issuer::ClientCa => Ok(Some(User {
                name: identity.common_name.clone(),
                uid: certificate.uid.clone().ok_or_else(unauthorized)?,
                groups: identity.organizations.clone(),
                extra: [("authentication.kubernetes.io/credential-id".into(), vec![certificate.credential_id.clone()])]
                    .into(),
            })),
            Issuer::FrontProxyCa if self.request_header.allows(&identity.common_name) => {
                Ok(self.request_header.user(headers))
            }
            Issuer::FrontProxyCa | Issuer::Ambiguous => Err(unauthorized()),
        }
    }

    /// The user of a token that is valid for one of `audiences`, and the audiences that it is valid for.
    pub async fn authenticate_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<Option<(User, Vec<String>)>, Status> {
        let now = jiff::Timestamp::now().as_second();
        let jws = Jws::parse(token);
        let found = match &jws {
            Some(jws) if self.issuers.iter().any(|issuer| issuer == jws.claim("iss")) => {
                self.bound_token_user(jws, audiences, now).await?
            }
            _ => {
                // The other local authenticators have no audiences: their tokens are valid for the API server's only.
                let own = intersection(audiences, &self.audiences);
                let user = if own.is_empty() { None } else { self.api_token_user(token, jws.as_ref(), now).await? };
                // ServiceAccount tokens are never sent to a webhook.
                let is_ours = jws.is_some_and(|jws| jws.claim("iss") == legacy_token::ISSUER);
                match (user, &self.webhook) {
                    (Some(user), _) => Some((user, own)),
                    (None, Some(webhook)) if !is_ours => webhook.user(token, audiences, &self.audiences).await,
                    (None, _) => None,
                }
            }
        };
        Ok(found.map(|(user, audiences)| (with_authenticated_group(user), audiences)))
    }

    async fn bound_token_user(
        &self,
        jws: &Jws<'_>,
        audiences: &[String],
        now: i64,
    ) -> Result<Option<(User, Vec<String>)>, Status> {
        let set = self.token_keys.verifying(jws.key_id()).await?;
        let claims = token::verify(jws, &set.keys, now);
        let Ok(claims) = claims.inspect_err(|error| tracing::debug!(error, "ServiceAccount token rejected")) else {
            return Ok(None);
        };

        let audiences = intersection(&claims.aud.0, audiences);
        if audiences.is_empty() {
            tracing::debug!(subject = claims.sub, "ServiceAccount token is for other audiences");
            return Ok(None);
        }
        Ok(account::live_user(&self.objects, &claims, now).await?.map(|user| (user, audiences)))
    }

    async fn api_token_user(&self, token: &str, jws: Option<&Jws<'_>>, now: i64) -> Result<Option<User>, Status> {
        if let Some(user) = self.static_tokens.user(token) {
            return Ok(Some(user.clone()));
        }
        match jws {
            Some(jws) if jws.claim("iss") == legacy_token::ISSUER => {
                let set = self.token_keys.verifying(jws.key_id()).await?;
                legacy_token::user(&self.objects, &set.keys, token, jws).await
            }
            Some(jws) => Ok(self.settings.oidc_user(jws, now).await),
            None if self.accepts_bootstrap_tokens => bootstrap_token::user(&self.objects, token, now).await,
            None => Ok(None),
        }
    }
}

fn read_token_file(path: &Path) -> Result<TokenFile, Error> {
    let text = std::fs::read_to_string(path).map_err(|error| file_error(path, error.to_string()))?;
    TokenFile::from_csv(&text).map_err(|error| file_error(path, error.to_string()))
}

fn intersection(one: &[String], other: &[String]) -> Vec<String> {
    one.iter().filter(|value| other.contains(value)).cloned().collect()
}

/// The keys of extra user attributes are percent-encoded in header names.
fn unescape_extra_key(key: &str) -> String {
    percent_encoding::percent_decode_str(key).decode_utf8_lossy().into_owned()
}

fn with_authenticated_group(mut user: User) -> User {
    if user.name != ANONYMOUS && !user.in_group(AUTHENTICATED) && !user.in_group(UNAUTHENTICATED) {
        user.groups.push(AUTHENTICATED.to_owned());
    }
    user
}

fn unauthorized() -> Status {
    Status::unauthorized("Unauthorized")
}
