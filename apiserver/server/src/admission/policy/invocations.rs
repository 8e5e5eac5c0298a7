//! Finds the policies, bindings and params that apply to a request.

use super::params::{collect_params, served_kind};
use super::source::BoundPolicy;
use crate::admission::lookups::with_snapshot;
use crate::request::ResourceRequest;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::admission::policy::{Binding, Policy};
use xebec_apiserver_core::admission::{Attributes, Target};

/// A policy that matches: the version in which it does and its matching bindings, or why it cannot be evaluated.
pub struct Matched<'a> {
    pub policy: &'a Policy,
    pub outcome: Result<(&'a Target, Vec<Bound<'a>>), String>,
}

/// A binding that matches: the values of `params`, or why it cannot be evaluated.
pub struct Bound<'a> {
    pub binding: &'a Binding,
    pub params: Result<Vec<Value>, String>,
}

pub async fn matching<'a>(
    request: &ResourceRequest,
    attributes: &Attributes<'a>,
    equivalents: &'a [Target],
    policies: &'a [BoundPolicy],
    object: &Value,
) -> Result<Vec<Matched<'a>>, Status> {
    let mut matched = Vec::new();
    for (policy, bindings) in policies {
        let seen_as =
            with_snapshot(request, |snapshot| policy.constraints.matches(snapshot, attributes, equivalents, object))
                .await?;
        let outcome = match seen_as {
            Ok(None) => continue,
            Ok(Some(seen_as)) => {
                let bound = bound(request, attributes, equivalents, (policy, bindings), object).await?;
                bound.map(|bound| (seen_as, bound))
            }
            Err(error) => Err(error),
        };

        if !outcome.as_ref().is_ok_and(|(_, bound)| bound.is_empty()) {
            request.freshness.reject_speculation()?;
            matched.push(Matched {
                policy,
                outcome: outcome.map_err(|error| format!("failed to configure policy: {error}")),
            });
        }
    }
    Ok(matched)
}

/// The matching bindings of a policy; the inner error is the policy's.
async fn bound<'a>(
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    equivalents: &[Target],
    (policy, bindings): (&Policy, &'a [Arc<Binding>]),
    object: &Value,
) -> Result<Result<Vec<Bound<'a>>, String>, Status> {
    let mut param_resource = None;
    if let Some(kind) = &policy.param_kind {
        param_resource = served_kind(&request.objects, kind).await;
        if param_resource.is_none() {
            return Ok(Err(format!("failed to find resource referenced by paramKind: '{kind}'")));
        }
    }

    let mut bound = Vec::new();
    for binding in bindings {
        let matches =
            with_snapshot(request, |snapshot| binding.resources.matches(snapshot, attributes, equivalents, object))
                .await?;
        let params = match (matches, &param_resource) {
            (Ok(None), _) => continue,
            (Ok(Some(_)), None) => Ok(vec![Value::Null]),
            (Ok(Some(_)), Some(served)) => collect_params(request, served, binding, attributes.request.namespace).await,
            (Err(error), _) => Err(error),
        };
        bound.push(Bound { binding, params: params.map_err(|error| format!("failed to configure binding: {error}")) });
    }
    Ok(Ok(bound))
}
