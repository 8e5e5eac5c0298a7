//! Bootstrap: how a member without persistent state founds a cluster with its peers, or joins an existing one.
//!
//! Raft loses acknowledged writes if a member votes after losing its state. Suppose A and C acknowledged a write and
//! A's disk is wiped. A restarts with the same flags and ID, votes for the lagging B, and C's copy is overwritten
//! (Ongaro, "Consensus: Bridging Theory and Practice", section 11.2). etcd checks only whether a reachable peer knows
//! client URLs for the ID (`server/etcdserver/bootstrap.go`), and starts anyway if no peer responds.
//!
//! Here an ID is bound to one data directory, identified by its incarnation. A member without state rejects Raft RPCs
//! (see `CheckHeaders`) until one of these holds:
//!
//! - Its peers confirm a new cluster: each has no state either, or bootstrapped with this incarnation among its
//!   witnesses. All peers must respond, or a majority after [`BOOTSTRAP_GRACE`].
//! - The existing cluster has committed this incarnation for the ID ([`Bootstrap::register_incarnation`]), with a
//!   quorum that excludes this member. A record of another incarnation rejects it permanently.
//!
//! The initial members' incarnations are committed by whichever can first ([`Bootstrap::publish`]); until then each
//! answers from the witnesses on its disk. What remains is the simultaneous loss of a majority's disks, which no
//! protocol can distinguish from a new cluster and Raft does not promise to survive.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use openraft::errors::{InitializeError, RaftError};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};
use xebec_proto::xebec::peer::v1::{
    EnrollRequest, EnrollResponse, GreetRequest, GreetResponse, MemberEntry, MembersRequest, MembersResponse,
    roster_client::RosterClient, roster_server::Roster as RosterRpc,
};
use xebec_store_core::Command;

use crate::{
    blocking::blocking,
    cluster::{
        exit_signal::{REMOVED, already_bootstrapped},
        identity::{Identity, MemberMetadata, Stage},
        members::{self, ClusterMembers, MemberInfo},
        metadata_file::MemberMetadataFile,
    },
    error::{RequestFailure, StartError},
    node::raft_node::RaftNode,
    read::read_index::ReadIndex,
    transport::channel::{Dialer, PeerTransport},
    types::{MemberId, MemberNode},
    write::proposer::Proposer,
};

/// How long bootstrap waits for all initial members before a majority is enough.
const BOOTSTRAP_GRACE: Duration = Duration::from_secs(3);
/// Pause between handshake rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
/// Timeout of one handshake or member list request. With a new TLS connection that is four round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for registering an incarnation, including a leader change.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a member that is not in the membership yet tries to publish its attributes again.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// Interval of the log line while waiting for peers.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Another initial member: its ID and peer URLs.
type Peer = (MemberId, Vec<String>);

fn dial(dialer: &Dialer, urls: &[String]) -> Result<RosterClient<PeerTransport>, String> {
    dialer(urls).map(RosterClient::new)
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("request timed out".to_owned()),
    }
}

/// Asks a peer what it knows about this member.
pub(crate) async fn handshake(
    dialer: &Dialer,
    urls: &[String],
    metadata: &MemberMetadata,
) -> Result<GreetResponse, String> {
    let mut client = dial(dialer, urls)?;
    let request = GreetRequest {
        cluster: metadata.identity.cluster,
        member: metadata.identity.member,
        incarnation: metadata.incarnation,
    };
    within(ANSWER_TIMEOUT, client.greet(request)).await
}

/// The cluster ID, this member's ID and the member list that a starting member uses.
pub(crate) struct Joined {
    pub identity: Identity,
    pub members: BTreeMap<MemberId, MemberNode>,
}

/// Finds the cluster that `--initial-cluster` describes and this member's place in it
/// (etcd `ValidateClusterAndAssignIDs`).
pub(crate) async fn find_cluster(
    dialer: &Dialer,
    name: &str,
    initial: &BTreeMap<String, Vec<String>>,
) -> Result<Joined, StartError> {
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };

    let own = initial.get(name).map(|urls| sorted(urls)).unwrap_or_default();
    let others: Vec<&Vec<String>> = initial.iter().filter(|(other, _)| *other != name).map(|(_, urls)| urls).collect();
    let answers = join_all(others.iter().map(|urls| async {
        let mut client = dial(dialer, urls)?;
        within(ANSWER_TIMEOUT, client.members(MembersRequest {})).await
    }));

    let mut reasons = Vec::new();
    for answer in answers.await {
        match answer {
            Ok(answer) => return find_own_member(&answer, &own, initial.values().map(|urls| sorted(urls)).collect()),
            Err(reason) => reasons.push(reason),
        }
    }

    let reasons = if reasons.is_empty() { "no peer URLs given".to_owned() } else { reasons.join("; ") };
    Err(StartError::Config(format!("cannot fetch cluster info from peer urls: {reasons}")))
}

fn find_own_member(
    cluster: &MembersResponse,
    own: &[String],
    mut flags: BTreeSet<Vec<String>>,
) -> Result<Joined, StartError> {
    let refused = |reason: String| StartError::Config(format!("error validating peerURLs: {reason}"));
    if cluster.members.len() != flags.len() {
        let there = cluster.members.len();
        let here = flags.len();
        return Err(refused(format!("member count is unequal: the cluster has {there}, --initial-cluster {here}")));
    }

    for member in &cluster.members {
        if !flags.remove(&member.peer_urls) {
            let id = member.id;
            let urls = member.peer_urls.join(",");
            return Err(refused(format!("PeerURLs: no match found for existing member ({id:x}, {urls})")));
        }
    }

    let member = cluster.members.iter().find(|member| member.peer_urls == own);
    let member =
        member.ok_or_else(|| refused(format!("unmatched member while checking PeerURLs ({})", own.join(","))))?;

    let node = |member: &MemberEntry| MemberNode {
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        is_voter_to_be: false,
    };
    Ok(Joined {
        identity: Identity { member: member.id, cluster: cluster.cluster },
        members: cluster.members.iter().map(|member| (member.id, node(member))).collect(),
    })
}

/// The result of a handshake round.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// Bootstrap a new cluster with these witnesses.
    Begin(BTreeMap<MemberId, u64>),
    /// A cluster exists; register through this member.
    Enroll(MemberId),
    /// This ID is bound to another data directory, or was removed.
    Refuse(String),
    /// Too few responses to decide.
    Wait,
}

/// Decides from the other initial members' responses.
fn decide(
    metadata: &MemberMetadata,
    peers: usize,
    answers: &[(MemberId, GreetResponse)],
    is_in_grace: bool,
) -> Decision {
    let answers: Vec<_> = answers
        .iter()
        .filter(|(id, answer)| answer.cluster == metadata.identity.cluster && answer.member == *id)
        .collect();

    if answers.iter().any(|(_, answer)| answer.is_removed) {
        return Decision::Refuse(REMOVED.to_owned());
    }
    let is_known_otherwise = |known: u64| known != 0 && known != metadata.incarnation;
    if answers.iter().any(|(_, answer)| is_known_otherwise(answer.known_incarnation)) {
        return Decision::Refuse(already_bootstrapped(metadata.identity.member));
    }

    let established = answers.iter().find(|(_, answer)| answer.takes_part && answer.known_incarnation == 0);
    if let Some((id, _)) = established {
        return Decision::Enroll(*id);
    }

    let all = peers + 1;
    let here = answers.len() + 1;
    if here == all || (!is_in_grace && here > all / 2) {
        return Decision::Begin(answers.iter().map(|(id, answer)| (*id, answer.incarnation)).collect());
    }
    Decision::Wait
}

/// Brings a member without persistent state into its cluster, and publishes its attributes.
#[derive(Clone)]
pub(crate) struct Bootstrap {
    pub node: RaftNode,
    pub reads: ReadIndex,
    pub proposer: Proposer,
    pub metadata_file: Arc<MemberMetadataFile>,
    /// The initial members, this one included. Empty once the data directory is initialized.
    pub first_members: Arc<BTreeMap<MemberId, MemberNode>>,
}

impl Bootstrap {
    /// Bootstraps or joins the cluster, unless this member is already active. Waits for its peers as long as it takes;
    /// the peer port must be served meanwhile.
    ///
    /// # Errors
    /// [`StartError::Config`] if this member must not join.
    pub async fn enter(&self, is_new_cluster: bool) -> Result<(), StartError> {
        if self.metadata_file.takes_part() {
            return Ok(());
        }

        let first = BTreeMap::clone(&self.first_members);
        let others = first.iter().filter(|(id, _)| **id != self.node.id());
        let peers: Vec<Peer> = others.map(|(id, node)| (*id, node.peer_urls.clone())).collect();

        let began_at = Instant::now();
        let mut logged_at = began_at;
        loop {
            let metadata = self.metadata_file.metadata();
            let answers = self.handshake_all(&peers, &metadata).await;
            let is_in_grace = began_at.elapsed() < BOOTSTRAP_GRACE;
            let decision = match decide(&metadata, peers.len(), &answers, is_in_grace) {
                Decision::Begin(_) | Decision::Wait if !is_new_cluster => {
                    // A joining member never bootstraps, and can register through any active member.
                    answers
                        .iter()
                        .find(|(_, answer)| answer.takes_part)
                        .map_or(Decision::Wait, |(id, _)| Decision::Enroll(*id))
                }
                decision => decision,
            };

            match decision {
                Decision::Begin(witnesses) => return self.begin(witnesses, first).await,
                Decision::Refuse(reason) => return Err(StartError::Config(reason)),
                Decision::Enroll(by) if self.register_at(&peers, by, &metadata).await? => {
                    return self.activate(None).await;
                }
                Decision::Enroll(_) | Decision::Wait => {}
            }

            if logged_at.elapsed() > LOG_INTERVAL {
                logged_at = Instant::now();
                let responded = answers.len();
                tracing::warn!(responded, of = peers.len(), "waiting for peers to bootstrap or join the cluster");
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    async fn handshake_all(&self, peers: &[Peer], metadata: &MemberMetadata) -> Vec<(MemberId, GreetResponse)> {
        let answers = join_all(peers.iter().map(|(id, urls)| async move {
            match handshake(self.node.dialer(), urls, metadata).await {
                Ok(answer) if answer.cluster != metadata.identity.cluster => {
                    let theirs = answer.cluster;
                    let ours = metadata.identity.cluster;
                    tracing::warn!(
                        urls = urls.join(","),
                        "cluster ID mismatch: peer has {theirs:x}, this member has {ours:x}"
                    );
                    None
                }
                Ok(answer) => Some((*id, answer)),
                Err(error) => {
                    tracing::debug!(?urls, error, "peer handshake failed");
                    None
                }
            }
        }));
        answers.await.into_iter().flatten().collect()
    }

    /// Bootstraps the cluster. The witnesses are persisted before any vote or acknowledgement.
    async fn begin(
        &self,
        witnesses: BTreeMap<MemberId, u64>,
        first: BTreeMap<MemberId, MemberNode>,
    ) -> Result<(), StartError> {
        self.activate(Some(witnesses)).await?;
        self.initialize(first).await.map_err(StartError::Raft)
    }

    async fn activate(&self, witnesses: Option<BTreeMap<MemberId, u64>>) -> Result<(), StartError> {
        let metadata_file = self.metadata_file.clone();
        let advanced = blocking(move || metadata_file.advance(Stage::Active, witnesses)).await;
        advanced.map_err(|error| StartError::Raft(error.to_string()))?
    }

    /// Registers this member's incarnation through a peer. Returns `false` on a retryable failure.
    async fn register_at(&self, peers: &[Peer], by: MemberId, metadata: &MemberMetadata) -> Result<bool, StartError> {
        let Some((_, urls)) = peers.iter().find(|(id, _)| *id == by) else {
            return Ok(false);
        };

        let answer = async {
            let mut client = dial(self.node.dialer(), urls)?;
            let request = EnrollRequest {
                cluster: metadata.identity.cluster,
                member: metadata.identity.member,
                incarnation: metadata.incarnation,
            };
            within(REGISTER_TIMEOUT, client.enroll(request)).await
        };

        match answer.await {
            Ok(answer) if answer.incarnation == metadata.incarnation => Ok(true),
            Ok(_) => Err(StartError::Config(already_bootstrapped(self.node.id()))),
            Err(reason) => {
                tracing::info!(reason, "failed to register with the cluster; retrying");
                Ok(false)
            }
        }
    }

    /// Commands that register the incarnations known to this member but not yet to the cluster.
    fn known_incarnations<'a>(&self, cluster_members: &'a ClusterMembers) -> impl Iterator<Item = Command> + use<'a> {
        let metadata = self.metadata_file.metadata();
        let own = (metadata.identity.member, metadata.incarnation);
        metadata
            .witnesses
            .into_iter()
            .chain([own])
            .filter(|(id, _)| cluster_members.member(*id).is_some() && cluster_members.incarnation(*id).is_none())
            .map(|(id, incarnation)| members::incarnation_command(id, incarnation))
    }

    /// The incarnation known for a member, from the cluster or from the local witnesses.
    fn incarnation_seen(&self, id: MemberId) -> Option<u64> {
        self.node
            .cluster_members()
            .incarnation(id)
            .or_else(|| self.metadata_file.metadata().witnesses.get(&id).copied())
    }

    /// Registers an incarnation for an ID that has none, and returns the one registered.
    async fn register_incarnation(&self, id: MemberId, incarnation: u64) -> Result<u64, RequestFailure> {
        self.reads.linearizable().await?;
        if let Some(known) = self.incarnation_seen(id) {
            return Ok(known);
        }
        if self.node.cluster_members().member(id).is_none() {
            return Err(RequestFailure::UnknownMember(id));
        }
        // If two directories with one ID register concurrently, the later write wins.
        if let Err(refusal) = self.proposer.propose(members::incarnation_command(id, incarnation)).await? {
            return Err(RequestFailure::Malformed(refusal.to_string()));
        }
        self.reads.linearizable().await?;
        self.node.cluster_members().incarnation(id).ok_or(RequestFailure::LeaderChanged)
    }

    /// Initializes Raft with these members; does nothing if it is initialized.
    async fn initialize(&self, members: BTreeMap<MemberId, MemberNode>) -> Result<(), String> {
        match self.node.raft().initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Publishes this member's name, client URLs and incarnation, retrying until that succeeds.
    pub async fn publish(&self, name: &str, client_urls: &[String]) {
        while !self.node.stopped().is_cancelled() {
            if let Err(error) = self.reads.linearizable().await {
                tracing::debug!(%error, "failed to publish member attributes; retrying");
                continue;
            }

            let cluster_members = self.node.cluster_members();
            if cluster_members.member(self.node.id()).is_none() {
                tokio::time::sleep(PUBLISH_PAUSE).await;
                continue;
            }

            let commands = self.known_incarnations(&cluster_members).chain(members::attributes_command(
                &cluster_members,
                self.node.id(),
                name,
                client_urls,
            ));
            let commands: Vec<_> = commands.collect();
            if commands.is_empty() {
                return;
            }

            for command in commands {
                if let Err(error) = self.proposer.propose(command).await {
                    tracing::debug!(%error, "failed to publish member attributes; retrying");
                }
            }
        }
    }
}

/// The peer service for bootstrap, which non-members may call.
pub(crate) struct BootstrapService(pub Bootstrap);

impl BootstrapService {
    fn check_cluster(&self, cluster: u64) -> Result<(), Status> {
        if cluster == self.0.node.cluster_id() && self.0.metadata_file.takes_part() {
            return Ok(());
        }
        Err(Status::failed_precondition("cluster ID mismatch, or this member has not finished bootstrapping"))
    }
}

fn entry(member: &MemberInfo) -> MemberEntry {
    MemberEntry {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

#[tonic::async_trait]
impl RosterRpc for BootstrapService {
    async fn members(&self, _: Request<MembersRequest>) -> Result<Response<MembersResponse>, Status> {
        self.check_cluster(self.0.node.cluster_id())?;
        // Prefer a linearizable list, since the caller's addition is committed. Without a quorum, the local list may
        // still be correct.
        if let Ok(Err(error)) = timeout(ANSWER_TIMEOUT / 2, self.0.reads.linearizable()).await {
            tracing::debug!(%error, "serving the member list without a quorum");
        }
        let cluster_members = self.0.node.cluster_members();
        if cluster_members.members().is_empty() {
            return Err(Status::unavailable("this member has no membership yet"));
        }
        let members = cluster_members.members().iter().map(entry).collect();
        Ok(Response::new(MembersResponse { cluster: self.0.node.cluster_id(), members }))
    }

    async fn greet(&self, request: Request<GreetRequest>) -> Result<Response<GreetResponse>, Status> {
        let caller = request.into_inner();
        let metadata = self.0.metadata_file.metadata();
        let is_ours = caller.cluster == metadata.identity.cluster;
        Ok(Response::new(GreetResponse {
            cluster: metadata.identity.cluster,
            member: metadata.identity.member,
            incarnation: metadata.incarnation,
            takes_part: metadata.stage == Stage::Active,
            known_incarnation: self.0.incarnation_seen(caller.member).filter(|_| is_ours).unwrap_or(0),
            is_removed: is_ours && self.0.node.cluster_members().is_removed(caller.member),
        }))
    }

    async fn enroll(&self, request: Request<EnrollRequest>) -> Result<Response<EnrollResponse>, Status> {
        let request = request.into_inner();
        self.check_cluster(request.cluster)?;
        let enrolled = self.0.register_incarnation(request.member, request.incarnation).await;
        let incarnation = enrolled.map_err(|failure| Status::unavailable(failure.to_string()))?;
        Ok(Response::new(EnrollResponse { incarnation }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> MemberMetadata {
        MemberMetadata { incarnation: 10, ..MemberMetadata::new(Identity { member: 1, cluster: 7 }) }
    }

    fn answer(member: MemberId, takes_part: bool, known: u64) -> (MemberId, GreetResponse) {
        let incarnation = member * 100;
        let answer =
            GreetResponse { cluster: 7, member, incarnation, takes_part, known_incarnation: known, is_removed: false };
        (member, answer)
    }

    #[test]
    fn all_initial_members_bootstrap_at_once_and_a_majority_after_the_grace_period() {
        let both = [answer(2, false, 0), answer(3, false, 0)];
        assert_eq!(decide(&metadata(), 2, &both, true), Decision::Begin([(2, 200), (3, 300)].into()));
        assert_eq!(decide(&metadata(), 2, &both[..1], true), Decision::Wait);
        assert_eq!(decide(&metadata(), 2, &both[..1], false), Decision::Begin([(2, 200)].into()));
        assert_eq!(decide(&metadata(), 2, &[], false), Decision::Wait);
        assert_eq!(decide(&metadata(), 0, &[], true), Decision::Begin(BTreeMap::new()));
    }

    #[test]
    fn a_peer_that_bootstrapped_with_this_incarnation_counts_as_new() {
        let answers = [answer(2, true, 10), answer(3, false, 0)];
        assert!(matches!(decide(&metadata(), 2, &answers, true), Decision::Begin(_)));
    }

    #[test]
    fn a_peer_that_knows_another_incarnation_rejects_the_member() {
        let answers = [answer(2, false, 0), answer(3, true, 11)];
        assert!(matches!(decide(&metadata(), 2, &answers, false), Decision::Refuse(_)));
    }

    #[test]
    fn a_member_must_register_with_an_existing_cluster() {
        let answers = [answer(2, false, 0), answer(3, true, 0)];
        assert_eq!(decide(&metadata(), 2, &answers, false), Decision::Enroll(3));
    }

    #[test]
    fn members_of_another_cluster_do_not_count() {
        let (id, mut other) = answer(2, false, 0);
        other.cluster = 8;
        assert_eq!(decide(&metadata(), 2, &[(id, other)], false), Decision::Wait);
    }
}
