//! etcd's authentication and authorization as pure functions: users, roles, tokens and permissions.
//!
//! - [`AuthState`] is the replicated state. It changes only through [`AuthChange`]s, which keyspaces persist
//!   individually.
//! - [`AuthCommand`] changes it, through the Raft log.
//! - [`Caller`] identifies a request's user. A client's command is committed as [`Authorized`] and authorized at apply,
//!   so that a permission revoked earlier in the log is denied on every member. While authentication is disabled
//!   nothing is wrapped or looked up.
//!
//! Invariant: permissions are checked against the same state that the command reads or changes.
//!
//! Rules and errors are etcd's (`server/auth/store.go`, `server/auth/range_perm_cache.go`,
//! `server/etcdserver/apply/auth.go`).

mod caller;
mod command;
mod error;
mod permission;
mod permit;
mod state;
mod token;
mod user;

pub use caller::{Authorized, Caller};
pub use command::AuthCommand;
pub(crate) use command::evaluate;
pub use error::AuthError;
pub use permission::{Access, Permission, PermissionKind, Role};
pub(crate) use permit::permit_command;
pub use permit::{permit_lease_renewal, permit_lease_sight, permit_txn};
pub use state::{AuthChange, AuthState, FIRST_AUTH_REVISION, TOKENS_MAX};
pub use token::{Token, TokenHash};
pub use user::{PasswordHash, ROOT, User};
