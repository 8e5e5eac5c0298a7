//! Runs the built-in plugins, and the checks of permissions that depend on the object.

use super::Chain;
use super::lookups::with_snapshot;
use super::webhooks::Reinvocation;
use crate::authz::Authorizer;
use crate::request::ResourceRequest;
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::pod_certificates::{check_certificate_start, unmounted_signer};
use xebec_apiserver_core::admission::{self, Attributes, Operation, required_permissions};
use xebec_apiserver_core::rbac;

/// The mutating phase.
pub async fn mutate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let before = reinvocation.depends_on_changes().then(|| object.clone());
    with_snapshot(request, |snapshot| chain.plugins.mutate(snapshot, &attributes.request, object)).await??;
    if before.is_some_and(|before| before != *object) {
        reinvocation.object_changed();
    }
    Ok(())
}

/// The validating phase.
pub async fn validate(
    chain: &Chain,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let admitted = &attributes.request;
    let audience = with_snapshot(request, |snapshot| {
        chain.pod_security.validate(snapshot, attributes, object)?;
        chain.plugins.run_validating(attributes.features, snapshot, admitted, object)?;
        Ok::<_, Status>(admission::unlisted_token_audience(snapshot, admitted, object))
    });

    let user = &request.ctx.user;
    let authorizer = &chain.authorizer;
    let forbidden = |why: &str| Status::forbidden(admitted.resource, admitted.name, why);
    if let Some(audience) = audience.await?? {
        let verb = "request-serviceaccounts-token-audience";
        let asked = rbac::Attributes::of_resource(user, verb, "", &audience, admitted.namespace, admitted.name);
        if !authorizer.decide(&asked).await.is_allowed() {
            return Err(forbidden(&format!(
                "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
                user.name
            )));
        }
    }

    if !matches!(admitted.operation, Operation::Create | Operation::Update) {
        return Ok(());
    }

    if admitted.resource.group == "resource.k8s.io" {
        Box::pin(super::devices::validate(authorizer, request, admitted, object)).await?;
    }

    if admitted.resource.group == "certificates.k8s.io" && admitted.resource.resource == "podcertificaterequests" {
        // Boxed, so that the futures of all other writes stay small.
        Box::pin(check_requested_signer(authorizer, request, attributes, object)).await?;
        // Without the gate, a status is neither checked nor does it need the verb `sign`.
        if !request.objects.registry.features().is_on("PodCertificateRequest") {
            return Ok(());
        }
        check_certificate_start(admitted, object)?;
    }

    for needed in required_permissions(admitted, object) {
        let mut is_held = false;
        for name in &needed.names {
            let asked = rbac::Attributes::of_resource(user, needed.verb, needed.api_group, needed.resource, "", name);
            is_held = is_held || authorizer.decide(&asked).await.is_allowed();
        }
        if !is_held {
            return Err(forbidden(&needed.refusal));
        }
    }

    if admitted.resource.group == "rbac.authorization.k8s.io" {
        let checked = authorizer.escalation(user, object, admitted.old).await;
        checked.map_err(|found| found.into_status(admitted.resource, admitted.name))?;
    }
    Ok(())
}

/// A node needs a permission to request a certificate from a signer that the pod does not mount.
async fn check_requested_signer(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let admitted = &attributes.request;
    let signer = with_snapshot(request, |snapshot| unmounted_signer(snapshot, admitted, object)).await?;
    let Some(signer) = signer else { return Ok(()) };

    let verb = "request-serviceaccounts-podcertificate-signer";
    let resource = signer.replace('/', ":");
    let account = meta::str_at(object, &["spec", "serviceAccountName"]);
    let asked = rbac::Attributes::of_resource(
        &request.ctx.user,
        verb,
        "certificates.k8s.io",
        &resource,
        admitted.namespace,
        account,
    );
    if authorizer.decide(&asked).await.is_allowed() {
        return Ok(());
    }

    let pod = meta::str_at(object, &["spec", "podName"]);
    let why = format!("pod {pod:?} does not mount a podCertificate projected volume for signer {signer:?}");
    Err(Status::forbidden(admitted.resource, admitted.name, &why))
}
