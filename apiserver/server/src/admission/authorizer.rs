//! Evaluates the `authorizer` checks of CEL expressions.

use crate::authz::Authorizer;
use crate::request::ResourceRequest;
use xebec_apiserver_core::User;
use xebec_apiserver_core::admission::policy::Evaluated;
use xebec_apiserver_core::authz::AccessRequest;
use xebec_apiserver_core::cel::{AccessCheck, AccessDecision, AccessDecisions};
use xebec_apiserver_core::rbac::Attributes;

/// The result of `evaluate`, from the first run that has every decision it needs. The cost of a check bounds the runs.
pub async fn with_authorizer<T>(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    decisions: &mut AccessDecisions,
    evaluate: impl Fn(&AccessDecisions) -> Evaluated<T>,
) -> T {
    loop {
        // A request that has timed out, or whose client has gone, is dropped here, between two evaluations.
        tokio::task::yield_now().await;
        let check = match evaluate(decisions) {
            Ok(result) => return result,
            Err(check) => *check,
        };
        let decision = decide(authorizer, request, &check).await;
        decisions.insert(check, decision);
    }
}

/// Authorizes one check, for the user of the request unless it names a ServiceAccount.
pub async fn decide(authorizer: &Authorizer, request: &ResourceRequest, check: &AccessCheck) -> AccessDecision {
    let account = check.service_account.as_ref().map(|(namespace, name)| {
        let groups = ["system:serviceaccounts", &format!("system:serviceaccounts:{namespace}")];
        User::new(&format!("system:serviceaccount:{namespace}:{name}"), &groups)
    });
    let user = account.as_ref().unwrap_or(&request.ctx.user);

    let asked = Attributes {
        resource_request: check.path.is_empty(),
        path: &check.path,
        subresource: &check.subresource,
        ..Attributes::of_resource(user, &check.verb, &check.group, &check.resource, &check.namespace, &check.name)
    };
    let asked = AccessRequest::from(asked).with_selectors(&check.field_selector, &check.label_selector);

    let verdict = authorizer.authorize(&asked).await;
    AccessDecision { allowed: verdict.is_allowed(), reason: verdict.reason, error: verdict.error }
}
