//! The server side of the peer protocol: the gRPC services on a member's peer port.
//!
//! `Raft` carries replication, votes, snapshots and the multiplexed requests of `peer_rpc`. `Leader` carries leader
//! transfers and membership changes. Both, `Heartbeats` and `Probes` check the caller's headers first; the bootstrap service is
//! mounted without that check.
//!
//! - FAILED_PRECONDITION means "no effect, retry elsewhere". It must never be returned for a proposal that was queued
//!   or a membership change that may have been applied, or the retry would apply it twice.
//! - While the log's queue is full, the replication stream is not read, so that Raft keeps responding to heartbeats.
//! - A multiplexed request's failure is sent as a message, since an error status would fail all requests on the stream.
//! - Leadership is confirmed before leases are renewed, so that a deposed leader cannot promise a TTL.

use std::{future::ready, pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, TryStreamExt};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap, service::interceptor::InterceptedService};
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_proto::xebec::{
    heartbeat::v1::{
        Heartbeat, HeartbeatAck, Probe,
        heartbeats_server::{Heartbeats, HeartbeatsServer},
        probes_server::{Probes, ProbesServer},
    },
    peer::v1::{
        Answer, Frame, LeaseRemainingRequest, LeaseRemainingResponse, LeaseRenewRequest, LeaseRenewResponse,
        MoveLeaderRequest, MoveLeaderResponse, ProposeRequest, ProposeResponse, Question, ReadIndexRequest,
        ReadIndexResponse, SnapshotPart, TermResponse, answer,
        leader_server::{Leader, LeaderServer},
        question,
        raft_server::{Raft, RaftServer},
        roster_server::RosterServer,
    },
};
use xebec_store_core::{Command, LeaseId, LogPosition};

use crate::{
    cluster::replaced_history::contradiction,
    components::Components,
    error::RequestFailure,
    failover::campaign::VOTE_SAVE_KEY,
    lease::renewals::RENEWALS_PER_ROUND_MAX,
    member::Member,
    membership::bootstrap::BootstrapService,
    metrics::traffic::PeerCounts,
    node::retry::{REQUEST_TIMEOUT, limited},
    state::snapshot,
    storage::{disk_space::SNAPSHOT_WAIT_MAX, log_store::wait_for_space},
    transport::{
        channel::{CheckHeaders, FROM_KEY, PEER_MESSAGE_BYTES_MAX, id_in},
        heartbeats::micros,
        peer_rpc::{REQUESTS_IN_FLIGHT_MAX, refusal},
    },
    types::{AppendResult, MemberId, TypeConfig, log_id, position},
    wire::{self, HeartbeatResponse, VoteMessage, frame},
    write::queue::BATCH_COMMANDS_MAX,
};

/// While new acknowledgements follow each other faster than this, duplicate ones are suppressed.
const ANSWERS_APART_MIN: Duration = Duration::from_millis(40);

/// The peer services of a member.
#[derive(Clone)]
pub struct PeerService(Arc<Components>);

impl PeerService {
    /// The counters of the calling peer.
    fn counts(&self, metadata: &MetadataMap) -> Arc<PeerCounts> {
        // A joining member has no member list until its first snapshot, but knows the initial members.
        let is_known = |from: &MemberId| {
            self.0.node.cluster_members().member(*from).is_some() || self.0.bootstrap.first_members.contains_key(from)
        };
        self.0.node.traffic().with(id_in(metadata, FROM_KEY).filter(is_known).unwrap_or(0))
    }

    /// The services to mount on the peer port.
    pub fn routes(member: &Member) -> tonic::service::Routes {
        let check = CheckHeaders {
            cluster: member.cluster_id(),
            member: member.id(),
            metadata_file: member.0.bootstrap.metadata_file.clone(),
            members_watch: member.0.node.members_watch(),
            exit_signal: member.0.removal.exit_signal.clone(),
        };
        let raft = RaftServer::new(Self(member.0.clone())).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let leader = LeaderServer::new(Self(member.0.clone())).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let heartbeats = HeartbeatsServer::new(Self(member.0.clone()));

        tonic::service::Routes::new(InterceptedService::new(raft, check.clone()))
            .add_service(InterceptedService::new(heartbeats, check.clone()))
            .add_service(InterceptedService::new(ProbesServer::new(Self(member.0.clone())), check.clone()))
            .add_service(InterceptedService::new(leader, check))
            .add_service(RosterServer::new(BootstrapService(member.0.bootstrap.clone())))
    }
}

fn read<T: DeserializeOwned>(frame: &Frame) -> Result<T, Status> {
    wire::decode(&frame.body).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn write<T: Serialize>(message: &T) -> Result<Response<Frame>, Status> {
    frame(message).map(Response::new).map_err(|error| Status::internal(error.to_string()))
}

/// Failpoint: whoever asks for a vote is taken to have the longest log, and nobody who leads is in its way.
fn request_with_failpoint(request: VoteMessage) -> VoteMessage {
    if !is_enabled(Failpoint::VoteForStaleLogs) {
        return request;
    }
    let longest = log_id(&LogPosition { term: request.vote.leader_id.term, node: 0, index: u64::MAX });
    VoteMessage { last_log_id: Some(longest), is_leadership_transfer: true, ..request }
}

/// The failpoint's other half: who does not look at logs tells nobody that its own is longer.
fn response_with_failpoint(response: VoteResponse<TypeConfig>) -> VoteResponse<TypeConfig> {
    if is_enabled(Failpoint::VoteForStaleLogs) { VoteResponse { last_log_id: None, ..response } } else { response }
}

fn stopped(error: &dyn std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl Raft for PeerService {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;
    type AskStream = Pin<Box<dyn Stream<Item = Result<Answer, Status>> + Send>>;

    async fn append(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::AppendStream>, Status> {
        let node = self.0.node.clone();
        let counts = self.counts(request.metadata());
        let log = node.machine().log.clone();
        let service = self.clone();

        let requests = request
            .into_inner()
            .inspect_ok(move |frame| counts.received(frame.body.len()))
            .map(|frame| frame.and_then(|frame| read::<AppendEntriesRequest<TypeConfig>>(&frame)))
            .map(move |request| request.and_then(|request| service.check_history(&request).map(|()| request)))
            .inspect_ok(move |request| node.leader_contact().note(&request.vote))
            .take_while(|request| {
                if let Err(status) = request {
                    tracing::debug!(%status, "replication stream closed");
                }
                ready(request.is_ok())
            })
            .filter_map(|request| ready(request.ok()))
            // While the log's queue is full, leave entries with the leader, so that Raft keeps answering heartbeats
            // here.
            .then(move |request| {
                let log = log.clone();
                async move {
                    if !request.entries.is_empty() {
                        wait_for_space(&log).await;
                    }
                    request
                }
            });

        // A request without entries only updates the commit index, and its response repeats the last one. It is useful
        // only as a sign of life when responses are rare.
        let mut told = None;
        let mut told_at = Instant::now();
        let mut is_rare = true;
        let news = self.0.node.raft().stream_append(requests).filter(move |result| {
            let Ok(Ok(matching)) = result else { return ready(true) };
            let is_news = told.replace(*matching) != Some(*matching);
            if is_news {
                is_rare = std::mem::replace(&mut told_at, Instant::now()).elapsed() > ANSWERS_APART_MIN;
            }
            ready(is_news || is_rare)
        });

        let results = news.map(|result| match result {
            Ok(result) => {
                frame::<AppendResult>(&result.map_err(Into::into)).map_err(|error| Status::internal(error.to_string()))
            }
            Err(fatal) => Err(stopped(&fatal)),
        });
        Ok(Response::new(Box::pin(results)))
    }

    async fn ask(&self, request: Request<Streaming<Question>>) -> Result<Response<Self::AskStream>, Status> {
        let service = self.clone();
        let from = id_in(request.metadata(), FROM_KEY).unwrap_or(0);
        let answers = request.into_inner().map(move |question| {
            let service = service.clone();
            async move { service.answer(from, question?).await }
        });
        Ok(Response::new(Box::pin(answers.buffer_unordered(REQUESTS_IN_FLIGHT_MAX))))
    }

    /// From a leader of release 0.3.
    async fn heartbeat(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.counts(request.metadata()).received(request.get_ref().body.len());
        let ack = self.acknowledge(Heartbeat { body: request.into_inner().body, ..Heartbeat::default() }).await?;
        Ok(Response::new(Frame { format: u32::from(wire::FORMAT), body: ack.body }))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let VoteMessage { vote, last_log_id, is_leadership_transfer } =
            request_with_failpoint(read(request.get_ref())?);
        let state = self.0.campaign.vote_state().await.ok_or_else(|| stopped(&RequestFailure::Stopped))?;

        // openraft's leader lease outlasts every election timeout. Naming the leader is how a request overrides it.
        let is_transfer =
            is_leadership_transfer && vote.leader_id.term.checked_sub(1) == Some(state.vote.leader_id.term);
        let overrides_lease = is_transfer || !self.0.campaign.has_leader(&state);
        let request =
            VoteRequest { vote, last_log_id, leadership_transfer_from: overrides_lease.then_some(state.vote) };

        let response = self.0.node.raft().vote(request).await.map_err(|error| stopped(&error))?;
        write(&response_with_failpoint(response))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let VoteMessage { vote, last_log_id, .. } = request_with_failpoint(read(request.get_ref())?);
        let response = self.0.campaign.pre_vote(&VoteRequest::new(vote, last_log_id)).await;
        let mut response = write(&response_with_failpoint(response.ok_or_else(|| stopped(&RequestFailure::Stopped))?))?;

        response.metadata_mut().insert(VOTE_SAVE_KEY, micros(self.0.campaign.vote_save()).into());
        Ok(response)
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let request = read(request.get_ref())?;
        let response = self.0.node.raft().handle_transfer_leader(request).await.map_err(|error| stopped(&error))?;
        write(&response)
    }

    async fn install_snapshot(&self, request: Request<Streaming<SnapshotPart>>) -> Result<Response<Frame>, Status> {
        let counts = self.counts(request.metadata());
        let receiving = counts.snapshots_received.begin();
        let dir = self.0.node.machine().next_snapshot_dir("incoming");
        let received = snapshot::receive(request.into_inner(), dir, SNAPSHOT_WAIT_MAX).await;
        receiving.end(received.is_ok());
        let (vote, snapshot) = received.map_err(|error| {
            tracing::warn!(%error, "failed to receive a snapshot");
            Status::aborted(error.to_string())
        })?;
        tracing::info!(meta = %snapshot.meta, "received a snapshot");
        self.0.node.leader_contact().note(&vote);
        let response =
            self.0.node.raft().install_full_snapshot(vote, snapshot).await.map_err(|error| stopped(&error))?;
        write(&response)
    }
}

#[tonic::async_trait]
impl Heartbeats for PeerService {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<HeartbeatAck, Status>> + Send>>;

    async fn exchange(&self, request: Request<Streaming<Heartbeat>>) -> Result<Response<Self::ExchangeStream>, Status> {
        let service = self.clone();
        let from = id_in(request.metadata(), FROM_KEY).unwrap_or(0);
        let counts = self.counts(request.metadata());

        let acks = request.into_inner().and_then(move |heartbeat| {
            counts.received(heartbeat.body.len());
            let service = service.clone();
            async move {
                service.check_not_removed(from)?;
                service.acknowledge(heartbeat).await
            }
        });
        Ok(Response::new(Box::pin(acks)))
    }
}

#[tonic::async_trait]
impl Probes for PeerService {
    async fn echo(&self, request: Request<Probe>) -> Result<Response<Probe>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

impl PeerService {
    async fn acknowledge(&self, heartbeat: Heartbeat) -> Result<HeartbeatAck, Status> {
        let node = &self.0.node;
        let request: AppendEntriesRequest<TypeConfig> =
            wire::decode(&heartbeat.body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.check_history(&request)?;
        node.leader_contact().note_heartbeat(&request.vote, heartbeat.lacks_quorum);

        let result = node.raft().append_entries(request).await.map_err(|error| stopped(&error))?;
        let response = HeartbeatResponse::from(result);
        match response {
            HeartbeatResponse::Success => {
                node.timer().set_announced(Duration::from_micros(heartbeat.election_timeout_micros));
                node.leader_contact().set_quorum_sync(Duration::from_micros(heartbeat.quorum_sync_micros));
                node.leader_contact().set_commit_wait(Duration::from_micros(heartbeat.commit_wait_micros));
            }
            // A heartbeat names only an entry that this member has synced.
            HeartbeatResponse::Conflict => tracing::error!(
                "this member has lost log entries that it acknowledged, as after a return to an older disk image; catching up"
            ),
            HeartbeatResponse::PartialSuccess(_) | HeartbeatResponse::HigherVote(_) => {}
        }

        Ok(HeartbeatAck { body: write(&response)?.into_inner().body, sync_micros: micros(node.sync_time()) })
    }

    /// Stops the member if the leader's log lacks what this member has applied.
    fn check_history(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Status> {
        let Some(applied) = self.0.node.keyspace().view().position() else { return Ok(()) };
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let of_the_leader = entries.chain(&request.prev_log_id).chain(&request.leader_commit).map(position);

        match contradiction(applied, request.vote.leader_id.term, of_the_leader) {
            Some(reason) => {
                self.0.removal.exit_signal.note(&reason);
                Err(Status::unavailable(reason))
            }
            None => Ok(()),
        }
    }

    /// A stream outlasts the check of its headers. The peer's next one is rejected with the reason.
    fn check_not_removed(&self, from: MemberId) -> Result<(), Status> {
        if self.0.node.cluster_members().is_removed(from) {
            return Err(Status::unavailable("the calling member was removed"));
        }
        Ok(())
    }
}

/// Maps failures to statuses for peers. FailedPrecondition means "no effect, retry elsewhere".
fn status(failure: RequestFailure) -> Status {
    let text = failure.to_string();
    match failure {
        RequestFailure::NoLeader | RequestFailure::NotLeader => Status::failed_precondition(text),
        RequestFailure::TooManyRequests => Status::resource_exhausted(text),
        RequestFailure::Timeout
        | RequestFailure::TimeoutDueToLeaderFail
        | RequestFailure::TimeoutDueToConnectionLost => Status::deadline_exceeded(text),
        RequestFailure::UnknownMember(_) => Status::not_found(text),
        RequestFailure::Malformed(_) => Status::internal(text),
        RequestFailure::LeaderChanged | RequestFailure::Stopped => Status::unavailable(text),
    }
}

/// The failure of an already queued batch. It may have been applied, so the caller must not treat it as rejected.
fn once_queued(failure: RequestFailure) -> RequestFailure {
    match failure {
        RequestFailure::NoLeader | RequestFailure::NotLeader | RequestFailure::TooManyRequests => {
            RequestFailure::LeaderChanged
        }
        failure => failure,
    }
}

/// The status of a leader-only request on a follower.
fn not_leader() -> Status {
    status(RequestFailure::NotLeader)
}

/// Handlers of the multiplexed peer requests.
impl PeerService {
    /// Serves a request of member `from`. An error closes the stream, with all other requests on it.
    async fn answer(&self, from: MemberId, question: Question) -> Result<Answer, Status> {
        self.check_not_removed(from)?;

        let about = match question.about {
            Some(question::About::Term(_)) => {
                Ok(answer::About::Term(TermResponse { term: self.0.node.term_of_vote() }))
            }
            Some(question::About::Propose(request)) => self.propose(request).await.map(answer::About::Propose),
            Some(question::About::ReadIndex(request)) => {
                self.read_index(from, request).await.map(answer::About::ReadIndex)
            }
            Some(question::About::LeaseRenew(request)) => {
                self.lease_renew(from, request).await.map(answer::About::LeaseRenew)
            }
            Some(question::About::LeaseRemaining(request)) => {
                self.lease_remaining(request).await.map(answer::About::LeaseRemaining)
            }
            None => Err(Status::unimplemented("unknown peer request")),
        };

        let about = about.unwrap_or_else(|status| refusal(&status));
        Ok(Answer { number: question.number, about: Some(about) })
    }

    async fn propose(&self, request: ProposeRequest) -> Result<ProposeResponse, Status> {
        if request.commands.len() > BATCH_COMMANDS_MAX {
            return Err(Status::invalid_argument(format!("more than {BATCH_COMMANDS_MAX} commands")));
        }
        if !self.0.node.leads() {
            return Err(not_leader());
        }

        let commands: Result<Vec<Command>, _> = request.commands.iter().map(|command| wire::decode(command)).collect();
        let commands = commands.map_err(|error| Status::invalid_argument(error.to_string()))?;

        // All commands are queued or none. Only a failure here may be reported as having had no effect.
        let answer = self.0.proposer.queue_all(commands).map_err(|failure| match failure {
            // Another member will be leader shortly.
            RequestFailure::Stopped => not_leader(),
            failure => status(failure),
        })?;

        let outcomes = answer.await.map_err(|failure| status(once_queued(failure)))?;
        let outcomes = wire::encode_each(&outcomes);
        let outcomes = outcomes.map_err(|error| Status::internal(error.to_string()))?;
        Ok(ProposeResponse { outcomes })
    }

    async fn read_index(&self, from: MemberId, request: ReadIndexRequest) -> Result<ReadIndexResponse, Status> {
        if !self.0.node.leads() {
            return Err(not_leader());
        }
        let index = match self.0.reads.read_index_for_follower(from, request.term) {
            Some(index) => index,
            // One quorum's confirmation serves the readers of all members.
            None => self.0.reads.read_index().await.map_err(status)?,
        };
        self.0.proposer.proposals.want_commit(index);
        Ok(ReadIndexResponse { index })
    }

    async fn lease_renew(&self, from: MemberId, request: LeaseRenewRequest) -> Result<LeaseRenewResponse, Status> {
        let term = request.term;
        let is_confirmed =
            self.0.reads.read_index_for_follower(from, term).is_some() && self.0.node.lessor().term() == Some(term);
        let ids: Vec<LeaseId> = request.ids.into_iter().map(LeaseId).collect();
        if ids.len() > RENEWALS_PER_ROUND_MAX {
            return Err(Status::invalid_argument(format!("more than {RENEWALS_PER_ROUND_MAX} leases")));
        }
        if !is_confirmed {
            self.0.reads.confirm_leadership().await.map_err(status)?;
        }
        let renewed = self.0.leases.renew_leases_as_leader(&ids).await.map_err(status)?;
        let ttl_seconds = renewed.into_iter().map(|seconds| seconds.unwrap_or(0)).collect();
        Ok(LeaseRenewResponse { ttl_seconds })
    }

    async fn lease_remaining(&self, request: LeaseRemainingRequest) -> Result<LeaseRemainingResponse, Status> {
        let ttl = self.0.leases.lease_ttl_as_leader(LeaseId(request.id)).await.map_err(status)?;
        Ok(ttl.map_or_else(LeaseRemainingResponse::default, |ttl| LeaseRemainingResponse {
            found: true,
            granted_seconds: ttl.granted_seconds,
            left_seconds: ttl.left_seconds,
        }))
    }
}

#[tonic::async_trait]
impl Leader for PeerService {
    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>, Status> {
        let moved = limited(REQUEST_TIMEOUT, self.0.reconfigurator.move_leader(request.get_ref().target)).await;
        moved.and_then(|moved| moved).map_err(status)?;
        Ok(Response::new(MoveLeaderResponse {}))
    }

    async fn change_membership(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let change = read(request.get_ref())?;
        let outcome =
            self.0.reconfigurator.change_membership_as_leader(&change).await.map_err(|failure| match failure {
                // The change may have been applied, so the caller must not retry.
                RequestFailure::NoLeader => status(RequestFailure::LeaderChanged),
                failure => status(failure),
            })?;
        write(&outcome)
    }
}
