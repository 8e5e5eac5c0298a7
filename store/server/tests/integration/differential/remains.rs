//! Cleans up the state that a sequence leaves besides keys and leases.

use tonic::{Request, transport::Channel};
use xebec_proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthRoleDeleteRequest, AuthRoleListRequest, AuthUserDeleteRequest,
    AuthUserListRequest, AuthenticateRequest, MemberListRequest, MemberRemoveRequest, alarm_request::AlarmAction,
    auth_client::AuthClient, cluster_client::ClusterClient, maintenance_client::MaintenanceClient,
};

use crate::differential::users::PASSWORD;

/// Turns authentication off and removes users, roles, alarms and learners.
pub async fn clear(channel: &Channel) {
    let mut auth = AuthClient::new(channel.clone());
    let root = AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
    // Refused where it is off.
    if let Ok(signed_in) = auth.authenticate(root).await {
        let mut disable = Request::new(AuthDisableRequest {});
        disable.metadata_mut().insert("token", signed_in.into_inner().token.parse().unwrap());
        auth.auth_disable(disable).await.unwrap();
    }

    for name in auth.user_list(AuthUserListRequest {}).await.unwrap().into_inner().users {
        auth.user_delete(AuthUserDeleteRequest { name }).await.unwrap();
    }
    for role in auth.role_list(AuthRoleListRequest {}).await.unwrap().into_inner().roles {
        auth.role_delete(AuthRoleDeleteRequest { role }).await.unwrap();
    }

    let mut maintenance = MaintenanceClient::new(channel.clone());
    for raised in maintenance.alarm(AlarmRequest::default()).await.unwrap().into_inner().alarms {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm };
        maintenance.alarm(request).await.unwrap();
    }

    let mut members = ClusterClient::new(channel.clone());
    let listed = members.member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner().members;
    for learner in listed.iter().filter(|member| member.is_learner) {
        members.member_remove(MemberRemoveRequest { id: learner.id }).await.unwrap();
    }
}
