//! Users, roles and tokens, and what each caller may do while authentication is on.

use std::mem;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use xebec_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb::{self as pb, *},
    v3electionpb::LeaderRequest,
    v3lockpb::{LockRequest, UnlockRequest},
};

use pb::{
    alarm_request::AlarmAction, lease_client::LeaseClient, request_op::Request as Op, watch_client::WatchClient,
    watch_request::RequestUnion,
};

use super::maintenance::{hash_kv, snapshot};
use super::{NO_LEASE, NOBODY, txn};
use crate::differential::caller::{Caller, first};
use crate::differential::step::brief;
use crate::processes::{get, put};

/// A lease with a key that only root may touch, and one whose keys ann may.
const SECRET_LEASE: i64 = 5;
const OPEN_LEASE: i64 = 6;

fn user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn password(name: &str, password: &str) -> AuthUserChangePasswordRequest {
    AuthUserChangePasswordRequest { name: name.into(), password: password.into(), ..Default::default() }
}

fn grant(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

fn revoke(name: &str, role: &str) -> AuthUserRevokeRoleRequest {
    AuthUserRevokeRoleRequest { name: name.into(), role: role.into() }
}

fn permit(role: &str, kind: Type, key: &'static str, range_end: &'static str) -> AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() };
    AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

/// A token, if there is one for this password.
pub async fn authenticate(caller: &mut Caller, name: &str, password: &str) -> Option<String> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    let mut token = None;
    caller.call_but(request, |answer| token = Some(mem::take(&mut answer.token))).await;
    token
}

/// From the first user to the end of authentication.
pub async fn life(caller: &mut Caller) {
    users(caller).await;
    roles(caller).await;
    roles_of_users(caller).await;
    for (id, key) in [(SECRET_LEASE, "secret"), (OPEN_LEASE, "a/1")] {
        caller.call(LeaseGrantRequest { id, ttl: 600 }).await;
        caller.call(PutRequest { lease: id, ..put(key.as_bytes(), b"v") }).await;
    }

    caller.call_since((3, 5), AuthStatusRequest {}).await;
    caller.call(AuthEnableRequest {}).await;

    for (name, password) in [("none", "pw"), ("ann", "pw"), ("cert", "pw"), ("blank", "pw"), ("blank", ""), ("", "")] {
        authenticate(caller, name, password).await;
    }
    let root = authenticate(caller, "root", "rootpw").await;
    let ann = authenticate(caller, "ann", "annpw").await;

    for token in [None, Some("never issued".to_owned()), ann.clone()] {
        caller.token = token;
        keys(caller).await;
        watches(caller).await;
        administration(caller).await;
        // Earlier versions do not authenticate this call, except the last releases of 3.5 and 3.6.
        if caller.etcd >= (3, 7) {
            leases(caller).await;
            the_rest(caller).await;
        }
    }

    changes(caller, root, ann).await;
}

async fn users(caller: &mut Caller) {
    caller.call_since((3, 5), AuthStatusRequest {}).await;
    authenticate(caller, "root", "rootpw").await;
    caller.call(AuthDisableRequest {}).await;
    caller.call(AuthEnableRequest {}).await;

    for (name, password) in [("", "pw"), ("root", "rootpw"), ("root", "rootpw")] {
        caller.call(user(name, password)).await;
    }
    // The user root needs the role root.
    caller.call(AuthEnableRequest {}).await;

    for (name, password) in [("ann", "first"), ("blank", ""), ("gone", "pw")] {
        caller.call(user(name, password)).await;
    }
    let options = Some(UserAddOptions { no_password: true });
    caller.call(AuthUserAddRequest { options, ..user("cert", "passed over") }).await;

    for name in ["ann", "cert", "none"] {
        caller.call(password(name, "annpw")).await;
    }

    for name in ["gone", "gone", ""] {
        caller.call(AuthUserDeleteRequest { name: name.into() }).await;
    }
    caller.call(AuthUserListRequest {}).await;
}

async fn roles(caller: &mut Caller) {
    caller.call(AuthRoleListRequest {}).await;
    for name in ["", "app", "app", "other", "root"] {
        caller.call(AuthRoleAddRequest { name: name.into() }).await;
    }

    let permissions = [
        permit("none", Type::Read, "a", ""),
        permit("app", Type::Readwrite, "a/", "a0"),
        permit("app", Type::Write, "drop", ""),
        permit("app", Type::Readwrite, "conf", ""),
        // Another kind for the same keys takes the place of the first.
        permit("app", Type::Read, "conf", ""),
        permit("app", Type::Read, "x", "\0"),
    ];
    for permission in permissions {
        caller.call(permission).await;
    }

    for (key, range_end) in [("", ""), ("", "\0"), ("b", "a"), ("b", "b")] {
        caller.call_since((3, 6), permit("app", Type::Read, key, range_end)).await;
    }
    // 3.4 crashes on this one.
    caller.call_since((3, 6), AuthRoleGrantPermissionRequest { name: "app".into(), perm: None }).await;

    for (role, key, range_end) in [("app", "x", "\0"), ("app", "x", "\0"), ("app", "a/", ""), ("none", "x", "")] {
        let request =
            AuthRoleRevokePermissionRequest { role: role.into(), key: key.into(), range_end: range_end.into() };
        caller.call(request).await;
    }

    for role in ["app", "other", "none"] {
        caller.call(AuthRoleGetRequest { role: role.into() }).await;
    }
    caller.call_since((3, 6), AuthRoleGetRequest { role: "root".into() }).await;
}

async fn roles_of_users(caller: &mut Caller) {
    let grants =
        [("root", "none"), ("none", "root"), ("root", "root"), ("root", "root"), ("ann", "other"), ("ann", "app")];
    for (user, role) in grants {
        caller.call(grant(user, role)).await;
    }
    for (user, role) in [("ann", "none"), ("none", "app"), ("cert", "app")] {
        caller.call(revoke(user, role)).await;
    }
    caller.call(AuthUserGetRequest { name: "ann".into() }).await;
    // Deleting a role revokes it from its users.
    for role in ["other", "other"] {
        caller.call(AuthRoleDeleteRequest { role: role.into() }).await;
    }
    for name in ["ann", "none"] {
        caller.call(AuthUserGetRequest { name: name.into() }).await;
    }
    caller.call(AuthRoleListRequest {}).await;
}

fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

async fn keys(caller: &mut Caller) {
    let ranges =
        [("a/1", ""), ("a/", "a0"), ("a/", "a1"), ("secret", ""), ("\0", "\0"), ("conf", ""), ("drop", ""), ("", "")];
    for (key, range_end) in ranges {
        caller.call(range(key, range_end)).await;
    }
    caller.call(RangeRequest { serializable: true, ..range("secret", "") }).await;

    for key in ["a/2", "conf", "drop", ""] {
        caller.call(put(key.as_bytes(), b"v")).await;
    }
    // prev_kv requires read permission.
    caller.call(PutRequest { prev_kv: true, ..put(b"drop", b"v") }).await;
    for lease in [SECRET_LEASE, OPEN_LEASE, NO_LEASE] {
        caller.call(PutRequest { lease, ..put(b"a/3", b"v") }).await;
    }

    for (key, range_end) in [("a/2", ""), ("conf", ""), ("\0", "\0")] {
        caller.call(delete(key, range_end)).await;
    }
    caller.call(DeleteRangeRequest { prev_kv: true, ..delete("drop", "") }).await;

    caller.call(txn(vec![Op::RequestRange(get(b"a/1"))], Vec::new())).await;
    // What is not reached needs permission as well.
    caller.call(txn(Vec::new(), vec![Op::RequestRange(get(b"secret"))])).await;
    caller.call(txn(vec![Op::RequestPut(put(b"secret", b"v"))], Vec::new())).await;
    let compare = vec![Compare { key: "secret".into(), ..Default::default() }];
    caller.call(TxnRequest { compare, ..Default::default() }).await;
    let nested = txn(vec![Op::RequestDeleteRange(delete("secret", ""))], Vec::new());
    caller.call_since((3, 7), txn(vec![Op::RequestTxn(nested)], Vec::new())).await;

    caller.call_since((3, 7), CompactionRequest { revision: caller.revision, physical: false }).await;
}

async fn watches(caller: &mut Caller) {
    for (key, range_end) in [("a/1", ""), ("a/", "a0"), ("secret", ""), ("", "\0")] {
        let create = WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
        watch_briefly(caller, create).await;
    }
}

/// Opens a stream for one watch, and ends it with the first answer.
pub async fn watch_briefly(caller: &mut Caller, create: WatchCreateRequest) {
    let call = brief(&format!("{create:?}"));
    let (requests, rx) = mpsc::channel(1);
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
    let mut client = WatchClient::new(caller.channel.clone());
    let answered = first(client.watch(caller.signed(ReceiverStream::new(rx))).await).await;
    caller.note(&call, answered);
}

async fn administration(caller: &mut Caller) {
    caller.call(AuthUserListRequest {}).await;
    caller.call(AuthRoleListRequest {}).await;
    for name in ["ann", "root"] {
        caller.call(AuthUserGetRequest { name: name.into() }).await;
    }
    for role in ["app", "root"] {
        caller.call(AuthRoleGetRequest { role: role.into() }).await;
    }

    caller.call(user("new", "pw")).await;
    caller.call(password("ann", "new")).await;
    caller.call(AuthUserDeleteRequest { name: "ann".into() }).await;
    caller.call(grant("ann", "root")).await;
    caller.call(revoke("ann", "app")).await;

    caller.call(AuthRoleAddRequest { name: "new".into() }).await;
    caller.call(AuthRoleDeleteRequest { role: "app".into() }).await;
    caller.call(permit("app", Type::Readwrite, "secret", "")).await;
    let request = AuthRoleRevokePermissionRequest { role: "app".into(), key: "conf".into(), ..Default::default() };
    caller.call(request).await;

    caller.call(AuthEnableRequest {}).await;
    caller.call(AuthDisableRequest {}).await;
}

async fn leases(caller: &mut Caller) {
    const OWN_LEASE: i64 = 7;

    caller.call(LeaseGrantRequest { id: OWN_LEASE, ttl: 600 }).await;
    caller.call(LeaseLeasesRequest {}).await;

    for (id, keys) in [(SECRET_LEASE, false), (SECRET_LEASE, true), (OPEN_LEASE, true), (NO_LEASE, true)] {
        caller
            .call_but(LeaseTimeToLiveRequest { id, keys }, |life| {
                // The servers were not asked at the same moment, and etcd's keys come in no order.
                life.ttl = life.ttl.signum();
                life.keys.sort();
            })
            .await;
    }

    for id in [SECRET_LEASE, OPEN_LEASE, NO_LEASE] {
        let requests = caller.signed(tokio_stream::iter([LeaseKeepAliveRequest { id }]));
        let answered = first(LeaseClient::new(caller.channel.clone()).lease_keep_alive(requests).await).await;
        caller.note(&format!("LeaseKeepAlive {id}"), answered);
    }

    for id in [SECRET_LEASE, OWN_LEASE, NO_LEASE] {
        caller.call(LeaseRevokeRequest { id }).await;
    }
}

async fn the_rest(caller: &mut Caller) {
    caller.call(AuthStatusRequest {}).await;

    for linearizable in [false, true] {
        caller.call(MemberListRequest { linearizable }).await;
    }
    let peer_ur_ls = vec!["http://127.0.0.1:9".to_owned()];
    caller.call(MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner: true }).await;
    caller.call(MemberUpdateRequest { id: NOBODY, peer_ur_ls }).await;
    caller.call(MemberRemoveRequest { id: NOBODY }).await;
    caller.call(MemberPromoteRequest { id: NOBODY }).await;

    for action in [AlarmAction::Get, AlarmAction::Activate, AlarmAction::Deactivate] {
        let alarm = AlarmType::Nospace.into();
        caller.call(AlarmRequest { action: action.into(), member_id: NOBODY, alarm }).await;
    }

    caller.call(StatusRequest {}).await;
    caller.call(DefragmentRequest {}).await;
    caller.call(HashRequest {}).await;
    hash_kv(caller, 0).await;
    snapshot(caller).await;
    caller.call(MoveLeaderRequest { target_id: NOBODY }).await;
    caller.call(DowngradeRequest { action: 0, version: "3.6".into() }).await;

    // The recipes ask in the caller's name.
    for name in ["a/lock", "secret"] {
        caller.call(LockRequest { name: name.into(), lease: OPEN_LEASE }).await;
    }
    caller.call(UnlockRequest { key: "secret".into() }).await;
    caller.call(LeaderRequest { name: "secret".into() }).await;
}

/// Tokens end with their user's password, and with the user.
async fn changes(caller: &mut Caller, root: Option<String>, ann: Option<String>) {
    caller.token = root.clone();
    caller.call(AuthEnableRequest {}).await;
    caller.call(AuthUserDeleteRequest { name: "root".into() }).await;
    caller.call(revoke("root", "root")).await;
    caller.call(AuthRoleDeleteRequest { role: "root".into() }).await;

    caller.call(password("ann", "new")).await;
    caller.token = ann;
    caller.call(get(b"a/1")).await;

    caller.token = None;
    let ann = authenticate(caller, "ann", "new").await;
    for _ in 0..2 {
        caller.token = root.clone();
        caller.call(revoke("ann", "app")).await;
        caller.token = ann.clone();
        caller.call(get(b"a/1")).await;
    }

    caller.token = root.clone();
    caller.call(AuthUserDeleteRequest { name: "ann".into() }).await;
    caller.token = ann;
    caller.call(get(b"a/1")).await;

    caller.token = root;
    caller.call(AuthDisableRequest {}).await;
    // A token that is still sent is ignored.
    caller.call_since((3, 6), get(b"a/1")).await;

    caller.token = None;
    caller.call(get(b"a/1")).await;
    caller.call(AuthDisableRequest {}).await;
    caller.call_since((3, 5), AuthStatusRequest {}).await;
}

/// A signed token carries its auth revision.
pub async fn old_tokens(caller: &mut Caller) {
    for name in ["root", "ann"] {
        caller.call(user(name, "pw")).await;
    }
    caller.call(grant("root", "root")).await;
    caller.call(AuthRoleAddRequest { name: "app".into() }).await;
    caller.call(permit("app", Type::Readwrite, "a/", "a0")).await;
    caller.call(grant("ann", "app")).await;
    caller.call(AuthEnableRequest {}).await;

    let root = authenticate(caller, "root", "pw").await;
    let ann = authenticate(caller, "ann", "pw").await;
    caller.token = ann.clone();
    caller.call(put(b"a/1", b"v")).await;

    caller.token = root.clone();
    for name in ["one", "two"] {
        caller.call(AuthRoleAddRequest { name: name.into() }).await;
    }

    for token in [ann.clone(), ann.map(|token| format!("x{token}")), root.clone()] {
        caller.token = token;
        caller.call(get(b"a/1")).await;
        caller.call(RangeRequest { serializable: true, ..get(b"a/1") }).await;
        caller.call(put(b"a/1", b"v")).await;
        caller.call(delete("a/1", "")).await;
        caller.call(txn(vec![Op::RequestRange(get(b"a/1"))], Vec::new())).await;
        caller.call(txn(vec![Op::RequestPut(put(b"a/1", b"v"))], Vec::new())).await;
        watches(caller).await;
        caller.call(AuthUserGetRequest { name: "ann".into() }).await;
        caller.call(AuthUserListRequest {}).await;
    }

    caller.token = root;
    caller.call(AuthDisableRequest {}).await;
}
