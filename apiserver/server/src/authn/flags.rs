//! The flags of authentication.

use super::request_header::RequestHeaderFlags;
use super::settings::OidcFlags;
use super::token_keys::TokenKeysConfig;
use super::webhook::TokenWebhookFlags;
use std::path::{Path, PathBuf};

/// Flags of the optional authenticators. None of them turns authentication off.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct AuthenticationFlags {
    /// Front proxies.
    #[command(flatten)]
    #[serde(flatten)]
    pub request_header: RequestHeaderFlags,
    /// CSV file of static bearer tokens: token,user,uid,"group1,group2". Read at start only.
    #[arg(long)]
    pub token_auth_file: Option<PathBuf>,
    /// Accept bootstrap tokens, with which nodes join.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub enable_bootstrap_token_auth: bool,
    /// OIDC issuers.
    #[command(flatten)]
    #[serde(flatten)]
    pub oidc: OidcFlags,
    /// The token webhook.
    #[command(flatten)]
    #[serde(flatten)]
    pub webhook: TokenWebhookFlags,
    /// URL of the key set in the issuer discovery document [default: /openid/v1/jwks at the advertised address].
    #[arg(long)]
    pub service_account_jwks_uri: Option<String>,
}

/// All that the command line says about authentication.
pub struct AuthenticatorConfig<'a> {
    pub flags: &'a AuthenticationFlags,
    pub client_ca_file: &'a Path,
    /// Of ServiceAccount tokens. The first one signs.
    pub issuers: &'a [String],
    /// If empty, the first issuer.
    pub audiences: &'a [String],
    pub allows_anonymous: bool,
    pub token_keys: TokenKeysConfig<'a>,
}
