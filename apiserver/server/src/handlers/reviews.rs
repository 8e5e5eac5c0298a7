//! TokenReview, SubjectAccessReview and its family, SelfSubjectReview. None of them is stored.

use super::body::Payload;
use super::respond;
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::http::Reply;
use crate::request::ResourceRequest;
use http::StatusCode;
use serde_json::{Value, json};
use xebec_api::{GroupKind, Status, meta};
use xebec_apiserver_core::User;
use xebec_apiserver_core::authz::{Verdict, read_review, validate_review};

/// POST of a review.
pub async fn create(
    authenticator: &Authenticator,
    authorizer: &Authorizer,
    request: &ResourceRequest,
    payload: &Payload,
) -> Result<Reply, Status> {
    let options = request.write_options("CreateOptions")?;
    let (mut review, warnings) = payload.object(request, options.field_validation)?;
    if request.served.descriptor.namespaced {
        request.served.descriptor.check_namespace(&mut review, &request.info.namespace)?;
    }
    request.served.descriptor.invalid_unless_empty(&Value::Null, &xebec_apiserver_core::validate::object(&review))?;

    match request.served.descriptor.gvk.kind.as_str() {
        "TokenReview" => token_review(authenticator, &mut review).await?,
        "SelfSubjectReview" => {
            review["metadata"] = json!({"creationTimestamp": request.ctx.now_text()});
            review["status"] = json!({"userInfo": request.ctx.user.to_user_info()});
        }
        "SelfSubjectRulesReview" => rules_review(authorizer, request, &mut review)?,
        "SelfSubjectAccessReview" => access_review(authorizer, request, &mut review, false).await?,
        "SubjectAccessReview" => access_review(authorizer, request, &mut review, true).await?,
        "LocalSubjectAccessReview" => {
            let namespace = meta::str_at(&review, &["spec", "resourceAttributes", "namespace"]);
            if namespace != request.info.namespace {
                return Err(Status::bad_request(format!(
                    "spec.resourceAttributes.namespace must match namespace: {}",
                    request.info.namespace
                )));
            }
            access_review(authorizer, request, &mut review, true).await?;
        }
        _ => return Err(Status::method_not_supported(&request.served.descriptor.resource, "create")),
    }

    request.recorder.warn_all(warnings);
    respond::value(request, StatusCode::CREATED, &review)
}

async fn token_review(authenticator: &Authenticator, review: &mut Value) -> Result<(), Status> {
    let token = meta::str_at(review, &["spec", "token"]).to_owned();
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }

    let mut audiences: Vec<String> = meta::list_at(review, &["spec", "audiences"])
        .iter()
        .filter_map(|one| one.as_str().map(str::to_owned))
        .collect();
    if audiences.is_empty() {
        audiences.clone_from(&authenticator.audiences);
    }

    review["status"] = match authenticator.authenticate_token(&token, &audiences).await? {
        Some((user, audiences)) => json!({"authenticated": true, "user": user.to_user_info(), "audiences": audiences}),
        None => json!({"user": {}, "error": "invalid bearer token"}),
    };
    Ok(())
}

/// The three kinds of access review. `has_subject` is false if the review is about the caller.
async fn access_review(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    review: &mut Value,
    has_subject: bool,
) -> Result<(), Status> {
    let spec = &review["spec"];
    let gvk = &request.served.descriptor.gvk;
    let errors = validate_review(spec, has_subject);
    if !errors.is_empty() {
        return Err(Status::invalid(&GroupKind::new(&*gvk.group, &*gvk.kind), "", &errors));
    }

    let user = if has_subject { User::from_user_info(spec, "user") } else { request.ctx.user.clone() };
    let (access, mut problems) = read_review(spec, &user);
    let verdict = authorizer.authorize(&access).await;

    problems.insert(0, verdict.error.clone());
    problems.retain(|problem| !problem.is_empty());
    review["status"] = Verdict { error: problems.join("; "), ..verdict }.to_review_status();
    Ok(())
}

fn rules_review(authorizer: &Authorizer, request: &ResourceRequest, review: &mut Value) -> Result<(), Status> {
    let namespace = meta::str_at(review, &["spec", "namespace"]).to_owned();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }

    let (rules, is_incomplete) = authorizer.rules_for(&request.ctx.user, &namespace);
    let (paths, resources): (Vec<_>, Vec<_>) = rules.iter().partition(|rule| !rule.non_resource_urls.is_empty());
    let values =
        |rules: Vec<&xebec_apiserver_core::rbac::Rule>| rules.iter().map(|rule| rule.to_value()).collect::<Vec<_>>();

    review["metadata"] = json!({});
    review["spec"] = json!({});
    review["status"] =
        json!({"resourceRules": values(resources), "nonResourceRules": values(paths), "incomplete": is_incomplete});
    if is_incomplete {
        review["status"]["evaluationError"] = json!("webhook authorizer does not support user rule resolution");
    }
    Ok(())
}
