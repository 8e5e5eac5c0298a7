//! Random users, roles and permissions, and requests as each client's current user.

use bytes::Bytes;
use xebec_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
        AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
        AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
        AuthUserListRequest, AuthUserRevokeRoleRequest, TxnRequest, WatchCreateRequest, request_op::Request,
    },
};

use super::{CLIENTS, Generator};
use crate::differential::calls::{AnyCall, Call};
use crate::differential::step::Step;
use crate::differential::users::{PASSWORD, ROOT, UserStep};

const USERS: [&str; 5] = ["root", "ann", "bob", "cert", ""];
const ROLES: [&str; 4] = ["root", "app", "audit", ""];
const PASSWORDS: [&str; 3] = [PASSWORD, PASSWORD, "other"];
/// Ranges that are permitted. Each begins elsewhere: etcd finds one only if no other begins there (`RoleGrantPermission`).
const RANGES: [(&str, &str); 4] = [("a", "b"), ("b", "c"), ("c", ""), ("d", "\0")];
const KINDS: [Type; 3] = [Type::Read, Type::Write, Type::Readwrite];

fn add_user(name: &str) -> AuthUserAddRequest {
    // A certificate-only user, here without a certificate.
    let options = (name == "cert").then_some(UserAddOptions { no_password: true });
    AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), options, ..Default::default() }
}

fn grant_role(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

fn permit(role: &str, kind: Type, (key, range_end): (&'static str, &'static str)) -> AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() };
    AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

/// One admin, one restricted user, and authentication enabled.
pub(super) fn opening() -> impl Iterator<Item = (usize, Step)> {
    fn call(request: impl Call + Clone + 'static) -> (usize, Step) {
        (ROOT, Step::Call(AnyCall::new(request)))
    }
    let sign_in = |client, name| (client, Step::User(UserStep::SignIn { name, password: PASSWORD }));

    [
        call(add_user("root")),
        call(grant_role("root", "root")),
        call(add_user("ann")),
        call(add_user("bob")),
        call(AuthRoleAddRequest { name: "app".into() }),
        call(AuthRoleAddRequest { name: "audit".into() }),
        call(permit("app", Type::Readwrite, RANGES[0])),
        call(permit("app", Type::Write, RANGES[2])),
        call(permit("audit", Type::Read, RANGES[1])),
        call(grant_role("ann", "app")),
        call(grant_role("bob", "audit")),
        (ROOT, Step::User(UserStep::Enable)),
        sign_in(1, "ann"),
        sign_in(2, "bob"),
    ]
    .into_iter()
}

/// Fixes a range so that etcd can authorize it: an inverted range has no place in its permission tree.
fn mend(key: &Bytes, range_end: &mut Bytes) {
    if range_end.as_ref() != b"\0" && *range_end <= *key {
        range_end.clear();
    }
}

impl Generator {
    pub(super) fn user_step(&mut self) -> (usize, Step) {
        match self.random.below(20) {
            0..5 => {
                let client = 1 + self.random.below(CLIENTS - 1);
                let name = *self.random.pick(&USERS);
                let password = *self.random.pick(&PASSWORDS);
                (client, Step::User(UserStep::SignIn { name, password }))
            }
            // Only root may, and then most of the sequence goes on without.
            5 => (self.random.below(CLIENTS), Step::User(UserStep::Disable)),
            6..8 => (self.random.below(CLIENTS), Step::User(UserStep::Enable)),
            _ => {
                let client = if self.random.percent(70) { ROOT } else { self.random.below(CLIENTS) };
                (client, Step::Call(self.administration()))
            }
        }
    }

    fn administration(&mut self) -> AnyCall {
        let user = *self.random.pick(&USERS);
        let role = *self.random.pick(&ROLES);
        let range = *self.random.pick(&RANGES);
        let kinds = if self.version >= (3, 7) { 22 } else { 20 };

        match self.random.below(kinds) {
            0..2 => AnyCall::new(add_user(user)),
            2 => AnyCall::new(AuthUserDeleteRequest { name: user.into() }),
            // Cleanup authenticates as root.
            3 if user != "root" => {
                let password = (*self.random.pick(&PASSWORDS)).to_owned();
                AnyCall::new(AuthUserChangePasswordRequest { name: user.into(), password, ..Default::default() })
            }
            3 | 4 => AnyCall::new(AuthUserGetRequest { name: user.into() }),
            5 => AnyCall::new(AuthUserListRequest {}),
            6..9 => AnyCall::new(grant_role(user, role)),
            9 => AnyCall::new(AuthUserRevokeRoleRequest { name: user.into(), role: role.into() }),
            10 => AnyCall::new(AuthRoleAddRequest { name: role.into() }),
            11 => AnyCall::new(AuthRoleDeleteRequest { role: role.into() }),
            // Before 3.6 the role root shows what it was granted, and not what it may do.
            12 if role != "root" || self.version >= (3, 6) => AnyCall::new(AuthRoleGetRequest { role: role.into() }),
            12 | 13 => AnyCall::new(AuthRoleListRequest {}),
            14..18 => AnyCall::new(permit(role, *self.random.pick(&KINDS), range)),
            20..22 => AnyCall::new(AuthStatusRequest {}),
            _ => {
                let (key, range_end) = range;
                let role = role.into();
                AnyCall::new(AuthRoleRevokePermissionRequest { role, key: key.into(), range_end: range_end.into() })
            }
        }
    }

    /// A step on keys or leases, by a client for which all etcd versions behave the same.
    pub(super) fn permitted(&self, client: usize, step: Step) -> (usize, Step) {
        let asks_all = self.version >= (3, 7);
        match step {
            Step::Range(mut range) => {
                mend(&range.key, &mut range.range_end);
                (client, Step::Range(range))
            }
            Step::RangeStream(mut range) => {
                mend(&range.key, &mut range.range_end);
                (client, Step::RangeStream(range))
            }
            Step::Delete(mut delete) => {
                mend(&delete.key, &mut delete.range_end);
                (client, Step::Delete(delete))
            }
            Step::Txn(mut txn) => {
                mend_txn(&mut txn, asks_all);
                (client, Step::Txn(txn))
            }
            Step::Put(_) | Step::Settle => (client, step),
            Step::Watch { request, .. } => {
                let mut create =
                    WatchCreateRequest { key: request.key, range_end: request.range_end, ..Default::default() };
                mend(&create.key, &mut create.range_end);
                (client, Step::User(UserStep::Watch(create)))
            }
            // Streams opened before users existed are anonymous and may not watch.
            Step::CancelWatch { .. } | Step::Progress { .. } => (client, Step::Settle),
            // Before 3.7, leases and compactions need no permission.
            _ => (if asks_all { client } else { ROOT }, step),
        }
    }
}

/// Before 3.7, nested transactions are not authorized, including prev_kv and lease attachments in them.
fn mend_txn(txn: &mut TxnRequest, asks_all: bool) {
    txn.compare.iter_mut().for_each(|compare| mend(&compare.key, &mut compare.range_end));
    for ops in [&mut txn.success, &mut txn.failure] {
        ops.retain(|op| asks_all || !matches!(op.request, Some(Request::RequestTxn(_))));
        for op in ops {
            match &mut op.request {
                Some(Request::RequestRange(range)) => mend(&range.key, &mut range.range_end),
                Some(Request::RequestDeleteRange(delete)) => mend(&delete.key, &mut delete.range_end),
                Some(Request::RequestPut(put)) if !asks_all => (put.prev_kv, put.lease) = (false, 0),
                Some(Request::RequestPut(_)) | None => {}
                Some(Request::RequestTxn(txn)) => mend_txn(txn, asks_all),
            }
        }
    }
}
