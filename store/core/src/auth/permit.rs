//! Authorization of a whole command: every key that it reads or changes (etcd `server/etcdserver/apply/auth.go`).

use bytes::Bytes;

use super::{Access, AuthCommand, AuthError, Caller};
use crate::{Command, DeleteRange, KeyRange, LeaseId, Op, Put, ReadView, Txn, ViewError};

/// An authorization result. The outer error is the view's.
type Permitted = Result<Result<(), AuthError>, ViewError>;

/// Returns early if an expression of type [`Permitted`] is a denial.
macro_rules! permitted {
    ($permitted:expr) => {
        if let Err(refusal) = $permitted? {
            return Ok(Err(refusal));
        }
    };
}

/// Authorizes a committed command. Without a `caller` it is internal or from an anonymous client, depending on the kind
/// of command.
pub(crate) fn permit_command(view: &dyn ReadView, caller: Option<&Caller>, command: &Command) -> Permitted {
    if !view.auth().is_enabled() || (caller.is_none() && is_own(command)) {
        return Ok(Ok(()));
    }

    let anonymous = Caller::anonymous();
    let caller = caller.unwrap_or(&anonymous);
    match command {
        Command::Put(put) => permit_put(view, caller, put),
        Command::DeleteRange(delete) => Ok(permit_delete(view, caller, delete)),
        Command::Txn(txn) => permit_txn(view, caller, txn),
        Command::LeaseGrant(_) => Ok(view.auth().permit_known(caller)),
        Command::LeaseRevoke(revoke) => {
            for id in &revoke.ids {
                permitted!(permit_lease_renewal(view, caller, *id));
            }
            Ok(view.auth().permit_known(caller))
        }
        // The wrapper is never nested.
        Command::Authorized(_) => Ok(Err(AuthError::PermissionDenied)),
        // Everything else is for administrators.
        _ => Ok(view.auth().permit_admin(caller)),
    }
}

/// Whether a command without a caller is internal. Client-only commands are not: they reach the log without a caller if
/// their member did not yet know that authentication was enabled.
fn is_own(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Compact { .. } => false,
        Command::Auth(command) => matches!(
            command,
            AuthCommand::Authenticate { .. } | AuthCommand::RenewToken { .. } | AuthCommand::ExpireTokens { .. }
        ),
        Command::Authorized(_) => false,
        _ => true,
    }
}

fn permit_put(view: &dyn ReadView, caller: &Caller, put: &Put) -> Permitted {
    let key = KeyRange::Key(put.key.clone());
    if let Err(refusal) = view.auth().permit_keys(caller, &key, Access::Write) {
        return Ok(Err(refusal));
    }
    // Attaching a key to a lease ties it to the lease's other keys, and revoking the lease needs access to them.
    permitted!(permit_lease_renewal(view, caller, put.lease));
    Ok(if put.prev_kv { view.auth().permit_keys(caller, &key, Access::Read) } else { Ok(()) })
}

fn permit_delete(view: &dyn ReadView, caller: &Caller, delete: &DeleteRange) -> Result<(), AuthError> {
    view.auth().permit_keys(caller, &delete.range, Access::Write)?;
    if delete.prev_kv { view.auth().permit_keys(caller, &delete.range, Access::Read) } else { Ok(()) }
}

/// Authorizes a transaction: both branches and all compares, including nested ones.
///
/// # Errors
/// If the view cannot be read.
pub fn permit_txn(view: &dyn ReadView, caller: &Caller, txn: &Txn) -> Result<Result<(), AuthError>, ViewError> {
    for compare in &txn.compares {
        if let Err(refusal) = view.auth().permit_keys(caller, &compare.range, Access::Read) {
            return Ok(Err(refusal));
        }
    }
    for op in txn.success.iter().chain(&txn.failure) {
        let judged = match op {
            Op::Range(range) => Ok(view.auth().permit_keys(caller, &range.range, Access::Read)),
            Op::Put(put) => permit_put(view, caller, put),
            Op::DeleteRange(delete) => Ok(permit_delete(view, caller, delete)),
            Op::Txn(txn) => permit_txn(view, caller, txn),
        };
        permitted!(judged);
    }
    Ok(Ok(()))
}

/// Whether the caller may renew, revoke or attach to a lease. Admins always may; others need write access to its keys
/// (etcd `checkLeasePuts`, `checkLeaseRenew`).
///
/// # Errors
/// If the view cannot be read.
pub fn permit_lease_renewal(
    view: &dyn ReadView,
    caller: &Caller,
    id: LeaseId,
) -> Result<Result<(), AuthError>, ViewError> {
    permit_lease(view, caller, id, Access::Write)
}

/// Whether the caller may read a lease and its keys. Admins always may; others need read access to its keys (etcd
/// `checkLeaseTimeToLive`, `checkLeaseLeases`).
///
/// # Errors
/// If the view cannot be read.
pub fn permit_lease_sight(
    view: &dyn ReadView,
    caller: &Caller,
    id: LeaseId,
) -> Result<Result<(), AuthError>, ViewError> {
    permit_lease(view, caller, id, Access::Read)
}

fn permit_lease(view: &dyn ReadView, caller: &Caller, id: LeaseId, access: Access) -> Permitted {
    if id.is_none() || view.auth().permit_admin(caller).is_ok() {
        return Ok(Ok(()));
    }
    let keys: Vec<Bytes> = view.lease_keys(id)?;
    let mut judged = keys.into_iter().map(|key| view.auth().permit_keys(caller, &KeyRange::Key(key), access));
    Ok(judged.find(Result::is_err).unwrap_or(Ok(())))
}
