//! Impersonation: reads the identity from the headers, and asks the authorizers for what one of the modes requires.
//!
//! - The modes are tried in order until one allows the request. If none does, the first refusal is the response.
//! - The mode that last allowed a user comes first, so that a client of the legacy verb costs a webhook no further reviews.
//!   No decision is remembered.
//! - Without the gate `ConstrainedImpersonation` there is only the legacy mode.

use super::{Authenticator, unescape_extra_key};
use crate::authz::Authorizer;
use crate::http::Exchange;
use http::{HeaderMap, HeaderName};
use quick_cache::sync::Cache;
use sha2::{Digest as _, Sha256};
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::authz::AccessRequest;
use xebec_apiserver_core::authz::access::forbidden;
use xebec_apiserver_core::authz::impersonation::{Attempt, Mode, Requirement};

const PREFIX: &str = "impersonate-";
/// Users whose last mode is remembered.
const LAST_MODES_MAX: usize = 10_000;

static ATTEMPTS: xebec_metrics::Counter = xebec_metrics::Counter::new(
    "apiserver_impersonation_attempts_total",
    "Requests that asked to impersonate a user, by the mode that allowed it",
);

/// The mode that last allowed each user to impersonate, by the digest of the name.
pub(super) struct LastModes(Cache<Vec<u8>, Mode>);

impl Default for LastModes {
    fn default() -> Self {
        Self(Cache::new(LAST_MODES_MAX))
    }
}

impl Authenticator {
    /// The user that a request impersonates, if any, and the mode that allows it. The headers are removed, so that no proxied
    /// backend acts on them.
    ///
    /// # Errors
    /// 403 if `user` lacks a permission, 400 if the headers are malformed or name no user.
    pub async fn impersonate(
        &self,
        authorizer: &Authorizer,
        exchange: &Exchange,
        user: &User,
        headers: &mut HeaderMap,
    ) -> Result<Option<(User, Mode)>, Status> {
        let target = take_target(headers)?;
        if target == User::default() {
            return Ok(None);
        }
        if target.name.is_empty() {
            return Err(Status::bad_request("requested impersonation details without impersonating a user"));
        }

        // Boxed, to keep its state out of the future of every request.
        let allowed = Box::pin(self.try_modes(authorizer, exchange, user, &target)).await;
        match &allowed {
            Ok((_, mode)) => ATTEMPTS.inc(&[("decision", "allowed"), ("mode", mode.name())]),
            Err(_) => ATTEMPTS.inc(&[("decision", "denied"), ("mode", "")]),
        }
        allowed.map(Some)
    }

    async fn try_modes(
        &self,
        authorizer: &Authorizer,
        exchange: &Exchange,
        user: &User,
        target: &User,
    ) -> Result<(User, Mode), Status> {
        let has_constraints = self.objects.registry.features().is_on("ConstrainedImpersonation");
        let checker = Checker { authorizer, has_constraints };

        let last_modes = &self.last_modes.0;
        let digest = Sha256::digest(user.name.as_bytes()).to_vec();
        let last = last_modes.get(&digest);
        let mut modes = if has_constraints { Mode::ALL.to_vec() } else { vec![Mode::Legacy] };
        modes.sort_by_key(|mode| Some(*mode) != last);

        let request = AccessRequest::of_request(user, &exchange.info, &exchange.query);
        let mut first_refusal = None;
        for mode in modes {
            let Some(attempt) = Attempt::new(mode, &request, target) else { continue };
            if let Err(refusal) = checker.check(&attempt).await {
                first_refusal = first_refusal.or(Some(refusal));
                continue;
            }

            if has_constraints && last != Some(mode) {
                last_modes.insert(digest, mode);
            }
            return Ok((attempt.user(), mode));
        }
        Err(first_refusal.expect("the legacy mode applies to every identity"))
    }
}

struct Checker<'a> {
    authorizer: &'a Authorizer,
    has_constraints: bool,
}

impl Checker<'_> {
    async fn check(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        if let Some(action) = attempt.action() {
            self.require(&action).await?;
        }

        for requirement in attempt.identity() {
            let (wildcard, each) = match requirement {
                Requirement::Permissions { wildcard, each } => (wildcard, each),
                Requirement::Refused(status) => return Err(status),
            };
            if let Some(wildcard) = wildcard
                && self.require(&attempt.access(wildcard)).await.is_ok()
            {
                continue;
            }
            for attributes in each {
                self.require(&attempt.access(attributes)).await?;
            }
        }
        Ok(())
    }

    async fn require(&self, access: &AccessRequest<'_>) -> Result<(), Status> {
        let verdict = self.authorizer.authorize(access).await;
        if verdict.is_allowed() {
            return Ok(());
        }

        let reason = match (verdict.error.as_str(), verdict.reason.as_str()) {
            ("", reason) => reason.to_owned(),
            (error, _) if !self.has_constraints => return Err(Status::internal_error(error)),
            (error, "") => error.to_owned(),
            (error, reason) => format!("{error}: {reason}"),
        };
        Err(forbidden(&access.attributes, &reason))
    }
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
