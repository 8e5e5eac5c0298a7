use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use super::permission::Merged;
use super::{Access, AuthError, Caller, ROOT, Role, Token, TokenHash, User};
use crate::{ClusterTime, KeyRange};

/// The initial auth revision (etcd starts at 1, so that 0 can mean anonymous).
pub const FIRST_AUTH_REVISION: u64 = 1;

/// The maximum number of simple tokens. A further one evicts the token that expires first.
pub const TOKENS_MAX: usize = 100_000;

/// One change to the [`AuthState`]; the unit that a keyspace persists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// The enabled flag and the auth revision.
    Status {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The new revision.
        revision: u64,
    },
    /// A user was added or changed.
    UserSet(User),
    /// A user was deleted.
    UserRemoved(String),
    /// A role was added or changed.
    RoleSet(Role),
    /// A role was deleted.
    RoleRemoved(String),
    /// A token is new or renewed.
    TokenSet(TokenHash, Token),
    /// A token expired or was invalidated.
    TokenRemoved(TokenHash),
}

/// A user with the merged permissions of their roles.
#[derive(Clone, Debug)]
struct Known {
    user: User,
    merged: Merged,
}

/// Users, roles and tokens at one moment. Clones share everything.
#[derive(Clone, Debug)]
pub struct AuthState {
    enabled: bool,
    revision: u64,
    users: OrdMap<String, Arc<Known>>,
    roles: OrdMap<String, Arc<Role>>,
    tokens: OrdMap<TokenHash, Token>,
}

impl Default for AuthState {
    fn default() -> Self {
        AuthState {
            enabled: false,
            revision: FIRST_AUTH_REVISION,
            users: OrdMap::new(),
            roles: OrdMap::new(),
            tokens: OrdMap::new(),
        }
    }
}

impl AuthState {
    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision, which counts changes to users and roles from [`FIRST_AUTH_REVISION`].
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user of that name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|known| &known.user)
    }

    /// Every user, by name.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values().map(|known| &known.user)
    }

    /// The role of that name.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(Arc::as_ref)
    }

    /// Every role, by name.
    pub fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values().map(Arc::as_ref)
    }

    /// The valid token with that hash.
    pub fn token(&self, hash: &TokenHash) -> Option<&Token> {
        self.tokens.get(hash)
    }

    /// Every valid token.
    pub fn tokens(&self) -> impl Iterator<Item = (&TokenHash, &Token)> {
        self.tokens.iter()
    }

    /// The number of valid tokens.
    pub fn token_count(&self) -> usize {
        self.tokens.len()
    }

    /// Whether any token has expired by `now`.
    pub fn has_expired_tokens(&self, now: ClusterTime) -> bool {
        self.tokens.values().any(|token| token.deadline <= now)
    }

    /// Requires an authenticated caller (etcd `requireAuthInfo`).
    ///
    /// # Errors
    /// [`AuthError::UserEmpty`].
    pub fn permit_known(&self, caller: &Caller) -> Result<(), AuthError> {
        if self.enabled && caller.is_anonymous() { Err(AuthError::UserEmpty) } else { Ok(()) }
    }

    /// Requires that the caller has the root role now, regardless of their roles at authentication (etcd
    /// `IsAdminPermitted`).
    ///
    /// # Errors
    /// [`AuthError::UserEmpty`], [`AuthError::UserNotFound`], [`AuthError::PermissionDenied`].
    pub fn permit_admin(&self, caller: &Caller) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        if caller.is_anonymous() || caller.user.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        let user = self.user(&caller.user).ok_or(AuthError::UserNotFound)?;
        if user.is_admin() { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Authorizes this access to these keys (etcd `isOpPermitted`).
    ///
    /// # Errors
    /// [`AuthError::UserEmpty`], [`AuthError::OldRevision`], [`AuthError::PermissionDenied`].
    pub fn permit_keys(&self, caller: &Caller, range: &KeyRange, access: Access) -> Result<(), AuthError> {
        if !self.enabled {
            return Ok(());
        }
        if caller.is_anonymous() {
            return Err(AuthError::UserEmpty);
        }
        if caller.auth_revision < self.revision {
            return Err(AuthError::OldRevision);
        }
        match self.users.get(&caller.user) {
            Some(known) if known.user.is_admin() || known.merged.allows(range, access) => Ok(()),
            _ => Err(AuthError::PermissionDenied),
        }
    }

    /// Authorizes reading a user: admins may read any, others only themselves (etcd `UserGet`).
    ///
    /// # Errors
    /// As [`AuthState::permit_admin`].
    pub fn permit_user_sight(&self, caller: &Caller, name: &str) -> Result<(), AuthError> {
        self.permit_admin(caller).or_else(|refusal| if caller.user == name { Ok(()) } else { Err(refusal) })
    }

    /// Authorizes reading a role: admins may read any, others only their own (etcd `RoleGet`).
    ///
    /// # Errors
    /// As [`AuthState::permit_admin`].
    pub fn permit_role_sight(&self, caller: &Caller, name: &str) -> Result<(), AuthError> {
        let is_own = || self.user(&caller.user).is_some_and(|user| user.roles.contains(name));
        self.permit_admin(caller).or_else(|refusal| if is_own() { Ok(()) } else { Err(refusal) })
    }

    /// Whether the root user could still administer the cluster if authentication were on.
    pub(super) fn has_root(&self) -> Result<(), AuthError> {
        let root = self.user(ROOT).ok_or(AuthError::RootUserNotExist)?;
        if root.is_admin() { Ok(()) } else { Err(AuthError::RootRoleNotExist) }
    }

    /// Applies one change.
    pub fn absorb(&mut self, change: &AuthChange) {
        match change {
            AuthChange::Status { enabled, revision } => (self.enabled, self.revision) = (*enabled, *revision),
            AuthChange::UserSet(user) => {
                let known = Known { merged: self.merged(&user.roles), user: user.clone() };
                self.users.insert(user.name.clone(), Arc::new(known));
            }
            AuthChange::UserRemoved(name) => {
                self.users.remove(name);
            }
            AuthChange::RoleSet(role) => {
                self.roles.insert(role.name.clone(), Arc::new(role.clone()));
                self.merge_again(&role.name);
            }
            AuthChange::RoleRemoved(name) => {
                self.roles.remove(name);
                self.merge_again(name);
            }
            AuthChange::TokenSet(hash, token) => {
                self.tokens.insert(*hash, token.clone());
            }
            AuthChange::TokenRemoved(hash) => {
                self.tokens.remove(hash);
            }
        }
    }

    fn merged(&self, roles: &BTreeSet<String>) -> Merged {
        Merged::of(roles.iter().filter_map(|name| self.role(name)))
    }

    /// Recomputes the merged permissions of the users that have a role.
    fn merge_again(&mut self, role: &str) {
        let holders: Vec<Arc<Known>> =
            self.users.values().filter(|known| known.user.roles.contains(role)).cloned().collect();
        for holder in holders {
            let known = Known { merged: self.merged(&holder.user.roles), user: holder.user.clone() };
            self.users.insert(known.user.name.clone(), Arc::new(known));
        }
    }
}
