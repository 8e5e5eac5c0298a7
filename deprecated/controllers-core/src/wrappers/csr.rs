//! CertificateSigningRequests: approval, signing and expiry.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{certificates::v1::CertificateSigningRequest, core::v1::Node};

use live::Action;
pub use live::csr::{Parsed, Reserved, SigningParameters, is_pending};

/// Former name of [`SigningParameters`].
#[deprecated(note = "renamed to `SigningParameters`")]
pub type Order = SigningParameters;

/// What is seen of one request.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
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
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn complete(&self, approval: &Approval) -> live::csr::Observed {
        live::csr::Observed {
            request: self.request.clone(),
            parsed: self.parsed.clone(),
            node: self.node.clone(),
            signs: self.signs,
            validity_max: self.validity_max,
            now: self.now,
            allowed: approval.allowed,
            reserved: approval.reserved.clone(),
        }
    }
}

/// What automatic approval is decided on, besides the request.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Clone, Debug, Default)]
pub struct Approval {
    /// The first of [`access_reviews`] that the API server allowed.
    pub allowed: Option<&'static str>,
    /// What a serving certificate must not name.
    pub reserved: Reserved,
}

/// The subresources of which the requester of a kubelet client certificate must be allowed to `create` one.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn access_reviews(observed: &Observed) -> &'static [&'static str] {
    live::csr::access_reviews(&observed.complete(&Approval::default()))
}

/// [`reconcile_with`] without access reviews: the requester's groups stand in for them, as in the default RBAC policy.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let is_member = |group: &str| observed.request.spec.groups.iter().flatten().any(|have| have == group);
    let is_allowed = |subresource: &&str| {
        is_member(if *subresource == "nodeclient" { "system:bootstrappers" } else { "system:nodes" })
    };
    let allowed = access_reviews(observed).iter().copied().find(is_allowed);
    reconcile_with(observed, &Approval { allowed, ..Approval::default() })
}

/// Approves the requests of nodes, signs approved requests, and deletes old ones.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, approval: &Approval) -> Vec<Action> {
    live::csr::reconcile(&observed.complete(approval))
}
