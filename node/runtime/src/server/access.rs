//! Authorization of kubelet requests by SubjectAccessReview.

use std::{collections::HashMap, time::Duration};

use http::Method;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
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

/// A verb on a subresource of this Node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Permission {
    pub(crate) verb: &'static str,
    pub(crate) subresource: &'static str,
}

impl Permission {
    /// The permission that a request needs; `None` for a method that is not served.
    pub(crate) fn of(method: &Method, path: &[&str]) -> Option<Self> {
        let first = path.first().copied().unwrap_or_default();
        // A WebSocket upgrade is a GET, which must not make read access enough to run commands.
        if *method == Method::CONNECT || matches!(first, "exec" | "attach" | "portForward") {
            return Some(Self { verb: "create", subresource: "proxy" });
        }
        let verb = match *method {
            Method::GET | Method::HEAD => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::DELETE => "delete",
            _ => return None,
        };
        let subresource = match first {
            "metrics" => "metrics",
            "stats" => "stats",
            "healthz" => "healthz",
            "configz" => "configz",
            "logs" => "log",
            "pods" | "runningpods" => "pods",
            _ => "proxy",
        };
        Some(Self { verb, subresource })
    }
}

/// User, groups and permission: everything that a review is decided on.
type CacheKey = (String, Vec<String>, Permission);

pub(crate) struct Access {
    client: kube::Client,
    node: String,
    /// Decisions, and when they expire.
    cache: Mutex<HashMap<CacheKey, (bool, Instant)>>,
    /// Users by the hash of their token, and when they expire.
    tokens: Mutex<HashMap<Vec<u8>, (Identity, Instant)>>,
}

impl Access {
    pub(crate) fn new(client: kube::Client, node: String) -> Self {
        Self { client, node, cache: Mutex::default(), tokens: Mutex::default() }
    }

    /// The user of a request's bearer token, by TokenReview; `None` without a valid token.
    pub(crate) async fn authenticate(&self, headers: &http::HeaderMap) -> Result<Option<Identity>, kube::Error> {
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
        let (common_name, organizations) = (user.username.unwrap_or_default(), user.groups.unwrap_or_default());
        let user = Identity { common_name, organizations, not_after_unix_seconds: i64::MAX };
        let mut tokens = self.tokens.lock();
        if tokens.len() >= CACHE_ENTRIES_MAX {
            tokens.clear();
        }
        tokens.insert(key, (user.clone(), Instant::now() + TOKEN_TTL));
        Ok(Some(user))
    }

    pub(crate) async fn check(&self, peer: &Identity, permission: Permission) -> Result<bool, kube::Error> {
        if peer.organizations.iter().any(|group| group == "system:masters") {
            return Ok(true);
        }
        let key = (peer.common_name.clone(), peer.organizations.clone(), permission);
        let cached = self.cache.lock().get(&key).filter(|(_, expiry)| Instant::now() < *expiry).copied();
        if let Some((allowed, _)) = cached {
            return Ok(allowed);
        }
        let mut attempts = 1;
        let allowed = loop {
            match self.review(peer, permission.verb, permission.subresource).await {
                Err(_) if attempts < REVIEW_ATTEMPTS_MAX => tokio::time::sleep(REVIEW_RETRY).await,
                decided => break decided?,
            }
            attempts += 1;
        };
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(key, (allowed, Instant::now() + if allowed { ALLOWED_TTL } else { DENIED_TTL }));
        Ok(allowed)
    }

    async fn review(&self, peer: &Identity, verb: &str, subresource: &str) -> Result<bool, kube::Error> {
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: Some(peer.common_name.clone()),
                groups: Some(peer.organizations.iter().cloned().chain(["system:authenticated".to_owned()]).collect()),
                resource_attributes: Some(ResourceAttributes {
                    verb: Some(verb.to_owned()),
                    version: Some("v1".into()),
                    resource: Some("nodes".into()),
                    subresource: Some(subresource.to_owned()),
                    name: Some(self.node.clone()),
                    ..Default::default()
                }),
                ..Default::default()
            },
            ..Default::default()
        };
        let answer = Api::all(self.client.clone()).create(&PostParams::default(), &review).await?;
        Ok(answer.status.is_some_and(|status| status.allowed && status.denied != Some(true)))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn tunnels_and_streams_need_create_on_the_proxy_subresource() {
        let create = Some(Permission { verb: "create", subresource: "proxy" });
        assert_eq!(Permission::of(&Method::CONNECT, &["stats"]), create);
        assert_eq!(Permission::of(&Method::GET, &["exec", "a", "p", "c"]), create);
        let stats = Some(Permission { verb: "get", subresource: "stats" });
        assert_eq!(Permission::of(&Method::GET, &["stats", "summary"]), stats);
    }

    #[tokio::test]
    async fn a_cached_decision_does_not_serve_the_same_user_with_other_groups() {
        let api_server = tower::service_fn(|request: http::Request<kube::client::Body>| async {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            review["status"] = json!({"allowed": review["spec"]["groups"][0] == "admins"});
            Ok::<_, std::io::Error>(http::Response::new(kube::client::Body::from(review.to_string().into_bytes())))
        });
        let access = Access::new(kube::Client::new(api_server, "default"), "n".into());
        let permission = Permission { verb: "create", subresource: "proxy" };
        for (group, allowed) in [("admins", true), ("guests", false), ("admins", true)] {
            let organizations = vec![group.to_owned()];
            let peer = Identity { common_name: "eve".into(), organizations, not_after_unix_seconds: 0 };
            assert_eq!(access.check(&peer, permission).await.unwrap(), allowed, "{group}");
        }
    }

    #[tokio::test]
    async fn only_a_token_that_the_api_server_accepts_has_a_user() {
        let reviewer = tower::service_fn(|request: http::Request<kube::client::Body>| async {
            let mut review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
            review["status"] = json!({"authenticated": review["spec"]["token"] == "good", "user": {"username": "u"}});
            Ok::<_, std::io::Error>(http::Response::new(kube::client::Body::from(serde_json::to_vec(&review).unwrap())))
        });
        let access = Access::new(kube::Client::new(reviewer, "default"), "n".into());
        for (value, user) in [("Bearer good", Some("u")), ("Bearer bad", None), ("Basic good", None)] {
            let headers = http::HeaderMap::from_iter([(http::header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(access.authenticate(&headers).await.unwrap().map(|found| found.common_name).as_deref(), user);
        }
    }
}
