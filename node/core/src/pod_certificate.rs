//! The issuance of one `podCertificate` source's certificate, through PodCertificateRequests (KEP-4317).
//!
//! A source is idle, has one request pending, or is rejected. Beside that it has the credentials that were last issued, which
//! only newer ones replace.
//!
//! - An idle source creates a request, with a new key, if it has no credentials or their `beginRefreshAt` has passed.
//! - A failed creation is retried with back-off. A pending request that does not exist after `ABANDON_AFTER` is replaced.
//! - `Denied` and `Failed` are final, as upstream. Nothing is saved, so a restart of the agent requests all certificates again.
//! - No type that holds a private key implements `Debug`.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    ByteString,
    api::{
        // The status is the same in v1, which k8s-openapi lacks.
        certificates::v1beta1::PodCertificateRequestStatus,
        core::v1::{Pod, PodCertificateProjection},
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::{Value, json};

use super::pem;
use crate::pod;

/// The most by which a refresh follows `beginRefreshAt`, so that pods that started together spread out.
pub const JITTER_MAX: SignedDuration = SignedDuration::from_mins(5);
/// Time after its creation from which a missing request counts as deleted. Before, the watch may lag.
const ABANDON_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// Time after which a refresh that is due is reported.
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// First and longest pause after a failed creation.
const RETRY_FIRST: SignedDuration = SignedDuration::from_millis(500);
const RETRY_MAX: SignedDuration = SignedDuration::from_secs(30);
/// Shortest time from an issuance to its refresh. A node whose clock is ahead would otherwise request without a pause.
const REFRESH_AFTER_MIN: SignedDuration = SignedDuration::from_mins(1);

const ISSUED: &str = "Issued";
const DENIED: &str = "Denied";
const FAILED: &str = "Failed";

/// A private key and its certificate.
#[derive(Clone)]
pub struct Credentials {
    /// PKCS #8, as PEM.
    pub key: String,
    /// PEM, the leaf first.
    pub chain: String,
}

/// What the shell does for a source.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates a request, then calls [`Issuance::created`] or [`Issuance::creation_failed`].
    CreateRequest,
    /// Records a warning Event for the pod, with this reason and message.
    Warn(&'static str, String),
}

/// Why a source has no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotIssued(String);

/// The state of one source.
#[derive(Default)]
pub struct Issuance {
    request: Request,
    issued: Option<Issued>,
}

#[derive(Default)]
enum Request {
    #[default]
    Idle,
    /// Idle, after a failed creation.
    BackingOff {
        error: String,
        delay: SignedDuration,
        since: Timestamp,
    },
    Pending {
        name: String,
        key: String,
        since: Timestamp,
    },
    Rejected {
        message: String,
    },
}

struct Issued {
    credentials: Credentials,
    refresh_at: Timestamp,
    not_after: Timestamp,
    reported_overdue: bool,
    reported_expired: bool,
}

impl Issuance {
    /// The name of the request that waits for its signer.
    pub fn pending(&self) -> Option<&str> {
        match &self.request {
            Request::Pending { name, .. } => Some(name.as_str()),
            _ => None,
        }
    }

    /// The newest credentials, even if they have expired.
    pub fn credentials(&self) -> Result<&Credentials, NotIssued> {
        if let Some(issued) = &self.issued {
            return Ok(&issued.credentials);
        }

        Err(NotIssued(match &self.request {
            Request::Idle => "no PodCertificateRequest was created yet".to_owned(),
            Request::BackingOff { error, .. } => format!("failed to create a PodCertificateRequest: {error}"),
            Request::Pending { name, .. } => format!("PodCertificateRequest {name} is not issued yet"),
            Request::Rejected { message } => message.clone(),
        }))
    }

    /// Advances. `status` is that of the [pending](Self::pending) request if it exists, and `jitter` is random, up to
    /// [`JITTER_MAX`].
    pub fn step(
        &mut self,
        status: Option<&PodCertificateRequestStatus>,
        now: Timestamp,
        jitter: SignedDuration,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(status) = status {
            actions.extend(self.accept_decision(status, now, jitter));
        }
        if let Some(issued) = &mut self.issued {
            actions.extend(issued.warnings(now));
        }

        let may_create = match &self.request {
            Request::Idle => true,
            Request::BackingOff { delay, since, .. } => now.duration_since(*since).abs() >= *delay,
            Request::Pending { since, .. } => status.is_none() && now.duration_since(*since).abs() >= ABANDON_AFTER,
            Request::Rejected { .. } => false,
        };
        if may_create && self.issued.as_ref().is_none_or(|issued| now >= issued.refresh_at) {
            actions.push(Action::CreateRequest);
        }
        actions
    }

    /// Notes a request that was created for `key` (PEM).
    pub fn created(&mut self, name: String, key: String, now: Timestamp) {
        self.request = Request::Pending { name, key, since: now };
    }

    /// Notes that no request was created.
    pub fn creation_failed(&mut self, error: String, now: Timestamp) {
        let delay = match &self.request {
            Request::BackingOff { delay, .. } => (*delay * 2).min(RETRY_MAX),
            _ => RETRY_FIRST,
        };
        self.request = Request::BackingOff { error, delay, since: now };
    }

    fn accept_decision(
        &mut self,
        status: &PodCertificateRequestStatus,
        now: Timestamp,
        jitter: SignedDuration,
    ) -> Option<Action> {
        let Request::Pending { name, key, .. } = &self.request else { return None };
        let Condition { type_, reason, message, .. } = decision(status)?;

        if type_ != ISSUED {
            let (event, outcome) = if type_ == DENIED { (DENIED, "was denied") } else { (FAILED, "failed") };
            let message = format!("PodCertificateRequest {name} {outcome}: {reason}: {message}");
            self.request = Request::Rejected { message: message.clone() };
            return Some(Action::Warn(event, message));
        }

        // The API server requires the chain and the times of an issued request.
        let chain = pem::certificates(status.certificate_chain.as_deref().unwrap_or_default()).concat();
        let time = |time: &Option<Time>| time.as_ref().map_or(now, |time| time.0);
        self.issued = Some(Issued {
            credentials: Credentials { key: key.clone(), chain },
            refresh_at: later(time(&status.begin_refresh_at), jitter).max(later(now, REFRESH_AFTER_MIN)),
            not_after: time(&status.not_after),
            reported_overdue: false,
            reported_expired: false,
        });
        self.request = Request::Idle;
        None
    }
}

impl Issued {
    /// Each warning is given once for a certificate.
    fn warnings(&mut self, now: Timestamp) -> Vec<Action> {
        let mut warnings = Vec::new();
        if !self.reported_overdue && now > later(self.refresh_at, OVERDUE_AFTER) {
            self.reported_overdue = true;
            let message = format!("The pod's certificate is not refreshed yet, and expires at {}", self.not_after);
            warnings.push(Action::Warn("CertificateOverdueForRefresh", message));
        }
        if !self.reported_expired && now > self.not_after {
            self.reported_expired = true;
            let message = format!("The pod's certificate expired at {}", self.not_after);
            warnings.push(Action::Warn("CertificateExpired", message));
        }
        warnings
    }
}

fn later(time: Timestamp, by: SignedDuration) -> Timestamp {
    time.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// The condition with which the signer has issued, denied or failed a request.
pub fn decision(status: &PodCertificateRequestStatus) -> Option<&Condition> {
    status.conditions.iter().flatten().find(|condition| [ISSUED, DENIED, FAILED].contains(&condition.type_.as_str()))
}

/// What a request says about a pod besides the pod's own fields.
#[derive(Debug, Default)]
pub struct Requester {
    /// The UID of the pod's ServiceAccount.
    pub service_account_uid: String,
    /// The UID of the pod's Node.
    pub node_uid: String,
}

/// A PodCertificateRequest that the pod owns. `stub_request` is a PKCS #10 request in DER, which carries the public key.
pub fn request(pod: &Pod, source: &PodCertificateProjection, requester: &Requester, stub_request: Vec<u8>) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod::name(pod), "uid": pod::uid(pod)});
    let mut spec = json!({
        "signerName": source.signer_name,
        "podName": pod::name(pod),
        "podUID": pod::uid(pod),
        "serviceAccountName": service_account(pod),
        "serviceAccountUID": requester.service_account_uid,
        "nodeName": pod::spec(pod).node_name,
        "nodeUID": requester.node_uid,
        "stubPKCS10Request": ByteString(stub_request),
    });
    if let Some(seconds) = source.max_expiration_seconds {
        spec["maxExpirationSeconds"] = json!(seconds);
    }
    if let Some(annotations) = &source.user_annotations {
        spec["unverifiedUserAnnotations"] = json!(annotations);
    }

    json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "PodCertificateRequest",
        "metadata": {"namespace": pod::namespace(pod), "generateName": "req-", "ownerReferences": [owner]},
        "spec": spec,
    })
}

/// The name of a pod's ServiceAccount.
pub fn service_account(pod: &Pod) -> &str {
    pod::spec(pod).service_account_name.as_deref().unwrap_or("default")
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    const JITTER: SignedDuration = SignedDuration::from_mins(2);

    fn at(minutes: i64) -> Timestamp {
        Timestamp::from_second(minutes * 60).unwrap()
    }

    /// A certificate that is to be refreshed at minute 30, and expires at minute 60.
    fn decided(type_: &str) -> PodCertificateRequestStatus {
        let condition =
            json!({"type": type_, "status": "True", "reason": "R", "message": "m", "lastTransitionTime": Time(at(0))});
        let status = json!({
            "conditions": [condition],
            "certificateChain": pem::encode("CERTIFICATE", b"leaf"),
            "beginRefreshAt": Time(at(30)),
            "notAfter": Time(at(60)),
        });
        from_value(status).unwrap()
    }

    fn pending() -> Issuance {
        let mut issuance = Issuance::default();
        assert_eq!(step(&mut issuance, None, 0), ["create"]);
        issuance.created("first".into(), "first key".into(), at(0));
        issuance
    }

    /// The actions, with each warning as its reason.
    fn step(issuance: &mut Issuance, status: Option<&PodCertificateRequestStatus>, minute: i64) -> Vec<&'static str> {
        let name = |action: Action| match action {
            Action::CreateRequest => "create",
            Action::Warn(reason, _) => reason,
        };
        issuance.step(status, at(minute), JITTER).into_iter().map(name).collect()
    }

    fn key(issuance: &Issuance) -> Result<&str, String> {
        issuance.credentials().map(|credentials| credentials.key.as_str()).map_err(|error| error.to_string())
    }

    #[test]
    fn old_credentials_stay_until_the_refresh_is_issued() {
        let mut issuance = pending();
        assert_eq!(key(&issuance).unwrap_err(), "PodCertificateRequest first is not issued yet");

        assert!(step(&mut issuance, Some(&decided(ISSUED)), 1).is_empty());
        assert!(step(&mut issuance, None, 31).is_empty());
        assert_eq!(step(&mut issuance, None, 32), ["create"]);

        issuance.created("second".into(), "second key".into(), at(32));
        assert_eq!(key(&issuance).unwrap(), "first key");

        assert!(step(&mut issuance, Some(&decided(ISSUED)), 33).is_empty(), "a past beginRefreshAt causes no loop");
        assert_eq!(key(&issuance).unwrap(), "second key");
    }

    #[test]
    fn a_denial_is_final() {
        let mut issuance = pending();

        assert_eq!(step(&mut issuance, Some(&decided(DENIED)), 1), ["Denied"]);

        assert!(step(&mut issuance, None, 1000).is_empty());
        assert_eq!(key(&issuance).unwrap_err(), "PodCertificateRequest first was denied: R: m");
    }

    #[test]
    fn a_failed_refresh_keeps_the_credentials_and_each_warning_is_given_once() {
        let mut issuance = pending();
        step(&mut issuance, Some(&decided(ISSUED)), 1);
        issuance.created("second".into(), "second key".into(), at(32));

        assert_eq!(step(&mut issuance, Some(&decided(FAILED)), 33), ["Failed"]);
        assert_eq!(step(&mut issuance, None, 43), ["CertificateOverdueForRefresh"]);
        assert_eq!(step(&mut issuance, None, 61), ["CertificateExpired"]);

        assert!(step(&mut issuance, None, 62).is_empty());
        assert_eq!(key(&issuance).unwrap(), "first key");
    }

    #[test]
    fn only_a_request_that_stays_missing_is_replaced() {
        let mut issuance = pending();

        assert!(step(&mut issuance, None, 9).is_empty());
        assert!(step(&mut issuance, Some(&PodCertificateRequestStatus::default()), 10).is_empty());
        assert_eq!(step(&mut issuance, None, 10), ["create"]);
    }

    #[test]
    fn failed_creations_back_off_up_to_a_limit() {
        let mut issuance = Issuance::default();
        for delay_millis in [500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000] {
            issuance.creation_failed("forbidden".into(), at(0));

            let mut after = |millis: i64| issuance.step(None, Timestamp::from_millisecond(millis).unwrap(), JITTER);
            assert!(after(delay_millis - 1).is_empty());
            assert_eq!(after(delay_millis), [Action::CreateRequest]);
        }
    }
}
