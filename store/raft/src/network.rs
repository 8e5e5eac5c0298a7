//! openraft's network over the peer service.
//!
//! Entries go over one pipelined stream per follower, which fails if they stay unacknowledged too long. Heartbeats and
//! snapshots have their own connections. A commit index update waits briefly for the next entries, unless a reader
//! needs it, and every commit index is recorded in `Peers` before it is sent. Votes and heartbeats are awaited for
//! several election timeouts, since a retry would be just as late. A checkpoint is created only for a reachable peer,
//! and is never sent under the vote of an earlier term.

use std::{
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Response, Status};
use xebec_failpoints::AvailabilityBug;
use xebec_proto::xebec::{
    heartbeat::v1::Heartbeat,
    peer::v1::{Frame, raft_client::RaftClient},
};

use crate::{
    metrics::traffic::PeerCounts,
    node::leader_contact::LeaderContact,
    state::{
        machine::Machine,
        snapshot::{self, SnapshotData},
    },
    timing::ElectionTimer,
    transport::{
        channel::PeerChannel,
        heartbeats::{HeartbeatSender, micros},
        peers::{Peers, Purpose},
    },
    types::{AppendResult, MemberId, MemberNode, TypeConfig, Vote, position},
    wire::{self, HeartbeatResponse, VoteMessage, frame},
    write::queue::Proposals,
};

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
/// [`AppendResult`] as openraft takes it.
type Appended = openraft::raft::AppendResult<TypeConfig>;

/// How long a commit index update may wait to be sent with the next entries.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(2);
/// Closely spaced messages with entries after which another is expected. A client that writes only after a follower
/// confirmed its last write waits needlessly once per this many.
const STREAK_MESSAGES_MIN: u32 = 16;
/// Longest election timeouts for which a response is awaited. Until then a late one counts: a vote waits for two syncs, and a
/// request that is sent again would be just as late. A dead connection is noticed sooner, by HTTP/2 keep-alive.
const RESPONSE_TIMEOUTS_MAX: u32 = 6;
/// A heartbeat counts as missed each time that this share of the election timeout passes without its response.
const MISSED_HEARTBEAT_PART: u32 = 5;
/// Timeout for acknowledging entries, after which the stream is broken. A follower with a full disk accepts no entries
/// but answers everything else, and openraft retains the log for an open stream, which would fill the leader's disk
/// too.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Pause before resending a rejected snapshot. openraft would resend it immediately and in full.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// openraft's network factory.
#[derive(Clone)]
pub(crate) struct Network {
    pub peers: Arc<Peers>,
    pub proposals: Arc<Proposals>,
    /// Creates the snapshots to send.
    pub machine: Arc<Machine>,
    pub timer: Arc<ElectionTimer>,
    pub leader_contact: Arc<LeaderContact>,
}

/// openraft's client for one peer.
pub(crate) struct PeerClient {
    peers: Arc<Peers>,
    proposals: Arc<Proposals>,
    machine: Arc<Machine>,
    timer: Arc<ElectionTimer>,
    leader_contact: Arc<LeaderContact>,
    to: MemberId,
    node: MemberNode,
    purpose: Purpose,
    counts: Arc<PeerCounts>,
    heartbeats: HeartbeatSender,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: MemberId, node: &MemberNode) -> PeerClient {
        self.client(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &MemberNode) -> PeerClient {
        // Created when this member becomes leader.
        self.peers.traffic().with(target).begin();
        self.client(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: MemberId, node: &MemberNode) -> PeerClient {
        self.client(target, node, Purpose::Snapshot)
    }
}

impl Network {
    fn client(&self, to: MemberId, node: &MemberNode, purpose: Purpose) -> PeerClient {
        PeerClient {
            peers: self.peers.clone(),
            proposals: self.proposals.clone(),
            machine: self.machine.clone(),
            timer: self.timer.clone(),
            leader_contact: self.leader_contact.clone(),
            to,
            node: node.clone(),
            purpose,
            counts: self.peers.traffic().with(to),
            heartbeats: HeartbeatSender::default(),
        }
    }
}

impl PeerClient {
    fn client(&self) -> Result<RaftClient<PeerChannel>, Unreachable<TypeConfig>> {
        self.peers.raft(self.to, &self.node, self.purpose)
    }

    fn request<T: Serialize>(&self, message: &T) -> Rpc<Frame> {
        let frame = frame(message).map_err(|error| NetworkError::new(&error))?;
        self.counts.sent(frame.body.len());
        Ok(frame)
    }

    fn reply<T: DeserializeOwned>(&self, response: Result<Response<Frame>, Status>) -> Rpc<T> {
        if let Ok(response) = &response {
            self.counts.received(response.get_ref().body.len());
        }
        reply(response)
    }

    /// Sends a heartbeat, and waits for its response however late it is.
    async fn heartbeat(&mut self, rpc: &AppendEntriesRequest<TypeConfig>) -> Rpc<HeartbeatResponse> {
        let heartbeat = Heartbeat {
            body: self.request(rpc)?.body,
            election_timeout_micros: micros(self.timer.measured()),
            quorum_sync_micros: micros(self.leader_contact.quorum_sync()),
            lacks_quorum: self.leader_contact.lacks_quorum() && !AvailabilityBug::LeaderBlocksVotes.is_enabled(),
            commit_wait_micros: micros(self.leader_contact.commit_wait()),
        };

        let sent = self.heartbeats.send(&self.peers, self.to, &self.node, heartbeat);
        let mut ack = pin!(within(&self.timer, async { sent.await.map_err(|status| failure(&status)) }));
        let ack = loop {
            match timeout(self.timer.timeout() / MISSED_HEARTBEAT_PART, &mut ack).await {
                Ok(ack) => break ack?,
                Err(late) => heartbeat_failed(self.to, &self.counts, &late),
            }
        };

        self.counts.received(ack.body.len());
        self.counts.set_sync_time(Duration::from_micros(ack.sync_micros));
        wire::decode(&ack.body).map_err(|error| NetworkError::new(&error).into())
    }
}

fn heartbeat_failed(to: MemberId, counts: &PeerCounts, error: &dyn std::error::Error) {
    if counts.heartbeat_failed() {
        tracing::warn!(member = format!("{to:x}"), %error, "peer became inactive");
    }
}

/// Tracks closely spaced entries, as from a client that writes sequentially.
#[derive(Default)]
struct Streak {
    last: Option<Instant>,
    messages: u32,
}

impl Streak {
    /// Records that a message with entries is sent.
    fn note(&mut self) {
        let now = Instant::now();
        let is_close = self.last.replace(now).is_some_and(|last| now - last < COMMIT_WAIT_MAX);
        self.messages = if is_close { self.messages.saturating_add(1) } else { 1 };
    }

    fn is_long(&self) -> bool {
        self.messages >= STREAK_MESSAGES_MIN
    }
}

/// Delays a message that only updates the commit index if entries are expected soon, and sends it with them. Otherwise
/// followers would process two messages per entry.
fn piggyback_commits(
    input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    proposals: Arc<Proposals>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
    let state = (input.fuse(), proposals, 0, Streak::default());
    stream::unfold(state, |(mut input, proposals, told, mut streak)| async move {
        let mut request = input.next().await?;

        if request.entries.is_empty() && (streak.is_long() || proposals.is_busy()) {
            let until = Instant::now() + COMMIT_WAIT_MAX;
            while request.entries.is_empty() {
                tokio::select! {
                    biased;
                    () = proposals.more_wanted_than(told) => break,
                    // Requests are contiguous, so the next one supersedes this one.
                    next = timeout_at(until, input.next()) => match next {
                        Ok(Some(next)) => request = next,
                        Ok(None) | Err(_) => break,
                    },
                }
            }
        }

        if !request.entries.is_empty() {
            streak.note();
        }
        let told = request.leader_commit.map_or(told, |committed| committed.index);
        Some((request, (input, proposals, told, streak)))
    })
}

/// Wraps the response stream to fail when entries up to `sent` stay unacknowledged too long. Requests without entries
/// need no response, except the first.
fn with_response_timeout(
    answers: impl Stream<Item = Rpc<AppendResult>> + Send + Unpin,
    sent: Arc<AtomicU64>,
) -> impl Stream<Item = Rpc<AppendResult>> + Send {
    stream::unfold(Some((answers, sent, None)), |state| async move {
        let (mut answers, sent, mut taken) = state?;

        loop {
            let owes = taken.is_none_or(|taken| taken < sent.load(Ordering::Relaxed));
            match timeout(ANSWER_MAX, answers.next()).await {
                Ok(answer) => {
                    let answer = answer?;
                    if let Ok(Ok(matching)) = &answer {
                        taken = taken.max(Some(matching.map_or(0, |id| id.index)));
                    }
                    return Some((answer, Some((answers, sent, taken))));
                }
                Err(_) if owes => {
                    let status = Status::deadline_exceeded("the peer stopped acknowledging log entries");
                    return Some((Err(failure(&status)), None));
                }
                Err(_) => {}
            }
        }
    })
}

/// Checks that a peer is reachable, with an empty stream.
async fn probe(timer: &ElectionTimer, client: &mut RaftClient<PeerChannel>) -> Rpc<()> {
    within(timer, async { client.append(stream::empty()).await.map(drop).map_err(|status| failure(&status)) }).await
}

/// Decodes the response to a Raft RPC.
pub(crate) fn reply<T: DeserializeOwned>(response: Result<Response<Frame>, Status>) -> Rpc<T> {
    let frame = response.map_err(|status| failure(&status))?.into_inner();
    wire::decode(&frame.body).map_err(|error| NetworkError::new(&error).into())
}

/// openraft backs off from a member that is unreachable and retries the rest at once.
fn failure(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented => Unreachable::new(status).into(),
        _ => NetworkError::new(status).into(),
    }
}

/// Awaits an RPC for [`RESPONSE_TIMEOUTS_MAX`].
pub(crate) async fn within<T>(timer: &ElectionTimer, call: impl Future<Output = Rpc<T>>) -> Rpc<T> {
    let limit = match AvailabilityBug::ShortPeerDeadlines.is_enabled() {
        true => timer.floor() / 4,
        false => timer.ceiling() * RESPONSE_TIMEOUTS_MAX,
    };
    timeout(limit, call).await.unwrap_or_else(|elapsed| Err(Unreachable::new(&elapsed).into()))
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    /// Only heartbeats come here.
    async fn append_entries(&mut self, rpc: AppendEntriesRequest<TypeConfig>, _: RPCOption) -> Rpc<Appended> {
        self.peers.tell_commit(rpc.leader_commit.as_ref());
        let begun = Instant::now();
        let response =
            self.heartbeat(&rpc).await.inspect_err(|error| heartbeat_failed(self.to, &self.counts, error))?;

        let unexpected = || failure(&Status::internal("the response does not match the heartbeat"));
        let result = response.into_result(rpc.prev_log_id).ok_or_else(unexpected)?;
        if self.counts.heartbeat_answered(begun.elapsed()) {
            tracing::info!(member = format!("{:x}", self.to), "peer became active");
        }
        if let Err(AppendError::Conflict { .. }) = &result {
            let member = format!("{:x}", self.to);
            tracing::warn!(member, "peer has lost log entries that it acknowledged; sending them again");
        }
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.leader_contact.note_answer(self.to);
            let members = self.peers.members();
            let voters = members.membership.membership().get_joint_config();
            self.leader_contact.note_round_trip(self.to, begun, self.peers.own(), voters);
        }
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<Appended>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }

        Box::pin(async move {
            // openraft applies its backoff while producing a request, so wait for one before connecting. Otherwise a
            // peer that refuses connections would be retried without a pause.
            let mut input = input.peekable();
            if Pin::new(&mut input).peek().await.is_none() {
                return Ok(Box::pin(stream::empty()) as BoxStream<'s, _>);
            }

            let mut client = self.client()?;
            let sent = self.counts.clone();
            let received = self.counts.clone();
            let last_sent = Arc::new(AtomicU64::new(0));
            let last = last_sent.clone();
            let peers = self.peers.clone();

            let requests = Box::pin(piggyback_commits(input, self.proposals.clone()))
                .map(move |request| {
                    if let Some(entry) = request.entries.last() {
                        last.store(entry.log_id.index, Ordering::Relaxed);
                    }
                    peers.tell_commit(request.leader_commit.as_ref());
                    frame(&request)
                })
                .inspect_ok(move |frame| sent.sent(frame.body.len()))
                .take_while(|frame| {
                    if let Err(error) = frame {
                        tracing::error!(%error, "failed to encode log entries");
                    }
                    std::future::ready(frame.is_ok())
                })
                .filter_map(|frame| std::future::ready(frame.ok()));

            // Setting up takes a round trip; a stream that stops answering is noticed by HTTP/2 keep-alive.
            let call = async move { client.append(requests).await.map_err(|status| failure(&status)) };
            let responses = within(&self.timer, call).await?.into_inner();

            let results = responses
                .inspect_ok(move |frame| received.received(frame.body.len()))
                .map(|response| reply(response.map(Response::new)));
            let results = with_response_timeout(results, last_sent).map_ok(move |result| {
                if result.is_ok() {
                    self.leader_contact.note_answer(self.to);
                }
                result.map_err(AppendError::from)
            });
            Ok(Box::pin(results) as BoxStream<'s, _>)
        })
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let mut client = self.client()?;
        let request = self.request(&VoteMessage::from(&rpc))?;
        within(&self.timer, async { self.reply(client.vote(request).await) }).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        let mut client = self.client()?;
        let request = self.request(&VoteMessage::from(&rpc))?;
        within(&self.timer, async { self.reply(client.pre_vote(request).await) }).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _of: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.client()?;
        let machine = self.machine.clone();
        let peers = self.peers.clone();
        let counts = self.counts.clone();
        let to = self.to;
        let timer = self.timer.clone();

        let call = async move {
            // Create the checkpoint only for a reachable peer.
            probe(&timer, &mut client).await?;
            let _sending = machine.counts.snapshots_sending.hold();
            let snapshot = machine.snapshot_to_send().await.map_err(|error| Unreachable::new(&error))?;

            // The checkpoint is newer than the one openraft asked for. A deposed leader must not send a later term's
            // state under its old vote.
            let term = snapshot.meta.last_log_id.as_ref().map_or(0, |id| position(id).term);
            if term > vote.leader_id.term {
                return Err(ReplicationClosed::new("leadership lost").into());
            }

            peers.tell_commit(snapshot.meta.last_log_id.as_ref());
            let sending = counts.snapshots_sent.begin();
            let parts =
                snapshot::send(&vote, &snapshot.meta, snapshot.snapshot).map_err(|error| NetworkError::new(&error))?;
            let taken = client.install_snapshot(parts).await;
            sending.end(taken.is_ok());

            if let Err(status) = &taken
                && status.code() == Code::Aborted
            {
                tracing::warn!(member = format!("{to:x}"), %status, "peer rejected the snapshot");
                sleep(REFUSED_PAUSE).await;
            }
            reply(taken).map_err(StreamingError::from)
        };

        tokio::select! {
            result = call => result,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let mut client = self.client()?;
        let request = self.request(&rpc)?;
        within(&self.timer, async { self.reply(client.transfer_leader(request).await) }).await
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, channel::mpsc};
    use openraft::EntryPayload;
    use tokio::sync::oneshot;
    use xebec_store_core::{Command, LogPosition, Revision};

    use super::*;
    use crate::{
        types::{Entry, log_id},
        write::queue::Reply,
    };

    fn request(committed: u64, entries: usize) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| log_id(&LogPosition { term: 1, node: 0, index });
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(9)),
            entries: vec![Entry { log_id: id(10), payload: EntryPayload::Blank }; entries],
            leader_commit: Some(id(committed)),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_fails_on_unacknowledged_entries_but_not_when_idle() {
        let sent = Arc::new(AtomicU64::new(0));
        let (answer, answers) = mpsc::unbounded();
        let mut answers = Box::pin(with_response_timeout(answers, sent.clone()));
        let taken = |index| Ok(Ok(Some(log_id(&LogPosition { term: 1, node: 0, index }))));
        answer.unbounded_send(taken(9)).unwrap();
        assert!(matches!(answers.next().await, Some(Ok(_))));
        sent.store(9, Ordering::Relaxed);
        assert!(timeout(ANSWER_MAX * 10, answers.next()).await.is_err(), "it has all that was sent");
        sent.store(11, Ordering::Relaxed);
        answer.unbounded_send(taken(10)).unwrap();
        assert!(matches!(answers.next().await, Some(Ok(_))));
        let begun = Instant::now();
        assert!(matches!(answers.next().await, Some(Err(RPCError::Network(_)))), "one entry is missing");
        assert!(begun.elapsed() >= ANSWER_MAX);
        assert!(answers.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_index_waits_for_entries_unless_a_reader_waits_or_none_come() {
        let proposals = Arc::new(Proposals::default());
        let (input, requests) = mpsc::unbounded();
        let mut sent = Box::pin(piggyback_commits(requests, proposals.clone()));
        let send = |request| input.unbounded_send(request).unwrap();
        let committed = |request: Option<AppendEntriesRequest<TypeConfig>>| {
            request.map(|request| (request.leader_commit.unwrap().index, request.entries.len()))
        };

        send(request(1, 0));
        assert_eq!(committed(sent.next().now_or_never().unwrap()), Some((1, 0)), "nothing else is coming");

        let (reply, _answer) = oneshot::channel();
        let command = Command::Compact { revision: Revision(1) };
        proposals.push([command], Instant::now(), Reply::One(reply)).unwrap();
        send(request(2, 0));
        assert!(sent.next().now_or_never().is_none());
        send(request(3, 1));
        assert_eq!(committed(sent.next().await), Some((3, 1)));

        send(request(4, 0));
        assert!(sent.next().now_or_never().is_none());
        proposals.want_commit(3);
        assert!(sent.next().now_or_never().is_none(), "known already");
        proposals.want_commit(4);
        assert_eq!(committed(sent.next().now_or_never().unwrap()), Some((4, 0)));

        send(request(5, 0));
        let begun = Instant::now();
        assert_eq!(committed(sent.next().await), Some((5, 0)));
        assert!(begun.elapsed() >= COMMIT_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn the_commit_index_waits_for_a_steady_writer_until_one_wait_times_out() {
        let (input, requests) = mpsc::unbounded();
        let mut sent = Box::pin(piggyback_commits(requests, Arc::default()));
        let mut waits_after_an_entry = async || {
            input.unbounded_send(request(1, 1)).unwrap();
            assert_eq!(sent.next().await.unwrap().entries.len(), 1);
            input.unbounded_send(request(2, 0)).unwrap();
            let begun = Instant::now();
            assert!(sent.next().await.unwrap().entries.is_empty());
            begun.elapsed() >= COMMIT_WAIT_MAX
        };
        for message in 1..=2 * STREAK_MESSAGES_MIN {
            assert_eq!(waits_after_an_entry().await, message % STREAK_MESSAGES_MIN == 0, "message {message}");
        }
    }
}
