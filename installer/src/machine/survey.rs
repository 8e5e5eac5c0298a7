//! Asks this machine's store member and the other masters for their state.

use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use anyhow::Result;
use futures::future::join_all;
use serde::Deserialize;
use tokio::net::TcpStream;
use xebec_installer_core::survey::{Local, Member, MemberStatus, Peer, Response, Survey};

use super::{
    MEMBERS_FILE, Machine, STORE_CLIENT_PORT, address_of, program,
    store_client::{self, CONNECT_TIMEOUT, StoreClient},
    store_dir,
};
use crate::{
    files,
    wait::{retry, within},
};

/// As etcdctl's default. A member that is slower counts as running and not healthy, never as absent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A master that keeps failing holds its data's lock for a moment at each start.
const INSPECT_MAX: Duration = Duration::from_secs(2);
/// Surveys that are repeated while an election is in progress, and the pause before each.
const RETRIES_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Asks only running members.
pub async fn running(machine: &Machine) -> Survey {
    with_peers(machine, ask_local(machine).await).await
}

/// For commands that change something: also reads a stopped member's data, and waits for an election.
pub async fn thorough(machine: &Machine) -> Survey {
    let mut survey = with_peers(machine, read_local(machine).await).await;
    for _ in 0..RETRIES_MAX {
        if !survey.is_unsettled() {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        survey = with_peers(machine, read_local(machine).await).await;
    }
    survey
}

pub async fn ask(machine: &Machine, address: IpAddr) -> Response {
    let connect = async { Ok(TcpStream::connect((address, STORE_CLIENT_PORT)).await?) };
    if let Err(error) = within(CONNECT_TIMEOUT, connect).await {
        return Response::Unreachable(format!("{error:#}"));
    }

    match status(machine, address).await {
        Ok(status) => Response::Status(status),
        Err(error) => Response::Failed(format!("{error:#}")),
    }
}

async fn status(machine: &Machine, address: IpAddr) -> Result<MemberStatus> {
    let store = StoreClient::at(machine, address)?;
    let status = within(RESPONSE_TIMEOUT, store.status()).await?;
    let header = status.header.unwrap_or_default();
    let has_quorum = status.leader != 0 && within(RESPONSE_TIMEOUT, store.get("/")).await.is_ok();

    // After the read, so that the list is current. A learner serves none.
    let members = if status.is_learner { Vec::new() } else { within(RESPONSE_TIMEOUT, store.members()).await? };
    Ok(MemberStatus {
        cluster_id: header.cluster_id,
        member_id: header.member_id,
        has_quorum,
        is_leader: has_quorum && status.leader == header.member_id,
        is_removed: false,
        applied_index: status.raft_applied_index,
        revision: header.revision,
        alarms: status.errors,
        members,
    })
}

async fn ask_local(machine: &Machine) -> Local {
    match ask(machine, Ipv4Addr::LOCALHOST.into()).await {
        Response::Status(status) => Local::Running(status),
        Response::Unreachable(error) | Response::Failed(error) => Local::Unknown(error),
    }
}

async fn read_local(machine: &Machine) -> Local {
    let read = retry(INSPECT_MAX, async || match ask_local(machine).await {
        running @ Local::Running(_) => Ok(running),
        _ if !store_dir::has_member(&machine.store_dir()) => Ok(Local::NoData),
        _ => inspect(machine).await.map(Local::Stopped),
    });
    read.await.unwrap_or_else(|error| Local::Unknown(format!("{error:#}")))
}

/// The output of `xebec store inspect`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Inspected {
    cluster_id: u64,
    member_id: u64,
    is_removed: bool,
    last_index: u64,
    revision: i64,
    members: Vec<InspectedMember>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InspectedMember {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    is_learner: bool,
}

async fn inspect(machine: &Machine) -> Result<MemberStatus> {
    let output = program::run(program::store(&["inspect", "--data-dir"]).arg(machine.store_dir())).await?;
    let Inspected { cluster_id, member_id, is_removed, last_index, revision, members } = serde_json::from_str(&output)?;

    let members = members
        .into_iter()
        .map(|member| store_client::member(member.id, member.name, &member.peer_urls, member.is_learner));
    let members = members.collect::<Result<_>>()?;
    Ok(MemberStatus {
        cluster_id,
        member_id,
        is_removed,
        applied_index: last_index,
        revision,
        members,
        ..MemberStatus::default()
    })
}

async fn with_peers(machine: &Machine, local: Local) -> Survey {
    let known = match local.status() {
        Some(own) if !own.members.is_empty() => own.members.clone(),
        _ => last_known_members(machine),
    };
    let mut survey = Survey { address: machine.installation.address, local, peers: Vec::new() };
    ask_new(machine, &mut survey, known).await;

    // Masters may have joined since this one last heard of the others.
    let current = survey.members().to_vec();
    ask_new(machine, &mut survey, current).await;
    survey
}

/// Adds the responses of those `members` that were not asked yet.
pub async fn ask_new(machine: &Machine, survey: &mut Survey, mut members: Vec<Member>) {
    members.sort_by_key(|member| member.address);
    members.dedup_by_key(|member| member.address);
    members.retain(|member| {
        member.address != survey.address && survey.peers.iter().all(|peer| peer.member.address != member.address)
    });
    let asked = members.into_iter().map(async |member| Peer { response: ask(machine, member.address).await, member });
    survey.peers.extend(join_all(asked).await);
}

/// The members that the master last noted, or else those with which it first started, whose IDs are unknown.
pub fn last_known_members(machine: &Machine) -> Vec<Member> {
    if let Ok(Some(members)) = files::read_json(&machine.dir.join(MEMBERS_FILE)) {
        return members;
    }

    let parse = |entry: &str| {
        let (name, url) = entry.split_once('=')?;
        Some(Member { id: 0, name: name.to_owned(), address: address_of(url)?, is_learner: false })
    };
    machine.installation.master.iter().flat_map(|master| master.initial_cluster.split(',')).filter_map(parse).collect()
}
