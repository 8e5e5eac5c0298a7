//! CertificateSigningRequests: approval, signing and cleanup.
//!
//! A request is pending, then approved or denied; an approved one is then issued or failed. A reconcile makes one
//! transition. An issued, denied or failed request is deleted an hour after its decision; any other after a day of
//! waiting.
//!
//! - Only requests for kubelet certificates are approved automatically. A client certificate needs a
//!   SubjectAccessReview. A serving certificate must be requested by the node itself, for addresses that it reports and
//!   that `serving` permits.
//! - Nothing is denied here: a request that does not qualify stays pending, so that an administrator can approve it.
//! - Signing validates the request again, since any approver may have approved it.
//! - Requests for other signers are not signed, but are cleaned up like all others.

mod serving;
mod validation;

use std::{net::IpAddr, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{
    certificates::v1::{
        CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec,
        CertificateSigningRequestStatus,
    },
    core::v1::Node,
};
use xebec_api::typed::enums::{ConditionStatus, CsrConditionType};

use crate::{
    action::{Action, Target},
    meta,
};

pub use serving::Reserved;

const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
const NODE_PREFIX: &str = "system:node:";
const NODES: &str = "system:nodes";
const MASTERS: &str = "system:masters";
/// Shortest validity that can be requested, in seconds.
const SECONDS_MIN: u64 = 600;
/// How long an issued, denied or failed request is kept.
const KEPT_DECIDED_SECONDS: i64 = 3600;
/// Shortest pause before a request that the access review denied is reviewed again; it grows with the request's age.
const REVIEW_PAUSE_MIN: Duration = Duration::from_secs(5);
/// How long a request may wait for its approval, and then for its certificate.
const KEPT_PENDING_SECONDS: i64 = 24 * 3600;

/// A parsed certificate request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// Subject common names.
    pub common_name: String,
    /// Subject organizations.
    pub organizations: Vec<String>,
    /// Requested DNS SANs.
    pub dns_names: Vec<String>,
    /// Requested IP SANs.
    pub addresses: Vec<IpAddr>,
    /// Requested email, URI and other SANs, which none of our signers allows.
    pub other_names: usize,
    /// The signature proves the key, and nothing else is wrong.
    pub proven: bool,
}

/// What to put into a certificate, beside the request's own names.
#[derive(Clone, Debug, PartialEq)]
pub struct SigningParameters {
    /// The approved request, whose status gets the certificate.
    pub request: CertificateSigningRequest,
    /// For serving, rather than for calling.
    pub server_auth: bool,
    /// Whether the certificate has the extended key usage `clientAuth`.
    pub client_auth: bool,
    /// Life of the certificate.
    pub validity: Duration,
}

/// What is seen of one request.
#[derive(Debug)]
pub struct Observed {
    /// The request to reconcile, as cached.
    pub request: Arc<CertificateSigningRequest>,
    /// Its PEM, parsed; the reason when it does not parse.
    pub parsed: Result<Parsed, String>,
    /// The node it is for, if that exists.
    pub node: Option<Arc<Node>>,
    /// Whether this process has a CA to sign with.
    pub signs: bool,
    /// Longest life of a certificate.
    pub validity_max: Duration,
    /// The first of [`access_reviews`] that the API server allowed.
    pub allowed: Option<&'static str>,
    /// What a serving certificate must not name.
    pub reserved: Reserved,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

fn has_condition(request: &CertificateSigningRequest, kind: CsrConditionType) -> bool {
    let mut conditions = request.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| kind.is(&condition.type_) && ConditionStatus::True.is(&condition.status))
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    request.status.as_ref().and_then(|status| status.certificate.as_ref()).is_some_and(|pem| !pem.0.is_empty())
}

/// Whether the request has been neither approved nor denied.
#[must_use]
pub fn is_pending(request: &CertificateSigningRequest) -> bool {
    let decisions = [CsrConditionType::Approved, CsrConditionType::Denied, CsrConditionType::Failed];
    !decisions.into_iter().any(|kind| has_condition(request, kind))
}

/// For a pending kubelet client request, the subresources of `certificatesigningrequests` of which the requester must
/// be allowed to `create` one (`pkg/controller/certificates/approver/sarapprove.go`).
#[must_use]
pub fn access_reviews(observed: &Observed) -> &'static [&'static str] {
    let spec = &observed.request.spec;
    let is_reviewed = spec.signer_name == KUBELET_CLIENT && is_pending(&observed.request);
    match &observed.parsed {
        Ok(parsed) if is_reviewed && is_well_formed(spec, parsed) => {
            let is_renewal = spec.username.as_deref() == Some(&*parsed.common_name);
            if is_renewal { &["selfnodeclient", "nodeclient"] } else { &["nodeclient"] }
        }
        _ => &[],
    }
}

/// Approves the requests of nodes, signs approved requests, and deletes old ones.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let request = &*observed.request;
    if let Some(done) = delete_expired(observed) {
        return done;
    }

    let mut actions = Vec::new();
    if !has_condition(request, CsrConditionType::Denied)
        && !has_condition(request, CsrConditionType::Failed)
        && !is_issued(request)
    {
        actions.extend(if has_condition(request, CsrConditionType::Approved) {
            sign(observed)
        } else {
            approve(observed)
        });
    }
    actions.extend(expiry(observed).and_then(|at| Some(Action::Wake { after: meta::until(observed.now, at)? })));
    actions
}

fn expiry(observed: &Observed) -> Option<Timestamp> {
    let request = &*observed.request;
    let conditions = request.status.iter().flat_map(|s| s.conditions.iter().flatten());
    let deadlines = conditions.filter_map(|condition| {
        let kept_seconds = match CsrConditionType::parse(&condition.type_)? {
            CsrConditionType::Approved if !is_issued(request) => KEPT_PENDING_SECONDS,
            CsrConditionType::Approved | CsrConditionType::Denied | CsrConditionType::Failed => KEPT_DECIDED_SECONDS,
            _ => return None,
        };
        Some(meta::after_seconds(condition.last_update_time.as_ref()?.0, kept_seconds))
    });

    let created = request.metadata.creation_timestamp.as_ref()?.0;
    Some(deadlines.min().unwrap_or_else(|| meta::after_seconds(created, KEPT_PENDING_SECONDS)))
}

fn delete_expired(observed: &Observed) -> Option<Vec<Action>> {
    (expiry(observed)? <= observed.now).then(|| vec![Action::delete(&*observed.request)])
}

fn is_well_formed(spec: &CertificateSigningRequestSpec, parsed: &Parsed) -> bool {
    validation::problem(spec, parsed).is_none()
}

fn approve(observed: &Observed) -> Option<Action> {
    let request = &*observed.request;
    let parsed = observed.parsed.as_ref().ok()?;
    let spec = &request.spec;
    if !is_well_formed(spec, parsed) {
        return None;
    }

    let message = match (spec.signer_name.as_str(), observed.allowed) {
        (KUBELET_CLIENT, Some("selfnodeclient")) => {
            "Auto approving self kubelet client certificate after SubjectAccessReview."
        }
        (KUBELET_CLIENT, Some(_)) => "Auto approving kubelet client certificate after SubjectAccessReview.",
        (KUBELET_CLIENT, None) => {
            // The binding may be created a moment after the request.
            let age = meta::until(meta::created(request), observed.now).unwrap_or_default();
            return Some(Action::Wake { after: age.max(REVIEW_PAUSE_MIN) });
        }
        (KUBELET_SERVING, _)
            if spec.username.as_ref() == Some(&parsed.common_name)
                && spec.groups.iter().flatten().any(|group| group == NODES) =>
        {
            let node = observed.node.as_ref()?;
            // The node's next status update brings the request back.
            if !parsed.addresses.iter().all(|address| serving::reports(node, *address)) {
                return None;
            }

            if let Some(objection) = observed.reserved.objection(node, parsed) {
                let name = meta::name(request);
                let message = format!("{objection}; if it is the node's, run: kubectl certificate approve {name}");
                return Some(Action::warning(request, "NotAutoApproved", message));
            }
            "Auto approving kubelet serving certificate of the node's own addresses."
        }
        _ => return None,
    };

    Some(decide(observed, "approval", CsrConditionType::Approved, "AutoApproved", message))
}

fn decide(
    observed: &Observed,
    subresource: &'static str,
    kind: CsrConditionType,
    reason: &str,
    message: &str,
) -> Action {
    let now = meta::wire_time(observed.now);
    let mut copy = (*observed.request).clone();
    let status: &mut CertificateSigningRequestStatus = copy.status.get_or_insert_default();
    status.conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
        type_: kind.to_string(),
        status: ConditionStatus::True.to_string(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_update_time: Some(now.clone()),
        last_transition_time: Some(now),
    });
    Action::update_subresource(&copy, subresource)
}

fn sign(observed: &Observed) -> Option<Action> {
    let spec = &observed.request.spec;
    if !observed.signs || !matches!(spec.signer_name.as_str(), CLIENT | KUBELET_CLIENT | KUBELET_SERVING) {
        return None;
    }
    let problem = match &observed.parsed {
        Err(problem) => Some(problem.clone()),
        Ok(parsed) => validation::problem(spec, parsed),
    };
    if let Some(problem) = problem {
        return Some(decide(observed, "status", CsrConditionType::Failed, "SignerValidationFailure", &problem));
    }

    let asked = spec.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let validity = asked.map_or(observed.validity_max, |seconds| {
        Duration::from_secs(seconds.max(SECONDS_MIN)).min(observed.validity_max)
    });
    let serving = spec.signer_name == KUBELET_SERVING;
    Some(Action::Sign {
        target: Target::of(&*observed.request),
        order: Box::new(SigningParameters {
            request: (*observed.request).clone(),
            server_auth: serving,
            client_auth: !serving,
            validity,
        }),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:10:00Z".parse().unwrap()
    }

    fn request(signer: &str, user: &str, groups: &[&str], usage: &str) -> CertificateSigningRequest {
        serde_json::from_value(json!({
            "metadata": { "name": "csr-1", "creationTimestamp": "2026-01-01T00:00:00Z" },
            "spec": {
                "request": "", "signerName": signer, "username": user, "groups": groups,
                "usages": ["digital signature", usage],
            },
        }))
        .unwrap()
    }

    fn node_request(names: &[&str], addresses: &[&str]) -> Parsed {
        Parsed {
            common_name: "system:node:n1".into(),
            organizations: vec!["system:nodes".into()],
            dns_names: names.iter().map(|n| (*n).to_owned()).collect(),
            addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
            other_names: 0,
            proven: true,
        }
    }

    /// The actions for a request whose user may create the `permitted` subresource.
    fn check_as(permitted: &str, request: CertificateSigningRequest, parsed: Parsed) -> Vec<String> {
        let node = json!({
            "metadata": { "name": "n1" },
            "status": { "addresses": [{ "type": "InternalIP", "address": "10.0.0.1" }] },
        });
        let mut observed = Observed {
            request: Arc::new(request),
            parsed: Ok(parsed),
            node: Some(Arc::new(serde_json::from_value(node).unwrap())),
            signs: true,
            validity_max: Duration::from_secs(3600),
            now: now(),
            allowed: None,
            reserved: Reserved::default(),
        };
        observed.allowed = access_reviews(&observed).iter().copied().find(|subresource| *subresource == permitted);
        let actions = reconcile(&observed);
        let kept = actions.iter().filter(|action| !matches!(action, Action::Wake { .. }));
        kept.map(ToString::to_string).collect()
    }

    fn check(request: CertificateSigningRequest, parsed: Parsed) -> Vec<String> {
        check_as("selfnodeclient", request, parsed)
    }

    const APPROVED: &str = "update certificatesigningrequests.certificates.k8s.io csr-1 approval";

    #[test]
    fn nodes_get_what_is_theirs_and_nothing_else() {
        let bootstrap = ["system:bootstrappers", "system:authenticated"];
        let client = |user: &str, groups: &[&str]| request(KUBELET_CLIENT, user, groups, "client auth");
        let serving = |user: &str| request(KUBELET_SERVING, user, &[NODES], "server auth");
        let joined = client("system:bootstrap:abc", &bootstrap);
        assert_eq!(check_as("nodeclient", joined.clone(), node_request(&[], &[])), [APPROVED]);
        assert!(
            check_as("nothing", joined.clone(), node_request(&[], &[])).is_empty(),
            "the group alone is not enough"
        );
        assert!(check_as("nodeclient", joined, node_request(&["evil"], &[])).is_empty());
        let renewal = client("system:node:n1", &[NODES]);
        assert_eq!(check(renewal, node_request(&[], &[])), [APPROVED]);
        assert!(check(client("system:node:n2", &[NODES]), node_request(&[], &[])).is_empty());
        assert!(check(client("eve", &["devs"]), node_request(&[], &[])).is_empty());
        let own = node_request(&["n1"], &["10.0.0.1"]);
        assert_eq!(check(serving("system:node:n1"), own.clone()), [APPROVED]);
        assert!(check(serving("system:node:n2"), own).is_empty());
        let foreign = node_request(&["n1"], &["10.0.0.2"]);
        assert!(check(serving("system:node:n1"), foreign).is_empty());
        let wrong_use = request(KUBELET_CLIENT, "system:node:n1", &[NODES], "server auth");
        assert!(check(wrong_use, node_request(&[], &[])).is_empty());
    }

    #[test]
    fn approved_requests_are_signed_or_refused() {
        let approve = |mut request: CertificateSigningRequest| {
            let status = json!({ "conditions": [{
                "type": "Approved", "status": "True", "lastUpdateTime": "2026-01-01T00:00:00Z",
            }] });
            request.status = Some(serde_json::from_value(status).unwrap());
            request
        };
        let good = approve(request(KUBELET_CLIENT, "x", &[], "client auth"));
        assert_eq!(check(good, node_request(&[], &[])), ["sign certificatesigningrequests.certificates.k8s.io csr-1"]);
        let masters = Parsed { organizations: vec![MASTERS.into()], ..node_request(&[], &[]) };
        let bad = approve(request(CLIENT, "x", &[], "client auth"));
        assert_eq!(check(bad, masters), ["update certificatesigningrequests.certificates.k8s.io csr-1 status"]);
    }

    #[test]
    fn a_serving_request_of_another_user_is_signed_only_once_approved() {
        let mut request = request(KUBELET_SERVING, "system:node:n2", &["system:nodes"], "server auth");
        let actions =
            |request: &CertificateSigningRequest| check_as("", request.clone(), node_request(&["n1"], &[])).concat();
        assert!(!actions(&request).contains("csr-1"));

        request.status =
            serde_json::from_value(json!({ "conditions": [{ "type": "Approved", "status": "True" }] })).unwrap();
        assert!(actions(&request).starts_with("sign"));
    }

    #[test]
    fn an_approved_request_waits_a_day_for_its_signer() {
        for (kind, certificate, is_deleted) in
            [("Approved", "", false), ("Approved", "eA==", true), ("Denied", "", true)]
        {
            let condition = json!({ "type": kind, "status": "True", "lastUpdateTime": "2025-12-31T22:00:00Z" });
            let mut request = request("example.com/slow", "x", &[], "client auth");
            request.status =
                serde_json::from_value(json!({ "conditions": [condition], "certificate": certificate })).unwrap();
            assert_eq!(check(request, Parsed::default()).concat().starts_with("delete"), is_deleted, "{kind}");
        }
    }
}
