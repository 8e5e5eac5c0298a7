//! Webhook token authentication: a remote service answers TokenReviews.

use super::intersection;
use crate::Error;
use crate::egress::Egress;
use crate::kubeconfig_webhook::{KubeconfigWebhook, ReviewWebhook};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;
use xebec_api::meta;
use xebec_apiserver_core::User;
use xebec_apiserver_core::config_file::duration;

/// Time limit of one TokenReview, retries included.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of webhook token authentication.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct TokenWebhookFlags {
    /// Kubeconfig file of a webhook that authenticates the bearer tokens that no other authenticator accepts.
    #[arg(long)]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// Version of the TokenReviews sent to the token webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"], requires = "authentication_token_webhook_config_file")]
    pub authentication_token_webhook_version: String,
    /// How long the token webhook's responses are cached, such as 30s or 2m.
    #[arg(long, default_value = "2m", value_parser = duration, requires = "authentication_token_webhook_config_file")]
    pub authentication_token_webhook_cache_ttl: Duration,
}

pub(super) struct TokenWebhook {
    webhook: ReviewWebhook,
    api_version: String,
    ttl: Duration,
}

impl TokenWebhook {
    pub(super) fn new(flags: &TokenWebhookFlags, egress: &Egress) -> Result<Option<Self>, Error> {
        let Some(path) = &flags.authentication_token_webhook_config_file else { return Ok(None) };
        Ok(Some(Self {
            webhook: ReviewWebhook::new(KubeconfigWebhook::load(path, egress)?, TIMEOUT),
            api_version: format!("authentication.k8s.io/{}", flags.authentication_token_webhook_version),
            ttl: flags.authentication_token_webhook_cache_ttl,
        }))
    }

    /// The user, and those of `audiences` that the token is valid for. If the webhook reports none, the token is valid for
    /// `api_audiences` only.
    pub(super) async fn user(
        &self,
        token: &str,
        audiences: &[String],
        api_audiences: &[String],
    ) -> Option<(User, Vec<String>)> {
        let spec = json!({"token": token, "audiences": audiences});
        let review = json!({"apiVersion": self.api_version, "kind": "TokenReview", "metadata": {}, "spec": spec});
        let status = self.webhook.status(&review, |_| self.ttl).await;
        let status = status.inspect_err(|error| tracing::warn!(%error, "failed to call the token webhook")).ok()?;

        let reported = meta::list_at(&status, &["audiences"]).iter().filter_map(Value::as_str);
        let reported: Vec<String> = reported.map(str::to_owned).collect();
        let valid_for = intersection(audiences, if reported.is_empty() { api_audiences } else { &reported });
        let user = User::from_user_info(&status["user"], "username");
        (status["authenticated"] == true && !user.name.is_empty() && !valid_for.is_empty()).then_some((user, valid_for))
    }
}
