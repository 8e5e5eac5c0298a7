use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    AuthChange, AuthError, AuthState, PasswordHash, Permission, ROOT, Role, TOKENS_MAX, Token, TokenHash, User,
};
use crate::{ClusterTime, byte_string};

/// A change to users, roles or tokens, as stored in the Raft log.
///
/// The variant order is part of the log format: append, never reorder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthCommand {
    /// Enables authentication.
    Enable,
    /// Disables authentication and invalidates all tokens.
    Disable,
    /// Adds a user.
    UserAdd {
        /// Its name.
        name: String,
        /// Its password; none for a user who needs a certificate.
        password: Option<PasswordHash>,
    },
    /// Deletes a user and invalidates their tokens.
    UserDelete {
        /// Its name.
        name: String,
    },
    /// Changes a user's password and invalidates their tokens. A passwordless user stays passwordless.
    UserChangePassword {
        /// Its name.
        name: String,
        /// The new password.
        password: PasswordHash,
    },
    /// Grants a role to a user.
    UserGrantRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Revokes a role from a user.
    UserRevokeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Adds a role.
    RoleAdd {
        /// Its name.
        name: String,
    },
    /// Deletes a role and revokes it from all users.
    RoleDelete {
        /// Its name.
        name: String,
    },
    /// Adds a permission to a role, or changes its kind.
    RoleGrantPermission {
        /// The role.
        role: String,
        /// The permission; a request may lack it.
        permission: Option<Permission>,
    },
    /// Revokes a permission from a role.
    RoleRevokePermission {
        /// The role.
        role: String,
        /// The permission's key.
        #[serde(with = "byte_string")]
        key: Bytes,
        /// The permission's end.
        #[serde(with = "byte_string")]
        range_end: Bytes,
    },
    /// Issues a token to a user whose password was verified.
    Authenticate {
        /// The user.
        user: String,
        /// The auth revision at which the password was verified.
        checked_revision: u64,
        /// The token.
        token: TokenHash,
        /// The idle timeout.
        ttl_millis: u64,
        /// The leader's time at the proposal.
        now: ClusterTime,
    },
    /// Renews a token that was used.
    RenewToken {
        /// The token.
        token: TokenHash,
        /// The new TTL.
        ttl_millis: u64,
        /// The leader's time at the proposal.
        now: ClusterTime,
    },
    /// Removes expired tokens.
    ExpireTokens {
        /// The leader's time at the proposal.
        now: ClusterTime,
    },
}

impl AuthCommand {
    /// Sets the command's timestamp.
    pub(crate) fn stamp(&mut self, time: ClusterTime) {
        match self {
            AuthCommand::Authenticate { now, .. }
            | AuthCommand::RenewToken { now, .. }
            | AuthCommand::ExpireTokens { now } => *now = time,
            _ => {}
        }
    }

    /// The command's timestamp, if it has one.
    pub(crate) fn now(&self) -> Option<ClusterTime> {
        match self {
            AuthCommand::Authenticate { now, .. }
            | AuthCommand::RenewToken { now, .. }
            | AuthCommand::ExpireTokens { now } => Some(*now),
            _ => None,
        }
    }
}

/// The changes that an already authorized command makes (etcd `server/auth/store.go`).
pub(crate) fn evaluate(state: &AuthState, command: &AuthCommand) -> Result<Vec<AuthChange>, AuthError> {
    let mut changes = match command {
        AuthCommand::Enable if state.is_enabled() => return Ok(Vec::new()),
        AuthCommand::Enable => {
            state.has_root()?;
            // Users and roles do not change, so the auth revision stays.
            return Ok(vec![AuthChange::Status { enabled: true, revision: state.revision() }]);
        }
        AuthCommand::Disable if !state.is_enabled() => return Ok(Vec::new()),
        AuthCommand::Disable => {
            let mut changes: Vec<AuthChange> =
                state.tokens().map(|(hash, _)| AuthChange::TokenRemoved(*hash)).collect();
            changes.push(AuthChange::Status { enabled: false, revision: state.revision() + 1 });
            return Ok(changes);
        }
        AuthCommand::UserAdd { name, password } => user_add(state, name, password.as_ref())?,
        AuthCommand::UserDelete { name } => user_delete(state, name)?,
        AuthCommand::UserChangePassword { name, password } => change_password(state, name, password)?,
        AuthCommand::UserGrantRole { user, role } => grant_role(state, user, role)?,
        AuthCommand::UserRevokeRole { user, role } => revoke_role(state, user, role)?,
        AuthCommand::RoleAdd { name } => role_add(state, name)?,
        AuthCommand::RoleDelete { name } => role_delete(state, name)?,
        AuthCommand::RoleGrantPermission { role, permission } => grant_permission(state, role, permission.as_ref())?,
        AuthCommand::RoleRevokePermission { role, key, range_end } => {
            let mut role = state.role(role).ok_or(AuthError::RoleNotFound)?.clone();
            role.revoke(key, range_end)?;
            vec![AuthChange::RoleSet(role)]
        }
        AuthCommand::Authenticate { user, checked_revision, token, ttl_millis, now } => {
            return authenticate(state, user, *checked_revision, *token, now.plus_millis(*ttl_millis));
        }
        AuthCommand::RenewToken { token, ttl_millis, now } => {
            return Ok(renew(state, token, now.plus_millis(*ttl_millis)));
        }
        AuthCommand::ExpireTokens { now } => {
            let expired = state.tokens().filter(|(_, token)| token.deadline <= *now);
            return Ok(expired.map(|(hash, _)| AuthChange::TokenRemoved(*hash)).collect());
        }
    };

    if !changes.is_empty() {
        changes.push(AuthChange::Status { enabled: state.is_enabled(), revision: state.revision() + 1 });
    }
    Ok(changes)
}

fn user_add(state: &AuthState, name: &str, password: Option<&PasswordHash>) -> Result<Vec<AuthChange>, AuthError> {
    if name.is_empty() {
        return Err(AuthError::UserEmpty);
    }
    if state.user(name).is_some() {
        return Err(AuthError::UserAlreadyExists);
    }
    let user = User { name: name.to_owned(), password: password.cloned(), roles: Default::default() };
    Ok(vec![AuthChange::UserSet(user)])
}

fn user_delete(state: &AuthState, name: &str) -> Result<Vec<AuthChange>, AuthError> {
    if state.is_enabled() && name == ROOT {
        return Err(AuthError::InvalidAuthManagement);
    }
    state.user(name).ok_or(AuthError::UserNotFound)?;
    let mut changes = vec![AuthChange::UserRemoved(name.to_owned())];
    changes.extend(end_tokens(state, name));
    Ok(changes)
}

fn change_password(state: &AuthState, name: &str, password: &PasswordHash) -> Result<Vec<AuthChange>, AuthError> {
    let mut user = state.user(name).ok_or(AuthError::UserNotFound)?.clone();
    user.password = user.password.map(|_| password.clone());
    let mut changes = vec![AuthChange::UserSet(user)];
    changes.extend(end_tokens(state, name));
    Ok(changes)
}

fn end_tokens(state: &AuthState, user: &str) -> impl Iterator<Item = AuthChange> {
    state.tokens().filter(move |(_, token)| token.user == user).map(|(hash, _)| AuthChange::TokenRemoved(*hash))
}

fn grant_role(state: &AuthState, user: &str, role: &str) -> Result<Vec<AuthChange>, AuthError> {
    let mut user = state.user(user).ok_or(AuthError::UserNotFound)?.clone();
    if role != ROOT {
        state.role(role).ok_or(AuthError::RoleNotFound)?;
    }
    // Granting again changes nothing, the revision included.
    Ok(if user.roles.insert(role.to_owned()) { vec![AuthChange::UserSet(user)] } else { Vec::new() })
}

fn revoke_role(state: &AuthState, user: &str, role: &str) -> Result<Vec<AuthChange>, AuthError> {
    if state.is_enabled() && user == ROOT && role == ROOT {
        return Err(AuthError::InvalidAuthManagement);
    }
    let mut user = state.user(user).ok_or(AuthError::UserNotFound)?.clone();
    if !user.roles.remove(role) {
        return Err(AuthError::RoleNotGranted);
    }
    Ok(vec![AuthChange::UserSet(user)])
}

fn role_add(state: &AuthState, name: &str) -> Result<Vec<AuthChange>, AuthError> {
    if name.is_empty() {
        return Err(AuthError::RoleEmpty);
    }
    if state.role(name).is_some() {
        return Err(AuthError::RoleAlreadyExists);
    }
    Ok(vec![AuthChange::RoleSet(Role::new(name))])
}

fn role_delete(state: &AuthState, name: &str) -> Result<Vec<AuthChange>, AuthError> {
    if state.is_enabled() && name == ROOT {
        return Err(AuthError::InvalidAuthManagement);
    }
    state.role(name).ok_or(AuthError::RoleNotFound)?;
    let mut changes = vec![AuthChange::RoleRemoved(name.to_owned())];
    for user in state.users() {
        let mut user = user.clone();
        if user.roles.remove(name) {
            changes.push(AuthChange::UserSet(user));
        }
    }
    Ok(changes)
}

fn grant_permission(
    state: &AuthState,
    role: &str,
    permission: Option<&Permission>,
) -> Result<Vec<AuthChange>, AuthError> {
    let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
    if !permission.is_valid() {
        return Err(AuthError::InvalidAuthManagement);
    }
    let mut role = state.role(role).ok_or(AuthError::RoleNotFound)?.clone();
    role.grant(permission.clone());
    Ok(vec![AuthChange::RoleSet(role)])
}

fn authenticate(
    state: &AuthState,
    user: &str,
    checked_revision: u64,
    hash: TokenHash,
    deadline: ClusterTime,
) -> Result<Vec<AuthChange>, AuthError> {
    if !state.is_enabled() {
        return Err(AuthError::AuthNotEnabled);
    }
    if checked_revision != state.revision() {
        // The password may have changed since, so it must be verified again.
        return Err(AuthError::OldRevision);
    }
    if state.user(user).is_none_or(|user| user.password.is_none()) {
        return Err(AuthError::AuthFailed);
    }

    let mut changes = Vec::new();
    if state.token_count() >= TOKENS_MAX
        && let Some((first, _)) = state.tokens().min_by_key(|(hash, token)| (token.deadline, **hash))
    {
        changes.push(AuthChange::TokenRemoved(*first));
    }
    changes.push(AuthChange::TokenSet(hash, Token { user: user.to_owned(), deadline }));
    Ok(changes)
}

/// An expired token stays expired, and a deadline never moves back.
fn renew(state: &AuthState, hash: &TokenHash, deadline: ClusterTime) -> Vec<AuthChange> {
    match state.token(hash) {
        Some(token) if token.deadline < deadline => {
            vec![AuthChange::TokenSet(*hash, Token { deadline, ..token.clone() })]
        }
        _ => Vec::new(),
    }
}
