//! Authenticates a request's credentials, and authorizes the caller for the services.

use std::sync::Arc;

use tonic::{Code, Status};
use xebec_store_core::{
    KeyRange, LeaseId, ReadView, RequestError, Response,
    auth::{Access, AuthError, Caller, permit_lease_renewal},
};
use xebec_store_disk::View;

use super::{Credentials, jwt::Jwt, options::AuthOptions, passwords::Passwords, simple::SimpleTokens};
use crate::{Flags, context::Context, proposal::Proposal, run::Error, status::IntoStatus};

/// The permission that a request requires.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Demand<'r> {
    /// Any authenticated user (etcd `requireAuthInfo`).
    Known,
    /// The root role (etcd `isPermitted`).
    Admin,
    /// Read permission on this key range.
    Read(&'r KeyRange),
}

/// How this member issues and checks tokens (etcd `auth.TokenProvider`).
#[derive(Debug)]
pub(super) enum Tokens {
    /// Random tokens, replicated as hashes.
    Simple(SimpleTokens),
    /// Signed, stateless tokens.
    Jwt(Box<Jwt>),
    /// `--auth-token=''`: no tokens are issued.
    None,
}

/// Resolves a request's credentials to a user.
#[derive(Debug)]
pub(crate) struct Authenticator {
    pub(super) tokens: Tokens,
    pub(super) passwords: Passwords,
    /// Whether a client certificate's common name identifies the user.
    common_names: bool,
}

impl Authenticator {
    /// Builds the authenticator from the flags.
    pub fn new(flags: &Flags) -> Result<Self, Error> {
        let tokens = match AuthOptions::parse(&flags.auth_token)? {
            AuthOptions::Simple => Tokens::Simple(SimpleTokens::new(flags.auth_token_ttl)),
            AuthOptions::Jwt(options) => Tokens::Jwt(Box::new(Jwt::new(&options)?)),
            AuthOptions::None => Tokens::None,
        };
        Ok(Self { tokens, passwords: Passwords::new(flags.bcrypt_cost), common_names: flags.client_cert_auth })
    }

    /// The caller for these credentials; `None` if this view does not know the token.
    fn caller(&self, context: &Context, view: &View, credentials: &Credentials) -> Result<Option<Caller>, AuthError> {
        let auth_revision = view.auth().revision();
        let Some(token) = &credentials.token else {
            let name = credentials.common_name.as_ref().filter(|_| self.common_names);
            let caller = name.map(|name| Caller { user: name.0.to_string(), auth_revision });
            return Ok(Some(caller.unwrap_or_default()));
        };
        match &self.tokens {
            Tokens::Simple(tokens) => {
                let user = tokens.user(context, view, token);
                Ok(user.map(|user| Caller { user, auth_revision }))
            }
            Tokens::Jwt(jwt) => jwt.verify(token).map(Some),
            Tokens::None => Err(AuthError::InvalidAuthToken),
        }
    }
}

/// The cancel reason of a rejected watch, in etcd's form: the whole error with its code, and PermissionDenied for
/// unexpected errors (etcd `v3rpc/watch.go`).
pub(crate) fn watch_refusal(status: &Status) -> String {
    let code = match status.code() {
        Code::Unauthenticated => "Unauthenticated",
        Code::InvalidArgument => "InvalidArgument",
        _ => return format!("rpc error: code = PermissionDenied desc = {}", AuthError::PermissionDenied),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}

/// Checks that `caller` has the required permission in `view`.
pub(crate) fn permit(view: &View, caller: &Caller, demand: Demand<'_>) -> Result<(), Status> {
    match demand {
        Demand::Known => view.auth().permit_known(caller),
        Demand::Admin => view.auth().permit_admin(caller),
        Demand::Read(range) => view.auth().permit_keys(caller, range, Access::Read),
    }
    .map_err(IntoStatus::into_status)
}

impl Context {
    /// A view and the authenticated caller. Authorize the read with [`permit`] on this same view, so that permissions
    /// and data come from one state and a permission revoked before a linearizable read is not honored. etcd reads them
    /// separately and fails if the auth revision changed in between.
    pub async fn view_as(&self, credentials: &Credentials, serializable: bool) -> Result<(Arc<View>, Caller), Status> {
        self.check_health()?;
        self.who(credentials, serializable).await
    }

    /// Like [`Context::view_as`], but also on a corrupt member.
    pub async fn who(&self, credentials: &Credentials, serializable: bool) -> Result<(Arc<View>, Caller), Status> {
        let view = self.any_view(serializable).await?;
        self.who_in(view, credentials).await
    }

    /// The caller, according to the local auth state. Does not wait: this member has applied every auth change that it
    /// acknowledged ([`Context::apply_here`]), and its usual backlog consists of puts.
    async fn who_now(&self, credentials: &Credentials) -> Result<(Arc<View>, Caller), Status> {
        self.who_in(self.member.keyspace().view(), credentials).await
    }

    async fn who_in(&self, view: Arc<View>, credentials: &Credentials) -> Result<(Arc<View>, Caller), Status> {
        if !view.auth().is_enabled() {
            return Ok((view, Caller::anonymous()));
        }
        if let Some(caller) = self.caller_in(&view, credentials)? {
            return Ok((view, caller));
        }
        // Another member may have just issued the token (etcd waits for the log index in the token).
        let view = self.any_view(false).await?;
        let caller = self.caller_in(&view, credentials)?;
        Ok((view, caller.ok_or_else(|| AuthError::InvalidAuthToken.into_status())?))
    }

    fn caller_in(&self, view: &View, credentials: &Credentials) -> Result<Option<Caller>, Status> {
        self.authenticator.caller(self, view, credentials).map_err(IntoStatus::into_status)
    }

    /// Authorizes a request against the local auth state and returns the caller. Also works on a corrupt member, so
    /// that operators can diagnose it.
    ///
    /// # Errors
    /// [`AuthError::InvalidAuthToken`] or a permission error. Never fails while authentication is disabled.
    pub async fn authorize(&self, credentials: &Credentials, demand: Demand<'_>) -> Result<Caller, Status> {
        let (view, caller) = self.who_now(credentials).await?;
        permit(&view, &caller, demand)?;
        Ok(caller)
    }

    /// Authorizes a lease renewal: the caller must be authenticated and have write permission on all keys of the lease.
    /// Any authenticated user may renew a missing lease, without effect (etcd `checkLeaseRenew`).
    ///
    /// # Errors
    /// As [`Context::authorize`].
    pub async fn authorize_renewal(&self, credentials: &Credentials, id: LeaseId) -> Result<(), Status> {
        self.check_health()?;
        if !self.member.keyspace().view().auth().is_enabled() {
            return Ok(());
        }
        let (view, caller) = self.view_as(credentials, true).await?;
        permit(&view, &caller, Demand::Known)?;
        permit_lease_renewal(&*view, &caller, id).map_err(IntoStatus::into_status)?.map_err(IntoStatus::into_status)
    }

    /// Proposes a command on behalf of the request's caller. Permissions are checked when it is applied.
    ///
    /// # Errors
    /// As [`Context::propose`], and [`AuthError::InvalidAuthToken`].
    pub async fn propose_as(
        &self,
        credentials: &Credentials,
        command: impl Into<Proposal>,
    ) -> Result<Response, Status> {
        let command = command.into();
        let (_, caller) = self.who_now(credentials).await?;
        if caller.is_anonymous() {
            return self.propose(command.by(caller)).await;
        }
        match self.outcome(command.clone().by(caller)).await? {
            // The command had no effect: users or roles changed, and this member had not applied that yet.
            Err(RequestError::Auth(AuthError::OldRevision)) => {
                let (_, caller) = self.view_as(credentials, false).await?;
                self.propose(command.by(caller)).await
            }
            outcome => outcome.map_err(IntoStatus::into_status),
        }
    }
}
