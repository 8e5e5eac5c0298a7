//! Impersonation: a request acts as another user, if its own user has the verb `impersonate` on every part of that
//! identity (apiserver `pkg/endpoints/filters/impersonation.go`).

use super::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, account, unescape_extra_key};
use crate::authz::Authorizer;
use http::{HeaderMap, HeaderName};
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::rbac::Attributes;

const PREFIX: &str = "impersonate-";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// The user that a request impersonates, if any. The headers are removed, so that no proxied backend acts on them.
///
/// # Errors
/// 403 if `user` lacks a permission, 400 if the headers are malformed or name no user.
pub async fn impersonate(
    user: &User,
    headers: &mut HeaderMap,
    authorizer: &Authorizer,
) -> Result<Option<User>, Status> {
    let mut target = take_target(headers)?;
    if target == User::default() {
        return Ok(None);
    }
    if target.name.is_empty() {
        return Err(Status::bad_request("requested impersonation details without impersonating a user"));
    }

    let on = |group, resource, namespace, name| {
        Attributes::of_resource(user, "impersonate", group, resource, namespace, name)
    };
    let mut needed = vec![match target.service_account() {
        Some((namespace, name)) => on("", "serviceaccounts", namespace, name),
        None => on("", "users", "", &target.name),
    }];
    needed.extend(target.groups.iter().map(|group| on("", "groups", "", group)));
    for (key, values) in &target.extra {
        let extra = values.iter().map(|value| on(AUTHENTICATION, "userextras", "", value));
        needed.extend(extra.map(|attributes| Attributes { subresource: key, ..attributes }));
    }
    if !target.uid.is_empty() {
        needed.push(on(AUTHENTICATION, "uids", "", &target.uid));
    }

    for attributes in &needed {
        authorizer.check_attributes(attributes).await?;
    }

    if target.groups.is_empty()
        && let Some((namespace, name)) = target.service_account()
    {
        target.groups = account::user(namespace, name, "").groups;
    }
    let implied = if target.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
    if !target.in_group(implied) && !target.in_group(UNAUTHENTICATED) {
        target.groups.push(implied.to_owned());
    }
    Ok(Some(target))
}

fn take_target(headers: &mut HeaderMap) -> Result<User, Status> {
    let names: Vec<HeaderName> = headers.keys().filter(|name| name.as_str().starts_with(PREFIX)).cloned().collect();
    let mut target = User::default();
    for name in names {
        // Skipping a name that cannot be read would run the request with the caller's own permissions.
        let values = headers.get_all(&name).iter().map(|value| String::from_utf8(value.as_bytes().to_vec()));
        let values: Result<Vec<String>, _> = values.collect();
        let values = values.map_err(|_| Status::bad_request(format!("the header {name} is not valid UTF-8")))?;

        match &name.as_str()[PREFIX.len()..] {
            "user" => target.name = values.into_iter().next().unwrap_or_default(),
            "uid" => target.uid = values.into_iter().next().unwrap_or_default(),
            "group" => target.groups = values,
            other => {
                if let Some(key) = other.strip_prefix("extra-") {
                    target.extra.entry(unescape_extra_key(key)).or_default().extend(values);
                }
            }
        }
        headers.remove(name);
    }
    Ok(target)
}
