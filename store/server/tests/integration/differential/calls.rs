//! Maps each unary request to its RPC, and each response to its header.

use std::{fmt, fmt::Debug, pin::Pin, rc::Rc};

use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use xebec_proto::{
    etcdserverpb::{self as pb, *},
    grpc::health::v1::{HealthCheckRequest, HealthCheckResponse, health_client::HealthClient},
    v3electionpb::{self, election_client::ElectionClient},
    v3lockpb::{self, lock_client::LockClient},
};

use pb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
};

use crate::differential::{blur, caller::Caller};

/// A request that determines its RPC.
pub trait Call: Debug + Sized {
    type Answer: Answer;

    fn send(channel: Channel, request: Request<Self>) -> impl Future<Output = Result<Response<Self::Answer>, Status>>;
}

/// A server response.
pub trait Answer: Debug {
    /// Takes the header out, which names the server.
    fn take_header(&mut self) -> Option<ResponseHeader>;

    /// Normalizes the response for comparison with an etcd of that version.
    fn blur(&mut self, _etcd: (u32, u32)) {}
}

/// A request of any kind, for a sequence that holds many.
#[derive(Clone)]
pub struct AnyCall(Rc<dyn Callable>);

/// A call in flight; the caller records its outcome.
type Calling<'c> = Pin<Box<dyn Future<Output = ()> + 'c>>;

trait Callable: Debug {
    fn call<'c>(&self, caller: &'c mut Caller) -> Calling<'c>;
}

impl<C: Call + Clone + 'static> Callable for C {
    fn call<'c>(&self, caller: &'c mut Caller) -> Calling<'c> {
        let request = self.clone();
        Box::pin(async move {
            caller.call(request).await;
        })
    }
}

impl Debug for AnyCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl AnyCall {
    pub fn new(request: impl Call + Clone + 'static) -> Self {
        Self(Rc::new(request))
    }

    /// Makes the call: what came back.
    pub async fn play(&self, caller: &mut Caller) -> String {
        self.0.call(caller).await;
        caller.last()
    }
}

macro_rules! headed {
    ($($answer:ty $(=> $blur:path)?,)+) => {$(
        impl Answer for $answer {
            fn take_header(&mut self) -> Option<ResponseHeader> {
                self.header.take()
            }

            $(fn blur(&mut self, etcd: (u32, u32)) {
                $blur(self, etcd);
            })?
        }
    )+};
}

macro_rules! calls {
    ($($client:ident { $($call:ident($request:ty) -> $answer:ty,)+ })+) => {
        /// Every request there is, by the name of its type.
        pub const REQUESTS: &[&str] = &[$($(stringify!($request),)+)+];

        $($(impl Call for $request {
            type Answer = $answer;

            async fn send(channel: Channel, request: Request<Self>) -> Result<Response<$answer>, Status> {
                $client::new(channel).$call(request).await
            }
        })+)+
    };
}

calls! {
    KvClient {
        range(RangeRequest) -> RangeResponse,
        put(PutRequest) -> PutResponse,
        delete_range(DeleteRangeRequest) -> DeleteRangeResponse,
        txn(TxnRequest) -> TxnResponse,
        compact(CompactionRequest) -> CompactionResponse,
    }
    LeaseClient {
        lease_grant(LeaseGrantRequest) -> LeaseGrantResponse,
        lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse,
        lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse,
        lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse,
    }
    ClusterClient {
        member_add(MemberAddRequest) -> MemberAddResponse,
        member_remove(MemberRemoveRequest) -> MemberRemoveResponse,
        member_update(MemberUpdateRequest) -> MemberUpdateResponse,
        member_list(MemberListRequest) -> MemberListResponse,
        member_promote(MemberPromoteRequest) -> MemberPromoteResponse,
    }
    MaintenanceClient {
        alarm(AlarmRequest) -> AlarmResponse,
        status(StatusRequest) -> StatusResponse,
        defragment(DefragmentRequest) -> DefragmentResponse,
        hash(HashRequest) -> HashResponse,
        hash_kv(HashKvRequest) -> HashKvResponse,
        move_leader(MoveLeaderRequest) -> MoveLeaderResponse,
        downgrade(DowngradeRequest) -> DowngradeResponse,
    }
    AuthClient {
        auth_enable(AuthEnableRequest) -> AuthEnableResponse,
        auth_disable(AuthDisableRequest) -> AuthDisableResponse,
        auth_status(AuthStatusRequest) -> AuthStatusResponse,
        authenticate(AuthenticateRequest) -> AuthenticateResponse,
        user_add(AuthUserAddRequest) -> AuthUserAddResponse,
        user_get(AuthUserGetRequest) -> AuthUserGetResponse,
        user_list(AuthUserListRequest) -> AuthUserListResponse,
        user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse,
        user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse,
        user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse,
        user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse,
        role_add(AuthRoleAddRequest) -> AuthRoleAddResponse,
        role_get(AuthRoleGetRequest) -> AuthRoleGetResponse,
        role_list(AuthRoleListRequest) -> AuthRoleListResponse,
        role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse,
        role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse,
        role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse,
    }
    LockClient {
        lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse,
        unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse,
    }
    ElectionClient {
        campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse,
        proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse,
        leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse,
        resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse,
    }
    HealthClient {
        check(HealthCheckRequest) -> HealthCheckResponse,
    }
}

headed! {
    RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse, CompactionResponse,
    LeaseGrantResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, LeaseLeasesResponse, LeaseKeepAliveResponse,
    MemberAddResponse => blur::added_member, MemberRemoveResponse => blur::removed_member,
    MemberUpdateResponse => blur::updated_member, MemberListResponse => blur::listed_members,
    MemberPromoteResponse => blur::promoted_member,
    AlarmResponse => blur::alarms, StatusResponse => blur::status, DefragmentResponse, HashResponse => blur::hash,
    HashKvResponse => blur::hash_kv, MoveLeaderResponse, DowngradeResponse, SnapshotResponse, WatchResponse,
    AuthEnableResponse, AuthDisableResponse, AuthStatusResponse, AuthenticateResponse,
    AuthUserAddResponse, AuthUserGetResponse, AuthUserListResponse => blur::users, AuthUserDeleteResponse,
    AuthUserChangePasswordResponse, AuthUserGrantRoleResponse, AuthUserRevokeRoleResponse,
    AuthRoleAddResponse, AuthRoleGetResponse, AuthRoleListResponse => blur::roles, AuthRoleDeleteResponse,
    AuthRoleGrantPermissionResponse, AuthRoleRevokePermissionResponse,
    v3lockpb::LockResponse, v3lockpb::UnlockResponse,
    v3electionpb::CampaignResponse, v3electionpb::ProclaimResponse, v3electionpb::LeaderResponse,
    v3electionpb::ResignResponse,
}

impl Answer for HealthCheckResponse {
    fn take_header(&mut self) -> Option<ResponseHeader> {
        None
    }
}

/// The chunks of a streamed range, of which the last has the header.
impl Answer for Vec<RangeStreamResponse> {
    fn take_header(&mut self) -> Option<ResponseHeader> {
        self.last_mut()?.range_response.as_mut()?.header.take()
    }
}
