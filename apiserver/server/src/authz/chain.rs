//! Which authorizers are asked, in which order: from `--authorization-config` or from flags.

use crate::Error;
use crate::egress::Egress;
use crate::kubeconfig_webhook::{KubeconfigWebhook, ReviewWebhook, WebhookError};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use xebec_apiserver_core::authz::config::{ConditionError, authorizer_chain};
use xebec_apiserver_core::authz::{AccessRequest, AuthorizerConfig, Verdict, WebhookConfig};
use xebec_apiserver_core::config_file::duration;

/// Flags of authorization. None of them turns it off.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct AuthorizationFlags {
    /// Authorizers, in the order in which they are asked: Node, RBAC, Webhook, AlwaysDeny.
    #[arg(long, value_delimiter = ',', default_value = "Node,RBAC")]
    pub authorization_mode: Vec<String>,
    /// AuthorizationConfiguration file with the chain of authorizers. Reloaded when it changes.
    #[arg(long, conflicts_with_all = ["authorization_mode", "authorization_webhook_config_file"])]
    pub authorization_config: Option<PathBuf>,
    /// Kubeconfig file of the webhook of --authorization-mode=Webhook.
    #[arg(long)]
    pub authorization_webhook_config_file: Option<PathBuf>,
    /// Version of the SubjectAccessReviews sent to the authorization webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"], requires = "authorization_webhook_config_file")]
    pub authorization_webhook_version: String,
    /// How long the authorization webhook's responses that allow are cached, such as 30s or 5m.
    #[arg(long, default_value = "5m", value_parser = duration, requires = "authorization_webhook_config_file")]
    pub authorization_webhook_cache_authorized_ttl: Duration,
    /// How long the authorization webhook's other responses are cached, such as 30s or 5m.
    #[arg(long, default_value = "30s", value_parser = duration, requires = "authorization_webhook_config_file")]
    pub authorization_webhook_cache_unauthorized_ttl: Duration,
}

impl AuthorizationFlags {
    /// The AuthorizationConfiguration that the flags stand for.
    pub(super) fn document(&self) -> Result<Value, Error> {
        let has_webhook = self.authorization_mode.iter().any(|mode| mode == "Webhook");
        if has_webhook != self.authorization_webhook_config_file.is_some() {
            let reason = "the mode Webhook and --authorization-webhook-config-file require each other".into();
            return Err(Error::Flag { flag: "authorization-mode", reason });
        }

        let allowed = self.authorization_webhook_cache_authorized_ttl;
        let other = self.authorization_webhook_cache_unauthorized_ttl;
        let file = self.authorization_webhook_config_file.as_deref().map(Path::to_string_lossy);
        let webhook = json!({
            "authorizedTTL": format!("{}ns", allowed.as_nanos()), "cacheAuthorizedRequests": !allowed.is_zero(),
            "unauthorizedTTL": format!("{}ns", other.as_nanos()), "cacheUnauthorizedRequests": !other.is_zero(),
            "timeout": "30s", "failurePolicy": "NoOpinion", "subjectAccessReviewVersion": self.authorization_webhook_version,
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": file},
        });

        let entry =
            |mode: &String| json!({"type": mode, "name": mode, "webhook": (mode == "Webhook").then_some(&webhook)});
        let authorizers: Vec<Value> = self.authorization_mode.iter().map(entry).collect();
        Ok(
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers}),
        )
    }
}

/// One authorizer of the chain.
pub(super) enum Link {
    Node,
    Rbac,
    AlwaysDeny,
    Webhook(Box<Webhook>),
}

/// Builds the chain of an AuthorizationConfiguration.
pub(super) fn build(document: Value, egress: &Egress) -> Result<Vec<Link>, String> {
    let link = |config| match config {
        AuthorizerConfig::Node => Ok(Link::Node),
        AuthorizerConfig::Rbac => Ok(Link::Rbac),
        AuthorizerConfig::AlwaysDeny => Ok(Link::AlwaysDeny),
        AuthorizerConfig::Webhook(config) => {
            let client = KubeconfigWebhook::load(Path::new(&config.kubeconfig), egress);
            let client = ReviewWebhook::new(client.map_err(|error| error.to_string())?, config.timeout);
            Ok(Link::Webhook(Box::new(Webhook { config, client })))
        }
    };
    authorizer_chain(document).map_err(|error| error.to_string())?.into_iter().map(link).collect()
}

#[derive(Debug, thiserror::Error)]
enum ReviewError {
    #[error(transparent)]
    MatchCondition(ConditionError),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
}

/// A remote service that answers SubjectAccessReviews.
pub(super) struct Webhook {
    config: WebhookConfig,
    client: ReviewWebhook,
}

impl Webhook {
    pub(super) async fn authorize(&self, request: &AccessRequest<'_>) -> Verdict {
        self.review(request.to_review_spec()).await.unwrap_or_else(|error| {
            let name = &self.config.name;
            tracing::warn!(name, %error, "failed to call the authorization webhook");
            // The details name internal addresses, and go to the log only.
            let error = format!("authorization webhook {name:?} failed");
            Verdict { effect: self.config.on_failure, reason: String::new(), error }
        })
    }

    async fn review(&self, mut spec: Value) -> Result<Verdict, ReviewError> {
        let config = &self.config;
        if !config.applies_to(&spec).map_err(ReviewError::MatchCondition)? {
            return Ok(Verdict::default());
        }

        // v1beta1 differs from v1 in the name of this one field.
        if config.version == "v1beta1"
            && let Some(groups) = spec.as_object_mut().and_then(|spec| spec.remove("groups"))
        {
            spec["group"] = groups;
        }

        let api_version = format!("authorization.k8s.io/{}", config.version);
        let review = json!({"apiVersion": api_version, "kind": "SubjectAccessReview", "metadata": {}, "spec": spec});
        let ttl =
            |status: &Value| if status["allowed"] == true { config.authorized_ttl } else { config.unauthorized_ttl };
        Ok(Verdict::from_review_status(&self.client.status(&review, ttl).await?))
    }
}
