//! Multiplexes peer requests over long-lived streams.
//!
//! A separate RPC for each would cost more than most responses: headers in both directions, an HTTP/2 stream and a task
//! at each end. The difference for callers is that all requests on a stream fail together.
//!
//! There is one stream for each peer and request type, so that a slow response does not delay other types. A stream is
//! opened by its first request, and replaced by the first one after it closed. Responses may come in any order, and are
//! matched by number.
//!
//! A stream that fails after it was opened reports UNAVAILABLE, never the peer's own code: some of its requests may
//! have been processed, so callers must not take the failure for a rejection.

use std::{
    collections::HashMap,
    mem::{Discriminant, discriminant},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use xebec_proto::xebec::peer::v1::{
    Answer, LeaseRemainingRequest, LeaseRemainingResponse, LeaseRenewRequest, LeaseRenewResponse, ProposeRequest,
    ProposeResponse, Question, ReadIndexRequest, ReadIndexResponse, Refusal, TermRequest, TermResponse, answer,
    question, raft_client::RaftClient,
};

use crate::{transport::channel::PeerChannel, types::MemberId};

/// Maximum concurrent requests per stream. Normally there are few: a batch of readers, a batch of renewals, two
/// entries, and clients' TTL requests. More accumulate only while the peer does not respond.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 256;

/// A request type of the multiplexed stream.
pub(crate) trait PeerRequest {
    type Answer;

    fn question(self) -> question::About;

    /// `None` if the response has another type.
    fn answer(answer: answer::About) -> Option<Self::Answer>;
}

/// Pairs each request type with its response type.
macro_rules! asked {
    ($($variant:ident: $question:ty => $answer:ty,)*) => {
        $(impl PeerRequest for $question {
            type Answer = $answer;

            fn question(self) -> question::About {
                question::About::$variant(self)
            }

            fn answer(answer: answer::About) -> Option<$answer> {
                match answer {
                    answer::About::$variant(answer) => Some(answer),
                    _ => None,
                }
            }
        })*
    };
}

asked! {
    Term: TermRequest => TermResponse,
    Propose: ProposeRequest => ProposeResponse,
    ReadIndex: ReadIndexRequest => ReadIndexResponse,
    LeaseRenew: LeaseRenewRequest => LeaseRenewResponse,
    LeaseRemaining: LeaseRemainingRequest => LeaseRemainingResponse,
}

/// An error status as a stream message.
pub(crate) fn refusal(status: &Status) -> answer::About {
    answer::About::Refusal(Refusal { code: status.code() as i32, message: status.message().to_owned() })
}

type Reply = oneshot::Sender<Result<answer::About, Status>>;
type ResponseReceiver = oneshot::Receiver<Result<answer::About, Status>>;

/// The requests waiting for a response on a stream.
#[derive(Debug)]
enum Pending {
    Open {
        last: u64,
        replies: Vec<(u64, Reply)>,
    },
    /// The stream closed with this status.
    Closed(Status),
}

/// A request stream to one peer.
#[derive(Debug)]
struct RpcStream {
    questions: mpsc::Sender<Question>,
    pending: Arc<Mutex<Pending>>,
}

/// Closes the stream's state when the reader task ends for any reason.
struct ResponseReader(Arc<Mutex<Pending>>);

impl ResponseReader {
    fn end(&self, reason: Status) {
        let replies = match std::mem::replace(&mut *self.0.lock(), Pending::Closed(reason.clone())) {
            Pending::Open { replies, .. } => replies,
            Pending::Closed(_) => Vec::new(),
        };
        replies.into_iter().for_each(|(_, reply)| send_reply(reply, Err(reason.clone())));
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        if matches!(*self.0.lock(), Pending::Open { .. }) {
            self.end(Status::unavailable("this member is stopping"));
        }
    }
}

impl RpcStream {
    /// Opens the stream. Requests can be sent at once, without a round trip.
    fn open(client: RaftClient<PeerChannel>, runtime: &Handle) -> Self {
        let (questions, asked) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
        let pending = Arc::new(Mutex::new(Pending::Open { last: 0, replies: Vec::new() }));
        let reader = ResponseReader(pending.clone());
        runtime.spawn(async move {
            let reason = read_responses(client, asked, &reader.0).await;
            reader.end(reason);
        });
        Self { questions, pending }
    }

    /// Allocates a request number and its response channel, or returns why the stream closed.
    fn register_request(&self) -> Result<(u64, ResponseReceiver), Status> {
        match &mut *self.pending.lock() {
            Pending::Closed(reason) => Err(reason.clone()),
            Pending::Open { last, replies } => {
                let (reply, answer) = oneshot::channel();
                *last += 1;
                // Drop cancelled requests.
                replies.retain(|(_, reply)| !reply.is_closed());
                replies.push((*last, reply));
                Ok((*last, answer))
            }
        }
    }
}

fn send_reply(reply: Reply, answer: Result<answer::About, Status>) {
    if reply.send(answer).is_err() {
        tracing::trace!("peer response arrived with no waiter");
    }
}

/// Dispatches responses until the stream ends, and returns why it did.
async fn read_responses(
    mut client: RaftClient<PeerChannel>,
    asked: mpsc::Receiver<Question>,
    pending: &Mutex<Pending>,
) -> Status {
    let mut answers = match client.ask(ReceiverStream::new(asked)).await {
        Ok(answers) => answers.into_inner(),
        // No request was processed. Keep the status, so that the caller can tell whether the connection failed.
        Err(status) => return status,
    };

    loop {
        match answers.message().await {
            Ok(Some(Answer { number, about })) => {
                let reply = match &mut *pending.lock() {
                    Pending::Open { replies, .. } => {
                        let at = replies.iter().position(|(asked, _)| *asked == number);
                        at.map(|at| replies.swap_remove(at).1)
                    }
                    Pending::Closed(_) => None,
                };

                if let Some(reply) = reply {
                    send_reply(reply, about.ok_or_else(|| Status::internal("empty peer response")));
                }
            }
            Ok(None) => return Status::unavailable("the peer closed the RPC stream"),
            // Never report this as a rejection: some requests may have been processed.
            Err(status) => return Status::unavailable(status.message()),
        }
    }
}

/// The open streams, one per peer and request type, so that a slow response does not delay other types.
#[derive(Debug, Default)]
pub(crate) struct RpcStreams(Mutex<HashMap<(MemberId, Discriminant<question::About>), RpcStream>>);

impl RpcStreams {
    /// Sends a request on the peer's stream, opening one if needed. Cancel-safe.
    ///
    /// # Errors
    /// The peer's error status, or why the stream closed or failed to open.
    pub async fn ask<Q: PeerRequest>(
        &self,
        to: MemberId,
        question: Q,
        runtime: &Handle,
        dial: impl FnOnce() -> Result<RaftClient<PeerChannel>, Status>,
    ) -> Result<Q::Answer, Status> {
        let about = question.question();
        let (questions, (number, answer)) = {
            let mut streams = self.0.lock();
            let key = (to, discriminant(&about));
            let open =
                streams.get(&key).and_then(|stream| Some((stream.questions.clone(), stream.register_request().ok()?)));
            match open {
                Some(open) => open,
                None => {
                    let stream = RpcStream::open(dial()?, runtime);
                    let opened = (stream.questions.clone(), stream.register_request());
                    streams.insert(key, stream);
                    (opened.0, opened.1?)
                }
            }
        };

        // Fails only if the stream closed, and then the reply carries the reason.
        if questions.send(Question { number, about: Some(about) }).await.is_err() {
            tracing::trace!("peer request sent on a closed RPC stream");
        }

        match answer.await.unwrap_or_else(|_| Err(Status::unavailable("the RPC stream to the peer was dropped")))? {
            answer::About::Refusal(refusal) => Err(Status::new(Code::from_i32(refusal.code), refusal.message)),
            answer => {
                Q::answer(answer).ok_or_else(|| Status::internal("peer response does not match the request type"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use tonic::{ConnectError, body::Body};
    use tower::{ServiceExt, service_fn, util::BoxCloneSyncService};
    use xebec_proto::was_not_sent;
    use xebec_store_core::{Command, Revision};

    use super::*;
    use crate::{
        cluster::identity::Identity,
        peer_service::PeerService,
        start::ELECTION_MILLIS_DEFAULT,
        storage::env::StorageEnv,
        testing::lone_member,
        transport::{
            channel::{Dialer, TransportError},
            peers::Peers,
        },
        types::MemberNode,
        write::queue::BATCH_COMMANDS_MAX,
    };

    #[tokio::test]
    async fn streams_carry_responses_and_errors_and_reopen_after_closing() {
        let dir = tempfile::tempdir().unwrap();
        let member = lone_member(dir.path(), ELECTION_MILLIS_DEFAULT, StorageEnv::default()).await;
        assert!(matches!(member.propose(Command::Compact { revision: Revision(99) }).await, Ok(Err(_))));

        let is_cut = Arc::new(AtomicBool::new(true));
        let routes = PeerService::routes(&member);
        let cut = is_cut.clone();
        let transport = service_fn(move |request: http::Request<Body>| {
            let routes = routes.clone();
            let is_cut = cut.load(Ordering::Relaxed);
            async move {
                if is_cut {
                    return Err(TransportError(Box::new(ConnectError("refused".into()))));
                }
                Ok(routes.oneshot(request).await.unwrap_or_else(|never| match never {}))
            }
        });

        let dialer: Dialer = Arc::new(move |_: &[String]| Ok(BoxCloneSyncService::new(transport.clone())));
        let identity = Identity { member: 7, cluster: member.cluster_id() };
        let peers = Peers::new(
            identity,
            dialer,
            Handle::current(),
            member.0.node.members_watch(),
            member.0.removal.exit_signal.clone(),
        );

        let to = member.id();
        let node = MemberNode::default();
        assert!(was_not_sent(&peers.ask(to, &node, TermRequest {}).await.unwrap_err()));

        is_cut.store(false, Ordering::Relaxed);
        let (term, read) =
            tokio::join!(peers.ask(to, &node, TermRequest {}), peers.ask(to, &node, ReadIndexRequest::default()));
        assert_eq!(term.unwrap().term, member.0.node.term_of_vote());
        assert_eq!(read.unwrap().index, *member.feed().applied().borrow());

        let too_many = ProposeRequest { format: 0, commands: vec![Bytes::new(); BATCH_COMMANDS_MAX + 1] };
        assert_eq!(peers.ask(to, &node, too_many).await.unwrap_err().code(), Code::InvalidArgument);

        member.stop().await;
    }
}
