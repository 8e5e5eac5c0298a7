//! The work that each master is given: a write, and what its clients ask of an API server.

use std::{net::IpAddr, time::Duration};

use anyhow::{Result, ensure};
use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use xebec_api::Release;
use xebec_installer_core::{
    advice::Witnesses,
    health::servers::{Kubernetes, SelfCheck},
    settings::VIRTUAL_IP,
    survey::{Member, Response, Survey},
};

use super::{api_server::ApiServer, control_plane::ControlPlane, probe_token};
use crate::{
    machine::{
        Machine, READY_PATH, config_check,
        encryption::SECRETS_PATH,
        preflight,
        records::{FORMER_MASTERS_KEY, WRITE_PROBE_KEY},
        store_client::StoreClient,
        survey,
    },
    wait::Deadline,
};

/// Time for the API server beside a silent member. It is short, since that master is usually off or hung.
const SELF_WITNESS_MAX: Duration = Duration::from_secs(2);
const SELF_CHECK_PATH: &str = "/xebec.io/v1/selfcheck";
const KUBERNETES_PATH: &str = "/xebec.io/v1/kubernetes";
const ACCESS_REVIEWS_PATH: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

/// The probes of an API server that is ready.
pub(super) struct ReadyServer {
    pub clock_skew: SignedDuration,
    pub secrets: Result<()>,
    pub self_check: Result<SelfCheck>,
    pub refused_node: Result<Option<String>>,
    pub rejects_token: Result<bool>,
    pub kubernetes: Kubernetes,
}

pub(super) async fn write(machine: &Machine, address: IpAddr) -> Result<()> {
    StoreClient::at(machine, address)?.put(WRITE_PROBE_KEY, Vec::new()).await
}

/// Fails if the server is not ready.
pub(super) async fn probe_api_server(machine: &Machine, address: IpAddr, deadline: Deadline) -> Result<ReadyServer> {
    deadline.limit(machine.get(address, READY_PATH)).await?;

    let server = &ApiServer::at(machine, address).await?;
    let clock_skew = deadline.limit(preflight::server_time(&server.client)).await?.duration_since(Timestamp::now());
    let (secrets, self_check, refused_node, rejects_token, kubernetes) = tokio::join!(
        deadline.limit(server.get(SECRETS_PATH)),
        deadline.limit(self_check(server)),
        deadline.limit(refused_node(server)),
        deadline.limit(probe_token::is_rejected(machine, server)),
        deadline.limit(kubernetes(server)),
    );

    let kubernetes = kubernetes.unwrap_or_default();
    Ok(ReadyServer { clock_skew, secrets: secrets.map(drop), self_check, refused_node, rejects_token, kubernetes })
}

async fn self_check(server: &ApiServer) -> Result<SelfCheck> {
    let response: Option<SelfCheck> = serde_json::from_value(server.get(SELF_CHECK_PATH).await?)?;
    Ok(response.unwrap_or_default())
}

/// Nodes stay with the masters that serve them, so their heartbeats would show a refusal only once all masters refuse.
async fn refused_node(server: &ApiServer) -> Result<Option<String>> {
    let Some(node) = server.some_node().await? else { return Ok(None) };

    let heartbeat = json!({
        "verb": "update", "group": "coordination.k8s.io", "version": "v1", "resource": "leases",
        "namespace": "kube-node-lease", "name": node,
    });
    let groups = ["system:nodes", "system:authenticated"];
    let spec = json!({"user": format!("system:node:{node}"), "groups": groups, "resourceAttributes": heartbeat});
    let review = server.post(ACCESS_REVIEWS_PATH, &json!({"spec": spec})).await?;
    Ok((review["status"]["allowed"] != true).then_some(node))
}

async fn kubernetes(server: &ApiServer) -> Result<Kubernetes> {
    Ok(match server.get(KUBERNETES_PATH).await?["version"].as_str() {
        Some(version) => Kubernetes::OfCluster(version.to_owned()),
        None => Kubernetes::Fixed(Release::UNRECORDED.to_string()),
    })
}

pub(super) async fn probe_virtual_ip(machine: &Machine, survey: &Survey) -> Result<()> {
    let settings = config_check::cluster_settings(machine)?.unwrap_or_else(|| machine.config.settings());
    let Some(address) = settings.0.get(VIRTUAL_IP) else { return Ok(()) };

    // A restored copy has the same CA.
    let response = ControlPlane::read(machine, address.parse()?).await?;
    let is_own = survey.members().iter().any(|member| response.served_by == format!("{:x}", member.id));
    ensure!(is_own, "a master of another cluster answers at {address}");
    Ok(())
}

/// Silence towards this master does not show that a member is down.
pub(super) async fn witnesses(
    machine: &Machine,
    survey: &Survey,
    healthy: &[&Member],
    deadline: Deadline,
) -> Witnesses {
    let silent: Vec<_> = survey.members().iter().filter(|member| survey.status_of(member).is_none()).collect();
    if silent.is_empty() {
        return Witnesses::new();
    }

    // A member whose port is closed to all others still responds to its own API server. Those come first, so another's word replaces theirs.
    let selves = silent.iter().map(|member| (*member, Deadline::after(SELF_WITNESS_MAX)));
    let others = healthy.iter().map(|member| (*member, deadline));
    let asked: Vec<_> = selves.chain(others).filter(|(member, _)| member.address != survey.address).collect();
    let reads = asked.iter().map(|(member, deadline)| deadline.limit(ControlPlane::read(machine, member.address)));
    let views = join_all(reads).await;

    let is_silent = |name: &&String| silent.iter().any(|member| member.name == **name);
    let mut witnesses = Witnesses::new();
    for ((witness, _), view) in asked.iter().zip(views) {
        let reached = view.iter().flat_map(ControlPlane::reached).filter(is_silent);
        witnesses.extend(reached.map(|name| (name.clone(), witness.label())));
    }
    witnesses
}

pub(super) async fn running_former_masters(machine: &Machine, survey: &Survey, store: IpAddr) -> Result<Vec<String>> {
    let mut former: Vec<Member> =
        StoreClient::at(machine, store)?.get_json(FORMER_MASTERS_KEY).await?.unwrap_or_default();
    former.retain(|old| survey.members().iter().all(|member| member.address != old.address));

    let responses = join_all(former.iter().map(|old| survey::ask(machine, old.address))).await;
    let is_other = |response: &Response| match response {
        Response::Status(status) => survey.serving().is_some_and(|own| own.cluster_id != status.cluster_id),
        Response::Unreachable(_) | Response::Failed(_) => false,
    };
    Ok(former.iter().zip(&responses).filter(|(_, response)| is_other(response)).map(|(old, _)| old.label()).collect())
}
