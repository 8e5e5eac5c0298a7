//! Authorization of kubelet requests by SubjectAccessReview.

use std::{collections::HashMap, time::Duration};

use http::Method;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_pki::Identity;

/// How long an allowed request is cached (upstream's `cacheAuthorizedTTL`).
const ALLOWED_TTL: Duration = Duration::from_secs(300);
/// How long a denied request is cached.
const DENIED_TTL: Duration = Duration::from_secs(5);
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
}

impl Access {
    pub(crate) fn new(client: kube::Client, node: String) -> Self {
        Self { client, node, cache: Mutex::default() }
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
}
