//! Checks a bound ServiceAccount token against the stored objects (kubernetes `pkg/serviceaccount/claims.go`).

use super::token::{Claims, ObjectName};
use crate::objects::Objects;
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::User;

/// A token stays valid this long after its object was marked for deletion, in seconds.
const DELETION_LEEWAY_SECONDS: i64 = 60;

/// The user of a ServiceAccount.
pub(super) fn user(namespace: &str, name: &str, uid: &str) -> User {
    User {
        name: format!("system:serviceaccount:{namespace}:{name}"),
        uid: uid.to_owned(),
        groups: vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")],
        ..User::default()
    }
}

/// The user of verified claims, if the objects that they are bound to still exist.
pub(super) async fn live_user(objects: &Objects, claims: &Claims, now: i64) -> Result<Option<User>, Status> {
    let bound = &claims.kubernetes;
    let namespace = bound.namespace.as_str();
    let account = &bound.serviceaccount;
    if !exists(objects, "serviceaccounts", namespace, account, now).await? {
        return Ok(None);
    }

    for (resource, namespace, object) in
        [("pods", namespace, &bound.pod), ("secrets", namespace, &bound.secret), ("nodes", "", &bound.node)]
    {
        // A pod's token also names its node, which may be deleted first. Only node-bound tokens depend on the Node.
        if resource == "nodes" && bound.pod.is_some() {
            continue;
        }
        if let Some(object) = object
            && !exists(objects, resource, namespace, object, now).await?
        {
            return Ok(None);
        }
    }

    let mut user = user(namespace, &account.name, &account.uid);
    let mut extra = |key: &str, value: &str| {
        if !value.is_empty() {
            user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        }
    };
    if !claims.jti.is_empty() {
        extra("credential-id", &format!("JTI={}", claims.jti));
    }
    if let Some(pod) = &bound.pod {
        extra("pod-name", &pod.name);
        extra("pod-uid", &pod.uid);
    }
    if let Some(node) = &bound.node {
        extra("node-name", &node.name);
        extra("node-uid", &node.uid);
    }
    Ok(Some(user))
}

async fn exists(
    objects: &Objects,
    resource: &str,
    namespace: &str,
    wanted: &ObjectName,
    now: i64,
) -> Result<bool, Status> {
    let Some(found) = objects.cached("", resource, namespace, &wanted.name).await? else { return Ok(false) };
    if wanted.uid == meta::uid(&found) {
        return Ok(!is_past_deletion_leeway(&found, now));
    }
    // The cache may still show the predecessor of an object that was just recreated.
    let live = objects.live("", resource, namespace, &wanted.name).await?;
    Ok(live.is_some_and(|(found, _)| wanted.uid == meta::uid(&found) && !is_past_deletion_leeway(&found, now)))
}

fn is_past_deletion_leeway(object: &Value, now: i64) -> bool {
    let deleted = meta::deletion_timestamp(object).and_then(|text| text.parse::<jiff::Timestamp>().ok());
    deleted.is_some_and(|deleted| now > deleted.as_second() + DELETION_LEEWAY_SECONDS)
}
