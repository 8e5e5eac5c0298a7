//! Maintenance calls, and what active alarms reject.

use sha2::{Digest, Sha256};
use tonic::Response;
use xebec_proto::{
    authpb::UserAddOptions,
    etcdserverpb::{
        AlarmRequest, AlarmType, AuthUserAddRequest, AuthUserDeleteRequest, CompactionRequest, DefragmentRequest,
        DeleteRangeRequest, DowngradeRequest, HashKvRequest, HashRequest, LeaseGrantRequest, LeaseLeasesRequest,
        LeaseRevokeRequest, MoveLeaderRequest, SnapshotRequest, SnapshotResponse, StatusRequest,
        alarm_request::AlarmAction, downgrade_request::DowngradeAction, maintenance_client::MaintenanceClient,
        request_op::Request as Op,
    },
    grpc::health::v1::{HealthCheckRequest, health_client::HealthClient},
    v3lockpb::LockRequest,
};

use super::{NOBODY, txn};
use crate::differential::caller::{Caller, all, first};
use crate::processes::{get, put};

/// The hashes themselves are compared in `operate/hash.rs`, and in sequences at random.
pub async fn hash_kv(caller: &mut Caller, revision: i64) {
    caller.call_but(HashKvRequest { revision }, |answer| answer.hash = answer.hash.min(1)).await;
}

/// The last message of a snapshot; whether it has the right checksum stands in the checksum's place.
fn summed(parts: Vec<SnapshotResponse>) -> SnapshotResponse {
    let (last, file) = parts.split_last().unwrap();
    let file: Vec<u8> = file.iter().flat_map(|part| part.blob.iter().copied()).collect();
    let is_right = !file.is_empty() && Sha256::digest(&file).as_slice() == last.blob.as_ref();
    let verdict = if is_right { "the right checksum" } else { "no checksum" };
    SnapshotResponse { blob: verdict.into(), remaining_bytes: last.remaining_bytes, ..Default::default() }
}

pub async fn snapshot(caller: &mut Caller) {
    let mut maintenance = MaintenanceClient::new(caller.channel.clone());
    let sent = all(maintenance.snapshot(caller.signed(SnapshotRequest {})).await).await;
    caller.note("Snapshot", sent.map(|parts| Response::new(summed(parts.into_inner()))));
}

async fn health(caller: &mut Caller) {
    for service in ["", "unknown"] {
        let request = HealthCheckRequest { service: service.to_owned() };
        caller.call(request.clone()).await;
        let watched = HealthClient::new(caller.channel.clone()).watch(request).await;
        caller.note(&format!("Watch of the health of {service:?}"), first(watched).await);
    }
}

pub async fn upkeep(caller: &mut Caller) {
    caller.call(StatusRequest {}).await;
    health(caller).await;
    for target_id in [0, NOBODY, caller.member.id] {
        caller.call(MoveLeaderRequest { target_id }).await;
    }

    for key in [b"a", b"b", b"c", b"d", b"e"] {
        caller.call(put(key, b"v")).await;
    }
    let last = caller.revision;
    for revision in [0, last - 3, last, last + 1, last + 99] {
        hash_kv(caller, revision).await;
    }

    caller.call(CompactionRequest { revision: last - 2, physical: true }).await;
    // Not the compacted revision itself: 3.4 refuses it, newer ones answer what they noted while they compacted.
    for revision in [0, last - 3, last - 1] {
        hash_kv(caller, revision).await;
    }

    caller.call(HashRequest {}).await;
    caller.call(DefragmentRequest {}).await;
    snapshot(caller).await;
    caller.call(get(b"a")).await;
}

/// Never starts a downgrade: etcd lowers the cluster version after a delay, Xebec immediately.
pub async fn downgrades(caller: &mut Caller) {
    let request = |action: DowngradeAction, version: &str| DowngradeRequest {
        action: action.into(),
        version: version.to_owned(),
    };
    for version in ["", "x", "3", "v3.6", "3.x", "3.6.0.1", "2.0.0", "9.0"] {
        for action in [DowngradeAction::Validate, DowngradeAction::Enable] {
            caller.call_since((3, 5), request(action, version)).await;
        }
    }
    caller.call_since((3, 5), DowngradeRequest { action: 9, version: "3.6".to_owned() }).await;
    // Xebec is a 3.7 to its clients.
    if caller.etcd == (3, 7) {
        for version in ["3.6", "3.6.0", "3.7", "3.5"] {
            caller.call(request(DowngradeAction::Validate, version)).await;
        }
        caller.call(request(DowngradeAction::Cancel, "")).await;
    }
}

fn alarm(action: AlarmAction, member_id: u64, alarm: AlarmType) -> AlarmRequest {
    AlarmRequest { action: action.into(), member_id, alarm: alarm.into() }
}

/// Client requests during an alarm.
async fn requests(caller: &mut Caller) {
    let delete = |key: &'static str| DeleteRangeRequest { key: key.into(), ..Default::default() };

    caller.call(put(b"new", b"v")).await;
    caller.call(put(b"", b"v")).await;
    caller.call(get(b"a")).await;
    caller.call(delete("a")).await;

    caller.call(txn(vec![Op::RequestRange(get(b"b"))], Vec::new())).await;
    caller.call(txn(vec![Op::RequestPut(put(b"new", b"v"))], Vec::new())).await;
    // Not reached, and refused all the same.
    caller.call(txn(Vec::new(), vec![Op::RequestPut(put(b"new", b"v"))])).await;
    caller.call(txn(vec![Op::RequestDeleteRange(delete("b"))], Vec::new())).await;

    caller.call(CompactionRequest { revision: caller.revision, physical: false }).await;

    caller.call(LeaseGrantRequest { id: 6, ttl: 600 }).await;
    caller.call(LockRequest { name: "lock".into(), lease: 5 }).await;
    caller.call(LeaseRevokeRequest { id: 5 }).await;
    caller.call(LeaseLeasesRequest {}).await;

    let options = Some(UserAddOptions { no_password: true });
    caller.call(AuthUserAddRequest { name: "somebody".into(), options, ..Default::default() }).await;
    caller.call(AuthUserDeleteRequest { name: "somebody".into() }).await;

    caller.call(StatusRequest {}).await;
    hash_kv(caller, 0).await;
    snapshot(caller).await;
}

async fn seed(caller: &mut Caller) {
    caller.call(LeaseGrantRequest { id: 5, ttl: 600 }).await;
    for key in [b"a", b"b", b"c"] {
        caller.call(put(key, b"v")).await;
    }
}

pub async fn no_space(caller: &mut Caller) {
    use AlarmAction::{Activate, Deactivate, Get};

    let itself = caller.member.id;
    seed(caller).await;

    caller.call(alarm(Get, 0, AlarmType::None)).await;
    caller.call(alarm(Deactivate, itself, AlarmType::Nospace)).await;

    for _ in 0..2 {
        caller.call(alarm(Activate, itself, AlarmType::Nospace)).await;
    }
    for kind in [AlarmType::None, AlarmType::Nospace, AlarmType::Corrupt] {
        caller.call(alarm(Get, 0, kind)).await;
    }

    requests(caller).await;

    // Another member's is an alarm for all as well.
    caller.call(alarm(Activate, NOBODY, AlarmType::Nospace)).await;
    for member_id in [0, itself, NOBODY] {
        caller.call(alarm(Deactivate, member_id, AlarmType::Nospace)).await;
        caller.call(put(b"new", b"v")).await;
    }
    caller.call(alarm(Get, 0, AlarmType::None)).await;
}

pub async fn corruption(caller: &mut Caller) {
    let itself = caller.member.id;
    seed(caller).await;
    caller.call(alarm(AlarmAction::Activate, itself, AlarmType::Corrupt)).await;
    requests(caller).await;
    caller.call(alarm(AlarmAction::Deactivate, itself, AlarmType::Corrupt)).await;
    caller.call(put(b"new", b"v")).await;
}
