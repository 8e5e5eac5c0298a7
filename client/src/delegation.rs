//! Delegated authentication and authorization: a component's own server asks the API server, and caches the responses.

use std::{collections::HashMap, time::Duration};

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use xebec_pki::Identity;

/// How long an allowed request is cached (upstream's `cacheAuthorizedTTL`).
const ALLOWED_TTL: Duration = Duration::from_secs(300);
/// How long a denied request is cached.
const DENIED_TTL: Duration = Duration::from_secs(5);
/// How long an accepted bearer token is cached (upstream's `authentication.webhook.cacheTTL`).
const TOKEN_TTL: Duration = Duration::from_secs(120);
/// Cached decisions; at the limit the cache is emptied.
const CACHE_ENTRIES_MAX: usize = 1_000;
/// Attempts per review, and the pause between them: the first may have gone to a master that just failed.
const REVIEW_ATTEMPTS_MAX: u32 = 3;
const REVIEW_RETRY: Duration = Duration::from_millis(200);

/// Sends TokenReviews and SubjectAccessReviews.
pub struct Reviewer {
    client: kube::Client,
    /// Decisions by their review's spec, and when they expire.
    decisions: Mutex<HashMap<String, (bool, Instant)>>,
    /// Users by the hash of their token, and when they expire.
    tokens: Mutex<HashMap<Vec<u8>, (Identity, Instant)>>,
}

impl Reviewer {
    /// `client` must be allowed to create both kinds of review.
    pub fn new(client: kube::Client) -> Self {
        Self { client, decisions: Mutex::default(), tokens: Mutex::default() }
    }

    /// The user of a request's bearer token, by TokenReview; `None` without a valid token.
    pub async fn authenticate(&self, headers: &http::HeaderMap) -> Result<Option<Identity>, kube::Error> {
        let value = headers.get(http::header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let Some((_, token)) = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
            return Ok(None);
        };

        let key = Sha256::digest(token).to_vec();
        if let Some((user, _)) = self.tokens.lock().get(&key).filter(|(_, expiry)| Instant::now() < *expiry) {
            return Ok(Some(user.clone()));
        }

        let spec = TokenReviewSpec { token: Some(token.to_owned()), audiences: None };
        let review = TokenReview { spec, ..Default::default() };
        let status = Api::all(self.client.clone()).create(&PostParams::default(), &review).await?.status;
        let Some(user) = status.filter(|status| status.authenticated == Some(true)).and_then(|status| status.user)
        else {
            return Ok(None);
        };
        let common_name = user.username.unwrap_or_default();
        let organizations = user.groups.unwrap_or_default();
        let user = Identity { common_name, organizations, not_after_unix_seconds: i64::MAX };

        let mut tokens = self.tokens.lock();
        if tokens.len() >= CACHE_ENTRIES_MAX {
            tokens.clear();
        }
        tokens.insert(key, (user.clone(), Instant::now() + TOKEN_TTL));
        Ok(Some(user))
    }

    /// Whether `user` may do this to a resource.
    pub async fn may(&self, user: &Identity, attributes: ResourceAttributes) -> Result<bool, kube::Error> {
        self.decide(user, SubjectAccessReviewSpec { resource_attributes: Some(attributes), ..Default::default() }).await
    }

    /// Whether `user` may get a path that is no resource.
    pub async fn may_get(&self, user: &Identity, path: &str) -> Result<bool, kube::Error> {
        let attributes = NonResourceAttributes { path: Some(path.to_owned()), verb: Some("get".to_owned()) };
        self.decide(user, SubjectAccessReviewSpec { non_resource_attributes: Some(attributes), ..Default::default() })
            .await
    }

    async fn decide(&self, user: &Identity, mut spec: SubjectAccessReviewSpec) -> Result<bool, kube::Error> {
        if user.organizations.iter().any(|group| group == "system:masters") {
            return Ok(true);
        }

        spec.user = Some(user.common_name.clone());
        spec.groups = Some(user.organizations.iter().cloned().chain(["system:authenticated".to_owned()]).collect());
        let key = serde_json::to_string(&spec).map_err(kube::Error::SerdeError)?;
        let cached = self.decisions.lock().get(&key).filter(|(_, expiry)| Instant::now() < *expiry).copied();
        if let Some((is_allowed, _)) = cached {
            return Ok(is_allowed);
        }

        let review = SubjectAccessReview { spec, ..Default::default() };
        let mut attempts = 1;
        let status = loop {
            match Api::all(self.client.clone()).create(&PostParams::default(), &review).await {
                Err(_) if attempts < REVIEW_ATTEMPTS_MAX => tokio::time::sleep(REVIEW_RETRY).await,
                decided => break decided?.status,
            }
            attempts += 1;
        };
        let is_allowed = status.is_some_and(|status| status.allowed && status.denied != Some(true));

        let mut decisions = self.decisions.lock();
        if decisions.len() >= CACHE_ENTRIES_MAX {
            decisions.clear();
        }
        decisions.insert(key, (is_allowed, Instant::now() + if is_allowed { ALLOWED_TTL } else { DENIED_TTL }));
        Ok(is_allowed)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use super::*;

    #[tokio::test]
    async fn a_cached_decision_does_not_serve_the_same_user_with_other_groups() {
        let api_server = tower::service_fn(|request: http::Request<kube::client::Body>| async {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            review["status"] = json!({"allowed": review["spec"]["groups"][0] == "admins"});
            Ok::<_, std::io::Error>(http::Response::new(kube::client::Body::from(review.to_string().into_bytes())))
        });
        let access = Reviewer::new(kube::Client::new(api_server, "default"));
        for (group, allowed) in [("admins", true), ("guests", false), ("admins", true)] {
            let organizations = vec![group.to_owned()];
            let peer = Identity { common_name: "eve".into(), organizations, not_after_unix_seconds: 0 };
            assert_eq!(access.may_get(&peer, "/metrics").await.unwrap(), allowed, "{group}");
        }
    }

    #[tokio::test]
    async fn only_a_token_that_the_api_server_accepts_has_a_user() {
        let reviewer = tower::service_fn(|request: http::Request<kube::client::Body>| async {
            let mut review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
            review["status"] = json!({"authenticated": review["spec"]["token"] == "good", "user": {"username": "u"}});
            Ok::<_, std::io::Error>(http::Response::new(kube::client::Body::from(serde_json::to_vec(&review).unwrap())))
        });
        let access = Reviewer::new(kube::Client::new(reviewer, "default"));
        for (value, user) in [("Bearer good", Some("u")), ("Bearer bad", None), ("Basic good", None)] {
            let headers = http::HeaderMap::from_iter([(http::header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(access.authenticate(&headers).await.unwrap().map(|found| found.common_name).as_deref(), user);
        }
    }
}
