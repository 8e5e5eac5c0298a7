//! `serviceaccounts/token`: TokenRequest (kubernetes `pkg/registry/core/serviceaccount/storage/token.go`).

use super::body::Payload;
use super::respond;
use crate::admission::Admission;
use crate::app::App;
use crate::authn::{Audiences, Binding, Claims, ObjectName};
use crate::http::Reply;
use crate::request::ResourceRequest;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use xebec_api::token_request::LEGACY_TOKEN_ANNOTATION;
use xebec_api::{GroupKind, GroupResource, GroupVersionKind, Status, field, meta, time};
use xebec_apiserver_core::admission::{Operation, Options};

/// Shortest lifetime of a token, in seconds.
const LIFETIME_SECONDS_MIN: i64 = 600;
/// Longest lifetime of a token, in seconds (upstream's 2^32).
const LIFETIME_SECONDS_MAX: i64 = 1 << 32;
/// Lifetime where none is asked for, in seconds.
const LIFETIME_SECONDS_DEFAULT: i64 = 3600;
/// The lifetime that the ServiceAccount admission plugin asks for, and the one that such a token is signed for (KEP-1205).
const LIFETIME_SECONDS_OF_PODS: i64 = 3607;
const LIFETIME_SECONDS_EXTENDED: i64 = 365 * 24 * 3600;

/// A client that names a UID wants no token of an account that was created again.
fn check_uid(token_request: &Value, account: &Value) -> Result<(), Status> {
    let wanted = meta::uid(token_request);
    let found = meta::uid(account);
    if wanted.is_empty() || wanted == found {
        return Ok(());
    }

    let why =
        format!("the UID in the token request ({wanted}) does not match the UID of the service account ({found})");
    Err(Status::conflict(&GroupResource::new("authentication.k8s.io", "TokenRequest"), meta::name(account), &why))
}

/// POST of a TokenRequest.
pub async fn create(app: &App, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let options = request.write_options("CreateOptions")?;
    let gvk = GroupVersionKind::new("authentication.k8s.io", "v1", "TokenRequest");
    let (mut token_request, warnings) = payload.object_of(&gvk, options.field_validation)?;
    let namespace = request.info.namespace.as_str();
    let name = request.info.name.as_str();
    request.served.descriptor.check_namespace(&mut token_request, namespace)?;
    let given = meta::name(&token_request);
    if !given.is_empty() && given != name {
        let path = field::Path::new("metadata").child("name");
        let error = field::Error::invalid(&path, given, "must match the service account name if specified");
        return Err(Status::invalid(&GroupKind::new("authentication.k8s.io", "TokenRequest"), name, &[error]));
    }
    meta::set_name(&mut token_request, name);

    // Side by side, so that the account is read in one round trip with the admission revision.
    let objects = &request.objects;
    let admission = Admission::new(&app.pipeline.admission, request, Operation::Create, Options::Write(&options), None);
    let account = objects.get_outline(objects.served("", "serviceaccounts")?, namespace, name);
    let (admitted, account) = tokio::join!(admission.admit(&mut token_request), account);
    admitted?;
    let account = account?.ok_or_else(|| Status::not_found(&GroupResource::new("", "serviceaccounts"), name))?;

    check_uid(&token_request, &account)?;

    let wanted = lifetime(&token_request)?;
    let seconds_max = app.authenticator.token_keys.seconds_max().await?;
    let lifetime = bounded(wanted, seconds_max);
    let mut audiences: Vec<String> = meta::list_at(&token_request, &["spec", "audiences"])
        .iter()
        .filter_map(|audience| audience.as_str().map(str::to_owned))
        .collect();
    if audiences.is_empty() {
        audiences.clone_from(&app.authenticator.audiences);
    }

    let mut binding = Binding {
        namespace: namespace.to_owned(),
        node: None,
        pod: None,
        secret: None,
        warnafter: None,
        serviceaccount: ObjectName { name: name.to_owned(), uid: meta::uid(&account).to_owned() },
    };
    bind(request, &token_request, name, &mut binding).await?;

    meta::set_uid(&mut token_request, meta::uid(&account));
    meta::metadata_mut(&mut token_request).insert("creationTimestamp".into(), Value::from(request.ctx.now_text()));
    request.recorder.warn_all(warnings);

    if let Some(token) = legacy_token(app, request, &token_request, &binding)? {
        token_request["status"] = json!({"token": token, "expirationTimestamp": null});
        return respond::value(request, StatusCode::CREATED, &token_request);
    }

    let now = request.ctx.now.as_second();

    // The node is told the short lifetime, and renews the token by that.
    let is_extended = app.settings.extends_tokens
        && lifetime == LIFETIME_SECONDS_OF_PODS
        && binding.pod.is_some()
        && audiences.iter().all(|audience| app.authenticator.audiences.contains(audience));
    binding.warnafter = is_extended.then_some(now + lifetime);

    let claims = Claims {
        aud: Audiences(audiences.clone()),
        exp: now + if is_extended { bounded(LIFETIME_SECONDS_EXTENDED, seconds_max) } else { lifetime },
        iat: now,
        nbf: now,
        iss: app.authenticator.issuers.first().cloned().unwrap_or_default(),
        jti: request.ctx.uid.clone(),
        sub: format!("system:serviceaccount:{namespace}:{name}"),
        kubernetes: binding,
    };
    let token = app.authenticator.token_keys.sign(&claims).await?;
    let end =
        jiff::Timestamp::from_second(now + lifetime).map_err(|error| Status::internal_error(&error.to_string()))?;

    meta::set(&mut token_request, &["spec", "audiences"], json!(audiences));
    meta::set(&mut token_request, &["spec", "expirationSeconds"], json!(lifetime));
    token_request["status"] = json!({"token": token, "expirationTimestamp": time::format_time(end)});

    if lifetime < wanted {
        request.recorder.warn(format!("requested expiration of {wanted} seconds shortened to {lifetime} seconds"));
    }
    respond::value(request, StatusCode::CREATED, &token_request)
}

/// The token of a token Secret, if the request asks for one. Upstream's controller manager signs those itself. Xebec's has no key,
/// so it asks here, and no other client may: the token never expires.
fn legacy_token(
    app: &App,
    request: &ResourceRequest,
    token_request: &Value,
    binding: &Binding,
) -> Result<Option<String>, Status> {
    if meta::annotation(token_request, LEGACY_TOKEN_ANNOTATION).is_none() {
        return Ok(None);
    }

    let user = &request.ctx.user;
    let is_allowed = user.name == "system:kube-controller-manager" || user.in_group("system:masters");
    let Some(secret) = binding.secret.as_ref().filter(|_| is_allowed) else {
        let rule = "is only for the controller manager, and for a token that is bound to a Secret";
        return Err(Status::bad_request(format!("the annotation {LEGACY_TOKEN_ANNOTATION} {rule}")));
    };
    app.authenticator.token_keys.sign_legacy(&binding.namespace, &binding.serviceaccount, &secret.name)
}

fn lifetime(token_request: &Value) -> Result<i64, Status> {
    let wanted = meta::i64_at(token_request, &["spec", "expirationSeconds"]).unwrap_or(LIFETIME_SECONDS_DEFAULT);
    let invalid = |why: &str| {
        let error = field::Error::invalid(&field::Path::new("spec.expirationSeconds"), wanted, why);
        Err(Status::invalid(&GroupKind::new("authentication.k8s.io", "TokenRequest"), "", &[error]))
    };

    if wanted < LIFETIME_SECONDS_MIN {
        return invalid("may not specify a duration less than 10 minutes");
    }
    if wanted > LIFETIME_SECONDS_MAX {
        return invalid("may not specify a duration larger than 2^32 seconds");
    }
    Ok(wanted)
}

fn bounded(wanted: i64, seconds_max: u64) -> i64 {
    let bound = i64::try_from(seconds_max).unwrap_or(i64::MAX);
    if bound > 0 { wanted.min(bound) } else { wanted }
}

/// Binds the token to `spec.boundObjectRef`. The object must exist, and a pod must run as the service account.
async fn bind(
    request: &ResourceRequest,
    token_request: &Value,
    account: &str,
    binding: &mut Binding,
) -> Result<(), Status> {
    let Some(wanted) = token_request.pointer("/spec/boundObjectRef").filter(|wanted| wanted.is_object()) else {
        return Ok(());
    };

    let kind = meta::kind(wanted);
    let name = meta::str_at(wanted, &["name"]);
    let uid = meta::str_at(wanted, &["uid"]);
    let namespace = request.info.namespace.as_str();
    let (resource, namespace) = match kind {
        "Pod" => ("pods", namespace),
        "Secret" => ("secrets", namespace),
        "Node" => ("nodes", ""),
        other => {
            return Err(Status::bad_request(format!(
                "cannot bind token for serviceaccount {account:?} to object {other}"
            )));
        }
    };

    let group_resource = GroupResource::new("", resource);
    let objects = &request.objects;
    let served = objects.served("", resource)?;
    // A node asks for a pod that it has just seen. If that is gone by now, authentication rejects the token.
    let is_nodes_pod = kind == "Pod" && request.ctx.user.node_name().is_some();
    let cached = if is_nodes_pod { objects.cache(served).get(&served.local_key(namespace, name)) } else { None };
    let cached = cached.map(|entry| objects.admission_objects.get(served, &entry));
    let found = match cached.filter(|pod| meta::uid(pod) == uid && is_bound(pod)) {
        Some(pod) => Some(pod),
        None => objects.get_outline(served, namespace, name).await?.map(Arc::new),
    };
    let found = found.ok_or_else(|| Status::not_found(&group_resource, name))?;
    if !uid.is_empty() && uid != meta::uid(&found) {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(Status::conflict(&group_resource, name, &why));
    }

    let object = ObjectName { name: name.to_owned(), uid: meta::uid(&found).to_owned() };
    match kind {
        "Pod" => {
            let own = meta::str_at(&found, &["spec", "serviceAccountName"]);
            if own != account {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                )));
            }
            binding.node = node_of(request, &found).await?;
            binding.pod = Some(object);
        }
        "Secret" => binding.secret = Some(object),
        _ => binding.node = Some(object),
    }
    Ok(())
}

fn is_bound(pod: &Value) -> bool {
    !meta::str_at(pod, &["spec", "nodeName"]).is_empty()
}

async fn node_of(request: &ResourceRequest, pod: &Value) -> Result<Option<ObjectName>, Status> {
    let name = meta::str_at(pod, &["spec", "nodeName"]);
    if name.is_empty() {
        return Ok(None);
    }

    let objects = &request.objects;
    let node = match objects.cache(objects.served("", "nodes")?).get(name) {
        Some(entry) => Some(entry.outline()),
        None => objects.cached("", "nodes", "", name).await?,
    };
    Ok(Some(ObjectName {
        name: name.to_owned(),
        uid: node.map(|node| meta::uid(&node).to_owned()).unwrap_or_default(),
    }))
}
